//! The description of an existing topic: its partitions, their leaders and replicas.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::metadata::MetadataResponseTopic;
use varve_protocol::vocabulary::TopicId;

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDescription {
    /// The name of the topic.
    pub name: String,
    /// Its id; zero from brokers without topic ids.
    pub topic_id: TopicId,
    /// Whether brokers keep it for themselves.
    pub is_internal: bool,
    /// Its partitions, by number.
    pub partitions: Vec<PartitionDescription>,
}

/// One partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// The index of the partition, from 0.
    pub partition: i32,
    /// Its leader, if it has one.
    pub leader: Option<i32>,
    /// The leader's epoch; -1 if unknown.
    pub leader_epoch: i32,
    /// Brokers with a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Those in sync.
    pub isr: Vec<i32>,
    /// Replicas that are out of sync but may become leader (KIP-966). Only
    /// [`Admin::describe_topic_partitions`](crate::Admin::describe_topic_partitions) returns them.
    pub eligible: Vec<i32>,
    /// Whether a user has chosen the replicas, so that a varve cluster does not balance them. Only
    /// [`Admin::describe_topic_partitions`](crate::Admin::describe_topic_partitions) returns it.
    pub is_pinned: bool,
    /// Those that are offline.
    pub offline_replicas: Vec<i32>,
    /// Its error, if any.
    pub error: Option<ErrorCode>,
}

impl TopicDescription {
    pub(super) fn from_wire(topic: MetadataResponseTopic) -> Self {
        let mut partitions: Vec<PartitionDescription> = topic
            .partitions
            .into_iter()
            .map(|partition| PartitionDescription {
                partition: partition.partition_index,
                leader: Some(partition.leader_id).filter(|leader| *leader >= 0),
                leader_epoch: partition.leader_epoch,
                replicas: partition.replica_nodes,
                isr: partition.isr_nodes,
                eligible: Vec::new(),
                is_pinned: false,
                offline_replicas: partition.offline_replicas,
                error: Some(ErrorCode::from_code(partition.error_code))
                    .filter(|code| *code != ErrorCode::None),
            })
            .collect();
        partitions.sort_by_key(|partition| partition.partition);
        TopicDescription {
            name: topic.name.unwrap_or_default(),
            topic_id: topic.topic_id,
            is_internal: topic.is_internal,
            partitions,
        }
    }
}
