//! A DeleteRecords request that waits for followers.

use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TopicIdPartition};

/// Records that the leader has deleted, and that followers must still delete.
#[derive(Debug)]
pub(super) struct PendingDeletion<A> {
    pub(super) partition: TopicIdPartition,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) log_start: Offset,
    pub(super) deadline: MonotonicMs,
    pub(super) response: A,
}
