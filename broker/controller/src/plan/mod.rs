//! The controller's decisions: each function turns a request and the image into records, or an
//! error.
//!
//! Pure: ids and limits come in, records go out, nothing is applied here. Each function handles
//! one request, so that a batch of requests is planned one after the other on an image that already
//! holds what was decided before.

mod broker_state;
mod brokers;
mod configs;
mod elections;
mod error;
mod handover;
mod in_sync;
mod labels;
mod partition_changes;
mod partitions;
mod pointers;
mod producer_ids;
mod protection;
mod reassign;
mod recovery;
mod remaining_copies;
mod survivor;
mod topics;
mod upgrade;

pub use broker_state::{
    leads_nothing_movable, plan_ejection, plan_fence, plan_maintenance, plan_shutdown, plan_unfence,
};
pub use brokers::{
    BrokerRegistration, RegistrationError, RemovalError, check_registration, plan_register_broker,
    plan_register_member, plan_remove_broker,
};
pub use configs::{
    ConfigChange, ConfigEdits, ConfigError, ConfigResource, plan_cluster_settings,
    plan_config_change, plan_config_effects,
};
pub use elections::{
    Election, ElectionError, plan_election, plan_preferred_leaders, plan_reported_election,
    plan_skipped_epochs, unbalanced,
};
pub use error::{DrainedBroker, TopicError};
pub use handover::{Handover, plan_handover};
pub(crate) use in_sync::plan_next_epoch;
pub use in_sync::{AlteredPartition, IsrChange, plan_alter_partition, plan_withdrawal};
pub(crate) use partition_changes::apply_topic_rules;
pub use partitions::{NewPartitions, plan_create_partitions};
pub(crate) use pointers::plan_backup_pointers;
pub use producer_ids::{PRODUCER_ID_BLOCK_SIZE, ProducerIdBlock, plan_producer_ids};
pub use reassign::{Reassignment, ReassignmentError, plan_move, plan_reassignment};
pub use recovery::{Loss, RecoveredPartition, RecoveryPlan, plan_recovery};
pub use survivor::{Label, SurvivingLog, Survivor};
pub(crate) use topics::check_new_name;
pub use topics::{
    NewTopic, PlannedTopic, ReplicaAssignment, TopicSelector, deletable_topic, plan_create_topic,
};
pub use upgrade::{UpgradeError, plan_upgrade};

use varve_metadata::MetadataImage;
use varve_metadata::record::PartitionRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};

/// What planning needs beside the image.
#[derive(Debug, Clone, Default)]
pub struct PlanSettings {
    /// What the broker's file sets. A new cluster takes the first values of its settings from it.
    pub fixed: StaticConfig,
    /// The current number of voters, which default replication factors follow.
    pub voter_count: usize,
    /// The highest cluster version of this release. A new cluster starts with it.
    pub newest_version: ClusterVersion,
    /// Bounds of what a cluster holds.
    pub limits: MetadataLimits,
}

/// Bounds of the metadata, so that no client can fill the memory or the disk with it.
#[derive(Debug, Clone, Copy)]
pub struct MetadataLimits {
    /// New partitions in one request, as in Kafka.
    pub new_partitions_max: usize,
    pub topic_partitions_max: usize,
    /// Partitions of all topics.
    pub partitions_max: usize,
}

impl Default for MetadataLimits {
    fn default() -> Self {
        Self { new_partitions_max: 10_000, topic_partitions_max: 100_000, partitions_max: 100_000 }
    }
}

/// The record of a new partition. Its replicas are in sync as far as they are alive, and the first
/// of these leads. If none is alive, all are eligible.
pub(crate) fn partition_record(
    image: &MetadataImage,
    topic_id: TopicId,
    index: usize,
    replicas: Vec<BrokerId>,
    is_pinned: bool,
) -> PartitionRecord {
    let partition = PartitionIndex(i32::try_from(index).expect("a topic's partitions are bounded"));
    let is_active = |id: &&BrokerId| image.broker(**id).is_some_and(|broker| broker.is_active());
    let active: Vec<BrokerId> = replicas.iter().filter(is_active).copied().collect();
    let is_ready = |id: &&BrokerId| image.broker(**id).is_some_and(|broker| broker.is_ready());
    let leader = active.iter().find(is_ready).or(active.first()).copied();
    let (isr, elr) = match replicas.as_slice() {
        [_] => (replicas.clone(), Vec::new()),
        _ if active.is_empty() => (active, replicas.clone()),
        _ => (active, Vec::new()),
    };
    PartitionRecord {
        topic_id,
        partition,
        isr,
        leader,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: 0,
        elr,
        adding: Vec::new(),
        removing: Vec::new(),
        recovery: None,
        is_pinned,
        chosen_replicas: Vec::new(),
        is_handover_due: false,
        replicas,
    }
}
