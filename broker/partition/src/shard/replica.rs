//! The types and traits between a log shard and `crate::replica_fetch`.
//!
//! A shard decides what its replicas do. `crate::replica_fetch` exchanges the data with other brokers:
//!
//! ```text
//! leader                                             follower
//! append ─► Outbox::mark ─► session reads the log ─► fetcher ─► Partitions::replica_append
//!   ▲                                                    ▲               │ FetchPosition
//!   │ Partitions::follower_progress                      └───────────────┘
//!   └──────────────── ReplicaEvents::on_follower_durable ◄── group commit
//! on_isr_proposals ─► controller ─► Partitions::complete_isr_proposals
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use varve_replication::{LogReport, Recovery};
use varve_storage::{DirectoryFailed, OffsetsChecksum};

/// The role that the metadata assigns to a replica on this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRole {
    pub partition: TopicIdPartition,
    /// The leader. `None` while no eligible replica is alive.
    pub leader: Option<BrokerId>,
    /// Increases with every change of the leader.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change of the partition.
    pub partition_epoch: i32,
    /// All replicas, including the one on this broker.
    pub replicas: Vec<ReplicaRack>,
    /// The in-sync replicas (ISR).
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas (ELR).
    pub elr: Vec<BrokerId>,
    /// The replicas on brokers that the controller has ejected.
    pub ejected: Vec<BrokerId>,
    /// The last election of a leader that may lack committed records.
    pub recovery: Option<Recovery>,
    /// Whether the controller waits for the leader to hand over.
    pub is_handover_due: bool,
    /// The number of replicas that must be in sync for `acks=all`.
    pub min_insync_replicas: usize,
    /// The number of failure domains that the in-sync replicas must cover for `acks=all`.
    pub min_insync_domains: usize,
    /// What the bucket has of the partition.
    pub remote: RemoteLog,
}

impl PartitionRole {
    /// The role of a leader that is the only replica.
    pub fn single_replica(
        partition: TopicIdPartition,
        broker: BrokerId,
        leader_epoch: LeaderEpoch,
    ) -> Self {
        Self {
            partition,
            leader: Some(broker),
            leader_epoch,
            partition_epoch: 0,
            replicas: vec![ReplicaRack { id: broker, rack: None }],
            isr: vec![broker],
            elr: Vec::new(),
            ejected: Vec::new(),
            recovery: None,
            is_handover_due: false,
            min_insync_replicas: 1,
            min_insync_domains: 1,
            remote: RemoteLog::default(),
        }
    }
}

/// A replica and its failure domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRack {
    /// The broker that has the replica.
    pub id: BrokerId,
    /// The rack of the broker. All brokers without a rack form one failure domain.
    pub rack: Option<Arc<str>>,
}

/// The role of this broker for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Serves clients and followers.
    Leader,
    /// Fetches from the leader.
    Follower,
    /// The partition has no leader, or the leader is not known yet.
    #[default]
    Offline,
}

/// The published role of a partition. Each change replaces the whole value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleView {
    /// The role of this broker.
    pub name: ReplicaRole,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch of the last change.
    pub partition_epoch: i32,
    /// The committed in-sync replicas.
    pub isr: Vec<BrokerId>,
    /// The first offset of this leader's epoch; 0 if this broker does not lead. Until the high
    /// watermark reaches this offset, earlier leaders may have committed more than this leader
    /// knows (KIP-207).
    pub epoch_start: Offset,
    /// See [`varve_replication::LeaderReplica::may_be_replaced`].
    pub may_be_replaced: bool,
    /// What the bucket has of the partition. This replica deletes nothing beyond it.
    pub pointer: RemoteLog,
}

/// Batches from the bucket, for a replica that leads once it has all of them.
#[derive(Clone, Debug)]
pub struct UploadedBatches {
    pub partition: TopicIdPartition,
    /// In which this broker is to lead.
    pub leader_epoch: LeaderEpoch,
    /// For the first batches, which replace the log: the cleaned end of the new one.
    pub cleaned_end: Option<Offset>,
    pub batches: Bytes,
}

/// The leader epoch of a fetch for a repair. Every replica serves it, whatever its role is.
pub(crate) const REPAIR_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// The position from which a follower fetches. The leader compares `last_fetched_epoch` with its
/// own log. If the logs differ, it returns the point of divergence instead of records (KIP-279,
/// KIP-595).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub partition: TopicIdPartition,
    /// The broker to fetch from.
    pub leader: BrokerId,
    /// The leader's epoch; −1 for a repair.
    pub leader_epoch: LeaderEpoch,
    /// The follower's log end offset, or the first offset that a repair needs.
    pub fetch_offset: Offset,
    /// The epoch of the last record; −1 if the log has none.
    pub last_fetched_epoch: LeaderEpoch,
}

/// What a leader returned for one partition of a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// Batches from the requested offset on. They are empty if the response has only the leader's
    /// positions.
    Records {
        /// Complete, consecutive batches, exactly as in the leader's log.
        records: Bytes,
        /// The [`OffsetsChecksum`] of the batches when the leader read them. Older brokers send none.
        offsets_checksum: Option<u32>,
        /// The leader's high watermark.
        high_watermark: Offset,
        /// The leader's log start offset.
        log_start: Offset,
        /// The end of the leader's log at the start of its epoch.
        epoch_start: Offset,
        /// The offset up to which all replicas have compacted their logs, according to the leader.
        cleaned_end: Offset,
        /// For the empty log of a tiered partition: the state of the producers. Otherwise empty.
        producers: Bytes,
    },
    /// The follower's last epoch ends at another offset in the leader's log.
    Diverging {
        /// The leader's largest epoch that is not above the follower's last epoch.
        epoch: LeaderEpoch,
        /// The end offset of that epoch.
        end_offset: Offset,
    },
    /// The follower's fetch offset is outside the leader's log.
    OutOfRange {
        /// The leader's log start offset, or the end of the uploaded records.
        log_start: Offset,
    },
}

impl Fetched {
    /// Whether an offset or a leader epoch differs from what the sender has read and checked.
    pub(crate) fn has_changed_offsets(&self) -> bool {
        matches!(self, Self::Records { records, offsets_checksum: Some(stated), .. }
            if OffsetsChecksum::of(records).value() != *stated)
    }
}

/// A leader's response for one partition, addressed to the partition's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaAppend {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    /// The requested fetch offset. If the log ends at another offset by now, the shard drops the
    /// response.
    pub fetch_offset: Offset,
    pub fetched: Fetched,
}

/// Why a shard did not apply a leader's response.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplicaAppendError {
    /// This broker does not follow the partition in that epoch, or no longer does. Do not fetch the
    /// partition until the next [`ReplicaEvents::on_follow`].
    #[error("this broker does not follow the partition in this leader epoch")]
    NotFollower,
    /// The response is invalid: a correct leader does not send it. Retry the fetch after a backoff.
    #[error("invalid response from the leader: {0}")]
    Rejected(String),
    /// The records were corrupted in transit or at the leader. Retry the fetch after a backoff.
    #[error("corrupt records from the leader: {0}")]
    CorruptRecords(String),
    /// The leader lacks committed records. Retry the fetch after a backoff.
    #[error(
        "the leader lacks the committed records from offset {0} on, so this replica keeps its log \
         and does not follow; stop the other replicas and run varve cluster partitions elect \
         --unclean to let this one lead"
    )]
    LeaderLacksRecords(Offset),
    /// This replica has a better log than the leader, and has asked for another election. Retry
    /// the fetch after a backoff.
    #[error("this replica has a better log than the leader, and waits for another election")]
    ElectionPending,
    /// The disk is full. Retry the fetch after a backoff.
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync failed. The log directory accepts no more appends.
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
    #[error("the broker is shutting down")]
    ShuttingDown,
}

/// The progress of a follower in one partition, as the follower reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    pub partition: TopicIdPartition,
    /// The leader epoch in which the replica follows.
    pub leader_epoch: LeaderEpoch,
    /// The follower's log end offset.
    pub log_end: Offset,
    /// The end offset of the records that are on stable storage.
    pub durable_end: Offset,
    /// The follower's log start offset. It is reported after a restart, too.
    pub log_start: Offset,
    /// The offset up to which the follower has compacted its log.
    pub compacted_end: Offset,
}

/// The progress of this broker as a follower, and the leader that must receive it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableProgress {
    /// The leader that receives the report.
    pub leader: BrokerId,
    /// The progress to report.
    pub progress: FollowerProgress,
}

/// An ISR that a leader on this broker proposes to the controller, or the report of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedIsr {
    pub partition: TopicIdPartition,
    /// The epoch in which this broker leads the partition.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on. The controller rejects the proposal if
    /// the epoch has changed.
    pub partition_epoch: i32,
    pub kind: ProposalKind,
}

/// What a replica sends to the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalKind {
    /// The proposed ISR. Each member has the broker epoch that it reported itself (KIP-903).
    Isr(BTreeMap<BrokerId, Option<BrokerEpoch>>),
    /// The log of this replica, for an election.
    Report(LogReport),
    /// The in-sync replicas have all acknowledged records, so one of them can lead.
    Handover,
}

impl ProposedIsr {
    /// Whether the proposal is older than these epochs of the partition, and so can no longer be
    /// committed.
    pub fn is_before(&self, leader_epoch: LeaderEpoch, partition_epoch: i32) -> bool {
        (self.leader_epoch, self.partition_epoch) < (leader_epoch, partition_epoch)
    }
}

/// The result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrResponse {
    pub partition: TopicIdPartition,
    /// The leader epoch of the proposal.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch of the proposal.
    pub partition_epoch: i32,
    pub verdict: IsrResult,
}

/// The decision in an [`IsrResponse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IsrResult {
    /// The controller committed this ISR. It may differ from the proposed one.
    Committed {
        isr: Vec<BrokerId>,
        /// The partition epoch of the commit.
        partition_epoch: i32,
    },
    /// The controller rejected the proposal for good, because of the broker epoch or the state of a
    /// member. The leader checks its followers again, and may make another proposal.
    Rejected,
    /// The partition has changed since the proposal. The metadata has given the leader the current
    /// state, so the proposal is dropped.
    Stale,
}

/// Receives the replication events of log shards. The threads of the shards call it, so its methods
/// must not block.
pub trait ReplicaEvents: Debug + Send + Sync + 'static {
    /// A shard follows these partitions from these positions. This replaces everything known about
    /// them, such as an earlier leader or epoch.
    fn on_follow(&self, shard: usize, positions: Vec<FetchPosition>);

    /// A shard no longer follows these partitions.
    fn on_unfollow(&self, shard: usize, partitions: Vec<TopicIdPartition>);

    /// A flush has completed, or a partition was reconciled with its leader. Report the progress
    /// to the leaders. Newer progress of a partition replaces older progress.
    fn on_follower_durable(&self, shard: usize, progress: Vec<DurableProgress>);

    /// Send the proposals to the controller. Repeat them until it decides, or the metadata has
    /// another epoch of the partition. A newer proposal for a partition replaces an older one.
    fn on_isr_proposals(&self, proposals: Vec<ProposedIsr>);
}

/// A follower's fetch session, which is notified when one of its partitions has new data.
pub trait Outbox: Debug + Send + Sync + 'static {
    /// The partition in the session's `slot` has new records, a new log start or a new role. The
    /// shard's thread calls this method, so it must not block.
    fn mark(&self, slot: u32);
}
