//! ApiVersions (API key 18). Returns the APIs and versions that a broker supports (KIP-35, KIP-511).

use crate::codec::message;

message! {
    /// Returns the APIs and versions that a broker supports (KIP-35, KIP-511).
    pub struct ApiVersionsRequest, versions 0..=5, flexible 3 {
        client_software_name: String = String::new(), 3..;
        client_software_version: String = String::new(), 3..;
        /// With `node_id`, the broker that the client expects at this address (KIP-1242).
        cluster_id: Option<String> = None, 5..;
        node_id: i32 = -1, 5..;
    } tagged {
        // varve's own: whether a broker that serves no clients responds with its `fault`, instead of
        // just closing the connection.
        10000 => accepts_fault: bool = false, 3..;
    }
}

message! {
    /// The response to [`ApiVersionsRequest`].
    pub struct ApiVersionsResponse, versions 0..=5, flexible 3 {
        error_code: i16 = 0, 0..;
        api_keys: Vec<ApiVersion> = Vec::new(), 0..;
        throttle_time_ms: i32 = 0, 1..;
    } tagged {
        0 => supported_features: Vec<SupportedFeatureKey> = Vec::new(), 3..;
        1 => finalized_features_epoch: i64 = -1, 3..;
        2 => finalized_features: Vec<FinalizedFeatureKey> = Vec::new(), 3..;
        3 => zk_migration_ready: bool = false, 3..;
        // varve's own, with KAFKA_STORAGE_ERROR: the code of a `BrokerFault`, and the broker that has it.
        10000 => fault: i8 = -1, 3..;
        10001 => broker_id: i32 = -1, 3..;
    }

    /// Part of [`ApiVersionsResponse`].
    pub struct ApiVersion, versions 0..=5, flexible 3 {
        api_key: i16 = 0, 0..;
        min_version: i16 = 0, 0..;
        max_version: i16 = 0, 0..;
    }

    /// Part of [`ApiVersionsResponse`].
    pub struct SupportedFeatureKey, versions 0..=5, flexible 3 {
        name: String = String::new(), 3..;
        min_version: i16 = 0, 3..;
        max_version: i16 = 0, 3..;
    }

    /// Part of [`ApiVersionsResponse`].
    pub struct FinalizedFeatureKey, versions 0..=5, flexible 3 {
        name: String = String::new(), 3..;
        max_version_level: i16 = 0, 3..;
        min_version_level: i16 = 0, 3..;
    }
}
