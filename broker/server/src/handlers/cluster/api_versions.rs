//! ApiVersions (API 18): returns the supported requests and their versions.
//!
//! A request with an unsupported version gets a response in version 0, with error 35 and the full
//! list. The client can then retry with a supported version (KIP-511).
//!
//! The response also contains features: settings of the whole cluster that clients depend on
//! (KIP-584). They change only with the cluster version, so it is also their epoch.

use varve_cluster::metadata_log::MetadataHandle;
use varve_protocol::condition::BrokerFault;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::ApiKey;

use crate::handlers::RequestContext;

/// The first version in which the client reports its software.
const SOFTWARE_VERSION_MIN: i16 = 3;
/// Clients of earlier versions cannot read a supported feature with the minimum level 0.
const LEVEL_ZERO_VERSION_MIN: i16 = 4;

/// With level 2, each transaction has its own producer epoch, and the broker adds partitions to the
/// transaction when a producer writes to them (KIP-890).
const TRANSACTION_VERSION: &str = "transaction.version";
const TRANSACTION_LEVEL: i16 = 2;
/// Tools take the Kafka release from this feature. The level is that of Kafka 4.4 (4.4-IV2).
const METADATA_VERSION: &str = "metadata.version";
const METADATA_LEVEL: i16 = 33;

/// The name, the lowest and the highest supported level, and the finalized level.
pub(super) type Feature = (&'static str, i16, i16, i16);

/// The features whose levels never change.
pub(super) const FIXED_FEATURES: [Feature; 4] = [
    ("group.version", 0, 1, 1),
    ("share.version", 0, 1, 1),
    (METADATA_VERSION, METADATA_LEVEL, METADATA_LEVEL, METADATA_LEVEL),
    (TRANSACTION_VERSION, 0, TRANSACTION_LEVEL, TRANSACTION_LEVEL),
];

pub(crate) fn handle(
    metadata: &MetadataHandle,
    context: &RequestContext,
    request: &ApiVersionsRequest,
) -> ApiVersionsResponse {
    let image = metadata.load();
    let own = (image.cluster_id(), metadata.broker_id());
    if let Err(error) = validate(context, request, own) {
        context.note_error(error);
        return ApiVersionsResponse { error_code: error.code(), ..ApiVersionsResponse::default() };
    }
    let version = image.cluster_version();
    let newest = image.broker(metadata.broker_id()).map_or(version, |own| own.newest_version);
    let cluster = (ClusterVersion::FEATURE, ClusterVersion::FIRST.0, newest.0, version.0);
    let features = || std::iter::once(cluster).chain(FIXED_FEATURES);
    let supported = |(name, min_version, max_version, _): Feature| {
        let is_readable = min_version > 0 || context.api_version >= LEVEL_ZERO_VERSION_MIN;
        is_readable.then(|| SupportedFeatureKey { name: name.to_owned(), min_version, max_version })
    };
    let finalized = |(name, .., level): Feature| FinalizedFeatureKey {
        name: name.to_owned(),
        max_version_level: level,
        min_version_level: level,
    };
    ApiVersionsResponse {
        api_keys: api_keys(),
        supported_features: features().filter_map(supported).collect(),
        finalized_features_epoch: version.0.into(),
        finalized_features: features().filter(|(.., level)| *level > 0).map(finalized).collect(),
        ..ApiVersionsResponse::default()
    }
}

/// A client that expects another broker at this address must bootstrap again (KIP-1242).
fn validate(
    context: &RequestContext,
    request: &ApiVersionsRequest,
    own: (&str, BrokerId),
) -> Result<(), ErrorCode> {
    if context.api_version >= SOFTWARE_VERSION_MIN && software(context, request).is_none() {
        return Err(ErrorCode::InvalidRequest);
    }
    match (request.cluster_id.as_deref(), request.node_id) {
        (None, -1) => Ok(()),
        (None, _) | (_, -1) => Err(ErrorCode::InvalidRequest),
        (Some(cluster_id), node_id) if (cluster_id, BrokerId(node_id)) == own => Ok(()),
        _ => Err(ErrorCode::RebootstrapRequired),
    }
}

/// Returns the name and version of the client software, if the client reports valid ones.
pub(crate) fn software<'a>(
    context: &RequestContext,
    request: &'a ApiVersionsRequest,
) -> Option<(&'a str, &'a str)> {
    let name = &request.client_software_name;
    let version = &request.client_software_version;
    let is_valid = is_software_word(name) && is_software_word(version);
    (context.api_version >= SOFTWARE_VERSION_MIN && is_valid).then_some((name, version))
}

/// For a client that accepts this, from a broker that serves no clients. No login precedes it, but
/// `/readyz` shows the same without one.
pub(crate) fn with_fault(broker: BrokerId, fault: BrokerFault) -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code: ErrorCode::KafkaStorageError.code(),
        fault: fault as i8,
        broker_id: broker.0,
        ..ApiVersionsResponse::default()
    }
}

pub(crate) fn unsupported_version() -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion.code(),
        api_keys: api_keys(),
        ..ApiVersionsResponse::default()
    }
}

fn api_keys() -> Vec<ApiVersion> {
    let mut keys: Vec<_> = ApiKey::ALL
        .iter()
        .map(|api| {
            let announced = api.announced();
            ApiVersion {
                api_key: api.code(),
                min_version: announced.min_version,
                max_version: announced.max_version,
            }
        })
        .collect();
    keys.sort_unstable_by_key(|key| key.api_key);
    keys
}

/// Checks Kafka's pattern `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_software_word(word: &str) -> bool {
    let bytes = word.as_bytes();
    let is_edge = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    is_edge(bytes.first())
        && is_edge(bytes.last())
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_software_names_follow_kafkas_rule() {
        for word in ["a", "apache-kafka-java", "4.1.0", "kgo", "a-.b"] {
            assert!(is_software_word(word), "{word}");
        }
        for word in ["", "-a", "a-", ".", "a b", "ä"] {
            assert!(!is_software_word(word), "{word}");
        }
    }
}
