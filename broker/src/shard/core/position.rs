//! What a replica fetches next, and from whom.

use varve_protocol::vocabulary::{LeaderEpoch, Offset};
use varve_storage::{Disk, Log};

use crate::partition::{Partition, RepairStep};
use crate::shard::replica::FetchPosition;

/// The position from which a replica fetches next. `None` for a leader that repairs nothing, and for
/// a log that can neither be repaired yet nor accept records.
pub(super) fn fetch_position<D: Disk>(
    partition: &Partition,
    log: &Log<D>,
) -> Option<FetchPosition> {
    let (leader, leader_epoch) = match partition.follower() {
        Some(follower) => (follower.leader(), follower.epoch()),
        None => (partition.corruption.as_ref()?.source?, partition.leader()?.epoch()),
    };
    // The epoch of the last record. The leader could not compare an epoch without records.
    let after_last = |offset: Offset| (offset, log.reader().epoch_at(Offset(offset.0 - 1)));
    let (fetch_offset, last_epoch) = match partition.repair_step() {
        None if partition.follower().is_none() || log.corrupt_from().is_some() => return None,
        None => after_last(log.log_end()),
        Some(RepairStep::Replace { rest, .. }) => after_last(rest.offset),
        // The leader answers that the logs diverge at the end of its epoch, which is its log end.
        Some(RepairStep::FindLeaderEnd(_)) => (Offset(i64::MAX), Some(leader_epoch)),
        Some(RepairStep::CheckLeader { next, .. }) => (*next, None),
    };
    let (partition, last_fetched_epoch) = (log.partition(), last_epoch.unwrap_or(LeaderEpoch(-1)));
    Some(FetchPosition { partition, leader, leader_epoch, fetch_offset, last_fetched_epoch })
}
