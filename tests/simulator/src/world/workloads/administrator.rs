//! The administrator, who creates topics, moves replicas, elects leaders, and deletes records.

mod changes;
pub(crate) mod requests;

use std::collections::BTreeSet;

use varve_groups::coordinator::groups::partition_of;
use varve_protocol::vocabulary::TopicIdPartition;

/// The topic that producers write to.
pub(crate) const TOPIC: &str = "events";
/// The topic that is compacted.
pub(crate) const KEYED_TOPIC: &str = "latest";

/// The types of resources with settings, in Kafka's protocol.
pub(crate) const TOPIC_RESOURCE: i8 = 2;
pub(crate) const BROKER_RESOURCE: i8 = 4;

/// The state of the administrator.
#[derive(Debug, Default)]
pub(crate) struct Administrator {
    /// The producer IDs that brokers have assigned.
    producer_ids: BTreeSet<i64>,
    /// The partitions that store the groups.
    pub(crate) group_partitions: Vec<TopicIdPartition>,
    /// The partitions that transactional producers write to.
    pub(crate) transaction_partitions: Vec<TopicIdPartition>,
    /// The partitions that store the state of transactions.
    pub(crate) coordinator_partitions: Vec<TopicIdPartition>,
    /// The partitions of features that must survive damage.
    pub(crate) feature_partitions: Vec<TopicIdPartition>,
    /// A reassignment that will be undone at once.
    undo: Option<(TopicIdPartition, Vec<i32>)>,
}

/// The partition, among these, that stores a group or a transactional ID.
pub(crate) fn partition_for(tps: &[TopicIdPartition], id: &str) -> TopicIdPartition {
    let count = i32::try_from(tps.len()).expect("partitions are few");
    tps[usize::try_from(partition_of(id, count)).expect("it is not negative")]
}
