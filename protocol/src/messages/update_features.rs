//! UpdateFeatures (API key 57). Changes the versions of features that a cluster has agreed on
//! (KIP-584).

use crate::codec::message;

message! {
    /// Changes the versions of features that a cluster has agreed on.
    pub struct UpdateFeaturesRequest, versions 0..=2, flexible 0 {
        timeout_ms: i32 = 60_000, 0..;
        feature_updates: Vec<FeatureUpdate> = Vec::new(), 0..;
        validate_only: bool = false, 1..;
    }

    /// Part of [`UpdateFeaturesRequest`].
    pub struct FeatureUpdate, versions 0..=2, flexible 0 {
        feature: String = String::new(), 0..;
        max_version_level: i16 = 0, 0..;
        allow_downgrade: bool = false, 0..=0;
        upgrade_type: i8 = 1, 1..;
    }
}

message! {
    /// The response to [`UpdateFeaturesRequest`].
    pub struct UpdateFeaturesResponse, versions 0..=2, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        results: Vec<UpdatableFeatureResult> = Vec::new(), 0..=1;
    }

    /// Part of [`UpdateFeaturesResponse`].
    pub struct UpdatableFeatureResult, versions 0..=2, flexible 0 {
        feature: String = String::new(), 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
