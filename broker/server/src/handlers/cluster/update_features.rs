//! UpdateFeatures (API 57; KIP-584): raises the cluster version. All other features are fixed.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::FinalizeUpgrade;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::update_features::{
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use varve_protocol::release::ClusterVersion;

use super::api_versions::FIXED_FEATURES;
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for UpdateFeaturesRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        if let Err((code, message)) =
            context.remotely(update(&context.metadata(broker), &self)).await
        {
            context.note_error(code);
            return UpdateFeaturesResponse {
                error_code: code.code(),
                error_message: Some(message),
                ..UpdateFeaturesResponse::default()
            };
        }
        let features = self.feature_updates.into_iter().map(|update| update.feature);
        let results = features.map(|feature| UpdatableFeatureResult { feature, ..<_>::default() });
        UpdateFeaturesResponse { results: results.collect(), ..UpdateFeaturesResponse::default() }
    }
}

/// Makes all updates or none.
async fn update(
    metadata: &MetadataHandle,
    request: &UpdateFeaturesRequest,
) -> Result<(), (ErrorCode, String)> {
    let mut version = None;
    for update in &request.feature_updates {
        let feature = update.feature.as_str();
        let level = update.max_version_level;
        if feature == ClusterVersion::FEATURE {
            if version.replace(ClusterVersion(level)).is_some() {
                let message = format!("the request has the feature {feature} twice");
                return Err((ErrorCode::InvalidRequest, message));
            }
        } else if !FIXED_FEATURES
            .iter()
            .any(|(name, .., fixed)| (*name, *fixed) == (feature, level))
        {
            let message = format!(
                "failed to set feature {feature} to version {level}: varve can change only {}; no \
                 feature was changed",
                ClusterVersion::FEATURE
            );
            return Err((ErrorCode::InvalidUpdateVersion, message));
        }
    }
    let Some(version) = version else { return Ok(()) };
    match metadata.submit(FinalizeUpgrade { version, validate_only: request.validate_only }).await {
        Ok(outcome) => {
            outcome.map_err(|error| (ErrorCode::InvalidUpdateVersion, error.to_string()))
        }
        Err(error) => Err((error.code(), error.to_string())),
    }
}
