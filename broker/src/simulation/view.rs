//! The state that invariants can check.

use std::sync::Arc;

use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use varve_replication::quorum::QuorumStatus;
use varve_replication::{InSyncReplicas, Positions};
use varve_storage::{Disk, Doubt};

use crate::metadata::MetadataImage;
use crate::shard::{RoleView, ShardCore};

/// The state of a member of the metadata quorum.
#[derive(Clone, Debug)]
pub struct MetadataView {
    /// The term, the leader and the log positions.
    pub status: Arc<QuorumStatus>,
    /// The metadata that requests use, up to entry `shown`.
    pub image: Arc<MetadataImage>,
    /// The last entry that `image` contains.
    pub shown: u64,
    /// The controller, as far as this broker knows.
    pub controller: Option<BrokerId>,
}

/// The state of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    /// The published role.
    pub role: RoleView,
    /// The log positions of the replica.
    pub positions: Positions,
    /// The in-sync replicas, if this replica is the leader.
    pub isr: Option<InSyncReplicas>,
    /// The durable offset that each follower has reported in this epoch, if this replica is the
    /// leader.
    pub reported: Vec<(BrokerId, Option<Offset>)>,
    /// Whether the log of a follower is consistent with its leader's log.
    pub is_reconciled: bool,
    /// Distinguishes logs of the same partition that were created one after the other in one run.
    pub created_version: u64,
    /// The start offset, the durable end and the end of the log.
    pub log: (Offset, Offset, Offset),
    /// The size of all batches in the log.
    pub size_bytes: u64,
    /// The leader epochs in the log, with their start offsets.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Why the log may lack records that the replica has confirmed.
    pub doubt: Option<Doubt>,
}

impl ReplicaView {
    /// Reads the state of a replica from its shard. `created_version` distinguishes its log from earlier logs
    /// of the partition.
    pub(super) fn of<D: Disk, A>(
        core: &ShardCore<D, A>,
        tp: &TopicIdPartition,
        created_version: u64,
    ) -> Option<Self> {
        let partition = core.partition(tp)?;
        let reader = core.reader(tp)?;
        let leader = partition.leader();
        let reported = leader.map(|leader| {
            leader.followers().map(|(id, progress)| (id, progress.durable_end())).collect()
        });
        Some(Self {
            role: partition.view(),
            positions: *partition.positions(),
            isr: leader.map(|leader| leader.isr().clone()),
            reported: reported.unwrap_or_default(),
            is_reconciled: partition.follower().is_some_and(|one| one.is_reconciled()),
            created_version,
            log: (reader.log_start(), reader.durable_end(), reader.log_end()),
            size_bytes: reader.size_bytes(),
            epochs: reader.epochs().iter().map(|at| (at.epoch, at.start_offset)).collect(),
            doubt: core.doubt(tp),
        })
    }

    /// Whether [`Self::of`] would return the same state. That is usually the case, because most
    /// steps change few replicas.
    pub(super) fn is_unchanged<D: Disk, A>(
        &self,
        core: &ShardCore<D, A>,
        tp: &TopicIdPartition,
        created_version: u64,
    ) -> bool {
        let (Some(partition), Some(reader)) = (core.partition(tp), core.reader(tp)) else {
            return false;
        };
        let leader = partition.leader();
        let reported = leader.into_iter().flat_map(|leader| leader.followers());
        self.positions == *partition.positions()
            && self.created_version == created_version
            && self.log == (reader.log_start(), reader.durable_end(), reader.log_end())
            && self.doubt == core.doubt(tp)
            && self.size_bytes == reader.size_bytes()
            && self.isr.as_ref() == leader.map(|leader| leader.isr())
            && reported
                .map(|(id, progress)| (id, progress.durable_end()))
                .eq(self.reported.iter().copied())
            && self.is_reconciled == partition.follower().is_some_and(|one| one.is_reconciled())
            && self.role == partition.view()
            && self
                .epochs
                .iter()
                .copied()
                .eq(reader.epochs().iter().map(|at| (at.epoch, at.start_offset)))
    }
}

/// The state of an active coordinator.
#[derive(Clone, Debug)]
pub struct CoordinatorView {
    /// The partition of the offsets topic that stores its records.
    pub partition: TopicIdPartition,
    /// The leader epoch in which it was elected.
    pub epoch: LeaderEpoch,
    /// The groups that it coordinates.
    pub groups: Vec<GroupView>,
}

/// The state of a group, according to its coordinator.
#[derive(Clone, Debug)]
pub struct GroupView {
    /// The group ID.
    pub group: String,
    /// The generation of the group.
    pub generation: i32,
    /// The topics and partitions with their committed offsets.
    pub offsets: Vec<(String, i32, i64)>,
}
