//! The replicas of a compacted partition agree on the tombstones and markers that they may remove.
//!
//! ```text
//! follower ── compacted end ──► leader: the lowest of all replicas ── cleaned end ──► followers
//! ```
//!
//! No replica holds a record that a tombstone or marker below the cleaned end applies to. So a new
//! replica can copy that part from any of them, and does not miss those tombstones and markers. A
//! replica that is absent keeps the cleaned end where it is.
//!
//! A log can still be older than the cleaned end, for example one from a backup. Such a follower
//! detects this from the leader's response, and copies the log again.

use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_storage::{Disk, Log, SetAsideReason, TruncateError};

use super::{Now, ShardCore};
use crate::partition::Partition;
use crate::shard::command::Effect;

impl<D: Disk, A> ShardCore<D, A> {
    /// Advances the cleaned end of a partition that this broker leads.
    pub(super) fn advance_cleaned_end(&mut self, tp: &TopicIdPartition) {
        let leader = self.partitions.get(tp).and_then(Partition::leader);
        let (Some(leader), Some(log)) = (leader, self.logs.log(tp)) else { return };
        let cleaned_end = leader.compacted_end_of_all(log.compacted_end());
        // After an error, the tombstones stay until the partition changes again.
        if cleaned_end > log.cleaned_end()
            && self.logs.log_mut(tp).is_some_and(|log| log.set_cleaned_end(cleaned_end).is_ok())
        {
            self.effects.push(Effect::LogStartAdvanced { partition: *tp });
        }
    }
}

/// Compares the log of a follower with the leader's cleaned end, before it appends records. Returns
/// whether the log can continue. Otherwise it is empty now.
pub(super) fn follow_cleaned_end<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    leader_end: Offset,
    now: Now,
) -> Result<bool, TruncateError> {
    let (own_end, log_start, log_end) = (log.cleaned_end(), log.log_start(), log.log_end());
    if leader_end == own_end {
        return Ok(true);
    }
    if log_end >= leader_end.max(own_end) {
        // This log gets all later tombstones. It keeps the earlier ones until it is compacted.
        if leader_end > own_end && log.reader().compacted_end() >= leader_end {
            // After an error, the next response tries again. Appends do not depend on this.
            let _ = log.set_cleaned_end(leader_end);
        }
        return Ok(true);
    }
    // One of the two logs may have records whose tombstones the other has removed. This log lacks
    // committed records, so it is not in sync.
    if log_start < log_end {
        log.set_aside_from(log_start, SetAsideReason::Doubt, now.wall)?;
        tracing::warn!(
            partition = %log.partition(), %log_end, cleaned_end = %own_end,
            leader_cleaned_end = %leader_end,
            "set aside log that may have missed tombstones, copying it again from the leader"
        );
    }
    log.reset_to(log_start, now.wall)?;
    if let Some(follower) = partition.follower_mut() {
        follower.on_reset(log_start);
    }
    log.set_cleaned_end(leader_end)?;
    Ok(false)
}
