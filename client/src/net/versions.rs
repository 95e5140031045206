//! Which version of each API a client and a broker use.

use std::collections::BTreeMap;
use varve_protocol::messages::ApiVersionsResponse;
use varve_protocol::wire::ApiKey;

/// The version of ApiVersions that is tried first. A broker that does not support it responds in
/// version 0, with its own highest version.
pub(super) const FIRST_VERSION: i16 = 4;

/// The feature that changes how transactions work (KIP-890).
const TRANSACTION_VERSION: &str = "transaction.version";

/// The highest version of each API that this client supports. The codec may support later ones,
/// with other fields.
pub(super) fn highest_version(api: ApiKey) -> i16 {
    match api {
        ApiKey::Produce => 13,
        ApiKey::Fetch => 17,
        ApiKey::ListOffsets => 10,
        ApiKey::Metadata => 13,
        // From version 10, these requests identify topics by ID.
        ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
        ApiKey::FindCoordinator => 5,
        ApiKey::JoinGroup => 9,
        ApiKey::Heartbeat
        | ApiKey::OffsetForLeaderEpoch
        | ApiKey::AddOffsetsToTxn
        | ApiKey::DescribeConfigs
        | ApiKey::DescribeLogDirs => 4,
        ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::ListGroups
        | ApiKey::InitProducerId
        | ApiKey::EndTxn
        | ApiKey::TxnOffsetCommit => 5,
        ApiKey::DescribeGroups | ApiKey::DeleteTopics => 6,
        ApiKey::CreateTopics => 7,
        ApiKey::ApiVersions => FIRST_VERSION,
        // Only brokers use later versions of AddPartitionsToTxn.
        ApiKey::CreatePartitions | ApiKey::AddPartitionsToTxn => 3,
        ApiKey::CreateAcls | ApiKey::DescribeAcls | ApiKey::DeleteAcls => 3,
        ApiKey::DeleteRecords
        | ApiKey::DeleteGroups
        | ApiKey::ElectLeaders
        | ApiKey::DescribeCluster
        | ApiKey::SaslAuthenticate
        | ApiKey::ShareFetch
        | ApiKey::ShareAcknowledge
        | ApiKey::DescribeQuorum => 2,
        // Version 0 would drop `validate_only`.
        ApiKey::UpdateFeatures => 2,
        ApiKey::IncrementalAlterConfigs
        | ApiKey::AlterPartitionReassignments
        | ApiKey::WriteTxnMarkers
        | ApiKey::SaslHandshake
        | ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::ShareGroupDescribe
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::AlterClientQuotas
        | ApiKey::DescribeClientQuotas
        | ApiKey::ListTransactions => 1,
        // Not used by this client, or only in version 0.
        _ => 0,
    }
}

/// The supported versions of a broker, by API key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct BrokerVersions {
    ranges: BTreeMap<i16, (i16, i16)>,
    /// The finalized level of the feature `transaction.version`; 0 if there is none.
    transaction_version: i16,
}

impl BrokerVersions {
    pub(super) fn from_wire(response: &ApiVersionsResponse) -> Self {
        let ranges = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        let mut features = response.finalized_features.iter();
        let transactions = features.find(|feature| feature.name == TRANSACTION_VERSION);
        let transaction_version = transactions.map_or(0, |feature| feature.max_version_level);
        BrokerVersions { ranges, transaction_version }
    }

    /// The highest version that both sides support. If it is below 5 for EndTxn, a transactional
    /// producer must add partitions itself, and must not use Produce above version 11 (KIP-890).
    pub(super) fn choose(&self, api: ApiKey, client_min: i16, client_max: i16) -> Option<i16> {
        let (broker_min, broker_max) = *self.ranges.get(&api.code())?;
        let version = broker_max.min(client_max).min(self.transaction_max(api));
        (version >= broker_min && version >= client_min).then_some(version)
    }

    /// The limit of the requests whose later versions depend on the feature, not on the range that
    /// the broker announces.
    fn transaction_max(&self, api: ApiKey) -> i16 {
        match api {
            ApiKey::EndTxn | ApiKey::TxnOffsetCommit if self.transaction_version < 2 => 4,
            _ => i16::MAX,
        }
    }

    pub(super) fn describe(&self, api: ApiKey) -> String {
        match self.ranges.get(&api.code()) {
            Some((min, max)) => format!("{min} to {max}"),
            None => "none".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_protocol::messages::api_versions::{ApiVersion, FinalizedFeatureKey};

    #[track_caller]
    fn check(transaction_version: Option<i16>, expected: [i16; 3]) {
        let apis = [ApiKey::EndTxn, ApiKey::TxnOffsetCommit, ApiKey::Produce];
        let range = |api: ApiKey| ApiVersion {
            api_key: api.code(),
            min_version: 0,
            max_version: highest_version(api),
        };
        let feature = |level| FinalizedFeatureKey {
            name: TRANSACTION_VERSION.to_owned(),
            max_version_level: level,
            min_version_level: level,
        };
        let versions = BrokerVersions::from_wire(&ApiVersionsResponse {
            api_keys: apis.map(range).to_vec(),
            finalized_features: transaction_version.map(feature).into_iter().collect(),
            ..ApiVersionsResponse::default()
        });
        let chosen = apis.map(|api| versions.choose(api, 0, highest_version(api)));
        assert_eq!(chosen, expected.map(Some));
    }

    #[test]
    fn later_versions_for_transactions_need_the_feature() {
        check(None, [4, 4, 13]);
        check(Some(1), [4, 4, 13]);
        check(Some(2), [5, 5, 13]);
    }
}
