//! The state of a broker that the invariants check.

use std::sync::Arc;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use crate::durable_log::DurableLogState;
use crate::process::{MetadataView, ReplicaView};

/// The state of one broker after a step.
#[derive(Debug)]
pub struct Seen {
    pub id: BrokerId,
    /// The number of the run of its process.
    pub run: u64,
    pub wall_ms: i64,
    pub has_cluster_time: bool,
    pub metadata: MetadataView,
    /// The images whose settings its logs may have.
    pub in_effect: Vec<Arc<MetadataImage>>,
    /// Whether its metadata has changed.
    pub is_metadata_new: bool,
    /// The contents of its metadata log, if they have changed.
    pub durable_log: Option<DurableLogState>,
    /// The states of its replicas during the step, in order.
    pub role_views: Vec<(TopicIdPartition, ReplicaView)>,
    /// The partitions whose logs exist on the broker, or `None` if they cannot have changed.
    pub partitions: Option<Vec<TopicIdPartition>>,
    /// The replicas that have changed.
    pub replicas: Vec<(TopicIdPartition, ReplicaView)>,
}

/// One of the replicas that a broker had during a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeenReplica<'a> {
    pub(super) seen: &'a Seen,
    pub(super) tp: TopicIdPartition,
    pub(super) view: &'a ReplicaView,
}
