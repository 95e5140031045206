//! The replicas of a compacted partition agree on the tombstones and markers that they may remove.
//!
//! ```text
//! follower ── compacted end ──► leader: the lowest of all replicas ── cleaned end ──► followers
//! ```
//!
//! No replica holds a record that a tombstone or marker below the cleaned end applies to. So a new
//! replica can copy that part from any of them, and does not miss those tombstones and markers. A
//! replica that is absent keeps the cleaned end where it is. So does a copy in the bucket.
//!
//! A log can still be older than the cleaned end, for example one from a backup. Such a follower
//! detects this from the leader's response, and copies the log again.

use varve_protocol::vocabulary::{
    BrokerId, Disposal, LogPart, Now, Offset, Tiering, TopicIdPartition,
};
use varve_replication::FollowerReplica;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{Disk, Doubt, Log, SetAsideReason};

use super::ShardCore;
use crate::shard::command::Effect;
use crate::shard::partition::Partition;
use crate::shard::replica::ReplicaAppendError;

impl<D: Disk, A> ShardCore<D, A> {
    /// Advances the cleaned end of a partition that this broker leads.
    pub(super) fn advance_cleaned_end(&mut self, tp: &TopicIdPartition) {
        let leader = self.partitions.get(tp).and_then(Partition::leader);
        let (Some(leader), Some(log)) = (leader, self.logs.log(tp)) else { return };
        let is_copied =
            self.partitions.get(tp).is_some_and(|partition| partition.tiering == Tiering::Copied)
                && !sabotage::is_on(Sabotage::CopyWithoutTombstones);
        let copied_end =
            self.partitions.get(tp).filter(|_| is_copied).map(|partition| partition.remote().end);
        let cleaned_end = leader
            .compacted_end_of_all(log.compacted_end())
            .min(copied_end.unwrap_or(Offset(i64::MAX)));
        // After an error, the tombstones stay until the partition changes again.
        if cleaned_end > log.cleaned_end()
            && self.logs.log_mut(tp).is_some_and(|log| log.set_cleaned_end(cleaned_end).is_ok())
        {
            self.effects.push(Effect::LogStartAdvanced { partition: *tp });
        }
    }

    /// Compares the log of a follower with the leader's cleaned end, before it appends records.
    /// `is_first` is true for the first response that confirms the log in this epoch. Returns whether
    /// the log can continue. Otherwise it is empty now.
    pub(super) fn follow_cleaned_end(
        &mut self,
        tp: &TopicIdPartition,
        leader_end: Offset,
        is_first: bool,
        now: Now,
    ) -> Result<bool, ReplicaAppendError> {
        let (Some(partition), Some(log)) = (self.partitions.get(tp), self.logs.log_mut(tp)) else {
            return Err(ReplicaAppendError::NotFollower);
        };
        let own_end = log.cleaned_end();
        if leader_end == own_end {
            return Ok(true);
        }
        // One of the two logs may have records whose tombstones the other has removed. This log
        // lacks committed records, so it is not in sync.
        let is_too_short = log.log_end() < leader_end.max(own_end);
        // A damaged log may have old copies of segments, and a repair could replace tombstones that
        // it needs by the gaps of another one. The leader has no progress of this replica yet, so
        // it cannot be about to join the ISR.
        let is_beyond_repair = own_end < leader_end
            && is_first
            && log.doubt() == Some(Doubt::Damaged)
            && !partition.is_in_sync(self.settings.broker);
        if is_too_short || is_beyond_repair {
            return self.copy_again(tp, leader_end, now).map(|()| false);
        }
        // This log gets all later tombstones. It keeps the earlier ones until it is compacted.
        if leader_end > own_end && is_compacted_to(log, leader_end) {
            // After an error, the next response tries again. Appends do not depend on this.
            let _ = log.set_cleaned_end(leader_end);
        }
        Ok(true)
    }

    /// Empties the log of a follower, and gives it the leader's cleaned end.
    fn copy_again(
        &mut self,
        tp: &TopicIdPartition,
        leader_end: Offset,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        if self.logs.log(tp).is_some_and(|log| log.log_start() < log.log_end()) {
            // The replica may be eligible, and must not lead with an empty log.
            self.mark_damaged(tp)?;
        }
        let follower = self.partitions.get_mut(tp).and_then(Partition::follower_mut);
        let (Some(follower), Some(log)) = (follower, self.logs.log_mut(tp)) else {
            return Err(ReplicaAppendError::NotFollower);
        };
        let log_start = log.log_start();
        let log_end = log.log_end();
        let cleaned_end = log.cleaned_end();
        let all = LogPart::All { start: log_start, expires_producers: false };
        log.remove(all, Disposal::SetAside(SetAsideReason::Doubt), now.wall)?;
        if log_start < log_end {
            tracing::warn!(
                partition = %tp, %log_end, %cleaned_end,
                leader_cleaned_end = %leader_end,
                "set aside log that may have missed tombstones, copying it again from the leader"
            );
        }
        follower.on_reset(log_start);
        Ok(log.set_cleaned_end(leader_end)?)
    }
}

/// Whether a repair may use the batches of a replica with this cleaned end. If not, it waits until
/// [`ShardCore::follow_cleaned_end`] has checked the log. A replica that has passed this check, or
/// that is in sync, has compacted what the other one has cleaned.
pub(super) fn accepts_copies<D: Disk>(
    partition: &Partition,
    log: &Log<D>,
    broker: BrokerId,
    source_end: Offset,
) -> bool {
    is_compacted_to(log, source_end)
        || partition.is_in_sync(broker)
        || partition.follower().is_some_and(FollowerReplica::is_reconciled)
}

/// Whether a log needs no tombstones and markers below an offset.
fn is_compacted_to<D: Disk>(log: &Log<D>, offset: Offset) -> bool {
    log.cleaned_end().max(log.reader().compacted_end()) >= offset
}
