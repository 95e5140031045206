//! The types and traits between a log shard and the tasks that reach other brokers and the bucket.
//!
//! ```text
//! leader                                             follower
//! append ─► Outbox::mark ─► session reads the log ─► fetcher ─► Partitions::replica_append
//!   ▲                                                    ▲               │ FollowerPosition
//!   │ Partitions::follower_progress                      └───────────────┘
//!   └──────────────────────────────── PeerEvent::Progress ◄── group commit
//! PeerEvent::Proposal ─► controller ─► Partitions::complete_proposals
//! ```

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use varve_replication::{
    Assignment, CopyRequest, Fetched, FollowerPosition, Loaded, LogError, LogReport,
    ProgressReport, Proposal,
};
use varve_storage::{OffsetsChecksum, ProducerHistory};

/// The metadata for a replica on this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRole {
    pub partition: TopicIdPartition,
    pub assignment: Assignment,
}

impl PartitionRole {
    /// The role of a leader that is the only replica.
    pub fn single_replica(
        partition: TopicIdPartition,
        broker: BrokerId,
        leader_epoch: LeaderEpoch,
    ) -> Self {
        let assignment = Assignment {
            leader: Some(broker),
            leader_epoch,
            partition_epoch: 0,
            replicas: vec![(broker, None)],
            isr: vec![broker],
            ..Assignment::default()
        };
        Self { partition, assignment }
    }
}

/// A leader's response for one partition, addressed to the partition's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaAppend {
    pub partition: TopicIdPartition,
    pub fetched: Fetched,
    /// The [`OffsetsChecksum`] of the batches when the leader read them. `None` without batches.
    pub offsets_checksum: Option<u32>,
}

impl ReplicaAppend {
    /// Fails if an offset or a leader epoch differs from what the leader has read and checked.
    pub(super) fn check_offsets(&self) -> Result<(), LogError> {
        let Fetched { offset, batches, .. } = &self.fetched;
        if self
            .offsets_checksum
            .is_none_or(|stated| OffsetsChecksum::of(&batches.bytes).value() == stated)
        {
            return Ok(());
        }
        Err(LogError::Corrupt(format!(
            "the offsets of the batches from {offset} on do not match their checksum"
        )))
    }
}

/// The progress of a follower in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    pub partition: TopicIdPartition,
    pub report: ProgressReport,
}

/// The result of a [`BucketRequest`](varve_replication::BucketRequest).
#[derive(Debug)]
pub enum BucketResponse {
    Loaded(Loaded),
    /// The producers in the manifest of this pointer.
    Producers(RemoteLog, Box<ProducerHistory>),
    Copies(Offset, Bytes),
    Found(Range<Offset>),
}

/// An [`Action`](varve_replication::Action) that needs another broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    Follow(BrokerId, FollowerPosition),
    Unfollow,
    Progress(BrokerId, ProgressReport),
    Proposal(Proposal),
    LogReport(LeaderEpoch, LogReport),
    FetchCopies(CopyRequest),
}

/// Receives the events of log shards.
pub trait ReplicaEvents: Debug + Send + Sync + 'static {
    /// The events of one step, in order. The thread of the shard calls this, so it must not block.
    fn on_events(&self, shard: usize, events: Vec<(TopicIdPartition, PeerEvent)>);
}

/// A follower's fetch session, which is notified when one of its partitions has new data.
pub trait Outbox: Debug + Send + Sync + 'static {
    /// The partition in the session's `slot` has new records, a new log start or a new role. The
    /// shard's thread calls this method, so it must not block.
    fn mark(&self, slot: u32);
}
