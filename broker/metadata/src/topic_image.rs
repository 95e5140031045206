//! A topic and its partitions in the metadata image.

use std::sync::Arc;

use varve_protocol::history::{OperationId, Trim};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::mirror::{MirrorSource, MirrorState};
use varve_protocol::vocabulary::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::Recovery;

use crate::history::FormerRetention;
use crate::image::setting_size;
use crate::shared_list::SharedList;
use crate::topic_config::ConfigMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicImage {
    /// Its id, never used again.
    pub id: TopicId,
    pub name: Arc<str>,
    /// Whether only brokers write to it.
    pub is_internal: bool,
    /// Its partitions; number `n` is at index `n`.
    pub partitions: SharedList<PartitionImage>,
    /// Its own configuration values.
    pub configs: ConfigMap,
    /// The operation that has deleted it. Clients cannot find it then, and its name is free.
    pub deleted_by: Option<OperationId>,
    /// For each operation that has shortened its retention and can be undone, oldest first.
    pub former_retentions: Vec<FormerRetention>,
    /// What it follows, if it is a mirror. A promoted topic keeps it until a user forgets it.
    pub source: Option<Arc<MirrorSource>>,
}

impl TopicImage {
    /// About the memory of its own settings.
    #[must_use]
    pub fn setting_bytes(&self) -> usize {
        self.configs.iter().map(|(name, value)| setting_size(name, Some(value))).sum()
    }

    #[must_use]
    pub fn partition(&self, index: PartitionIndex) -> Option<&PartitionImage> {
        usize::try_from(index.0).ok().and_then(|index| self.partitions.get(index))
    }

    /// The number of partitions, as the wire counts them.
    #[must_use]
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).expect("the planner bounds a topic's partitions")
    }

    pub fn topic_id_partitions(&self) -> impl Iterator<Item = TopicIdPartition> + '_ {
        let topic_id = self.id;
        (0..self.partition_count())
            .map(move |index| TopicIdPartition { topic_id, partition: PartitionIndex(index) })
    }

    /// Whether only its source changes it.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.promotion.is_none())
    }

    /// The partitions that have the state of a mirror.
    pub fn mirror_states(&self) -> impl Iterator<Item = (TopicIdPartition, MirrorState)> {
        let partitions = self.topic_id_partitions().zip(&self.partitions);
        partitions.filter_map(|(name, partition)| Some((name, partition.mirror?)))
    }

    /// Whether it has the setting `read.only`.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.configs.get(crate::topic_config::READ_ONLY).is_some_and(|value| value == "true")
    }

    /// Whether its older records go to the bucket.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.configs.get(crate::topic_config::REMOTE_ENABLE).is_some_and(|value| value == "true")
    }

    /// Whether the brokers reject operations that remove its records.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        let value = self.configs.get(crate::topic_config::DELETION_PROTECTION);
        value.is_some_and(|value| value == "true")
    }

    /// Whether retention deletes none of its records.
    #[must_use]
    pub fn is_retention_paused(&self) -> bool {
        self.configs.get(crate::topic_config::RETENTION_PAUSED).is_some_and(|value| value == "true")
    }

    /// The replication factor of the first partition.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.partitions.first().map_or(0, PartitionImage::replication_factor)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionImage {
    /// The replicas; the first one is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The replicas in sync.
    ///
    /// Invariant: a subset of `replicas`. It has no broker that was fenced or has restarted, unless
    /// that broker has the only replica. So it can be empty.
    pub isr: Vec<BrokerId>,
    /// The leader; none while no eligible replica is alive.
    ///
    /// Invariant: in `isr`, if there is one.
    pub leader: Option<BrokerId>,
    /// Grows with every change of the leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with every change of this partition.
    pub partition_epoch: i32,
    /// Replicas that are out of sync, but nothing was committed without them (KIP-966). They have
    /// all committed records, unless their disks are damaged.
    ///
    /// Invariant: a subset of `replicas` without `isr`; empty unless `isr` is smaller than
    /// `min.insync.replicas`.
    pub elr: Vec<BrokerId>,
    /// Those of `replicas` that a reassignment is adding.
    pub adding: Vec<BrokerId>,
    /// Those of `replicas` that a reassignment will remove.
    pub removing: Vec<BrokerId>,
    /// The last election of a leader that may lack committed records.
    pub recovery: Option<Recovery>,
    /// Whether a user has chosen the replicas. The balancer leaves such a partition alone.
    pub is_pinned: bool,
    /// The user's choice, while the controller has replaced some of these replicas. Otherwise empty.
    pub chosen_replicas: Vec<BrokerId>,
    /// Another replica should lead. The controller elects it when the leader reports that the in-sync replicas have
    /// all acknowledged records. Only that report ends the handover, even if a failure changes the leader first.
    pub is_handover_due: bool,
    /// What the bucket has of it.
    pub remote: RemoteLog,
    /// The records that it hides for operations that can be undone. Invariant: ordered by operation.
    pub trims: Vec<Trim>,
    /// Invariant: set exactly if the topic has a source, and had the partition before any promotion.
    pub mirror: Option<MirrorState>,
}

impl PartitionImage {
    /// Clients cannot read below this offset, although the logs may have such records.
    #[must_use]
    pub fn hidden_end(&self) -> Offset {
        self.trims.iter().map(|trim| trim.end).max().unwrap_or_default()
    }

    /// What a restore gets from the bucket. It has no history, so hidden records are gone there.
    #[must_use]
    pub fn restorable(&self) -> RemoteLog {
        self.remote.starting_at(self.hidden_end())
    }

    /// What it hides for an operation.
    #[must_use]
    pub fn trim(&self, operation: OperationId) -> Option<Trim> {
        self.trims.iter().copied().find(|trim| trim.operation == operation)
    }

    /// Whether electing `leader` is an unclean election: it was not eligible, and was not chosen for
    /// having the longest log. `recovery` is what the election records.
    #[must_use]
    pub fn is_unclean_election(&self, leader: BrokerId, recovery: Option<Recovery>) -> bool {
        // The record that ends a move can add a replica to the in-sync set, and make it the leader.
        let is_moved = self.leader.is_some() && self.adding.contains(&leader);
        let is_eligible = self.isr.contains(&leader) || self.elr.contains(&leader) || is_moved;
        !is_eligible && recovery.is_some_and(|recovery| recovery.log_end.is_none())
    }

    /// The number of replicas. Those that a reassignment adds count only when it is complete.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.replicas.iter().filter(|id| !self.adding.contains(id)).count()
    }

    /// The replicas that remain after the current reassignment.
    pub fn target_replicas(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id))
    }

    /// Whether a reassignment is under way.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }
}
