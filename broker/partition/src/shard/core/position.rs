//! What a replica fetches next, and from whom.

use varve_protocol::vocabulary::{LeaderEpoch, Offset};
use varve_storage::{Disk, Log};

use crate::shard::partition::Partition;
use crate::shard::replica::{FetchPosition, REPAIR_EPOCH};

/// The position from which a replica fetches next. `None` if it neither follows nor needs copies.
pub(super) fn fetch_position<D: Disk>(
    partition: &Partition,
    log: &Log<D>,
) -> Option<FetchPosition> {
    let (leader, leader_epoch, fetch_offset) = match partition.copy_request() {
        Some(request) => (request.source, REPAIR_EPOCH, request.offset),
        None => partition
            .follower()
            .map(|follower| (follower.leader(), follower.epoch(), log.log_end()))?,
    };
    // The epoch of the last record. The leader could not compare an epoch without records.
    let last_epoch = log.reader().epoch_at(Offset(fetch_offset.0 - 1));
    let partition = log.partition();
    let last_fetched_epoch = last_epoch.unwrap_or(LeaderEpoch(-1));
    Some(FetchPosition { partition, leader, leader_epoch, fetch_offset, last_fetched_epoch })
}
