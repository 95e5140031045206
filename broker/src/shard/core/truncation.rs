//! Truncates the logs of followers, and updates the positions of their replicas.

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};
use varve_storage::{Corruption, Disk, Log, TruncateError};

use super::Now;
use crate::partition::Partition;

pub(super) fn truncate<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    end: Offset,
    now: Now,
) -> Result<(), TruncateError> {
    let end = log.truncate_to(end, now.wall)?;
    if let Some(follower) = partition.follower_mut() {
        follower.on_truncated(end);
    }
    Ok(())
}

/// Truncates a log before the corruption that recovery found. The follower fetches the rest from
/// its leader.
pub(super) fn repair_corrupt<D: Disk>(log: &mut Log<D>, partition: &mut Partition, now: Now) {
    let Some(corrupt_from) = log.corrupt_from() else { return };
    let tp = log.partition();
    tracing::error!(
        partition = %tp, offset = %corrupt_from,
        "log corrupt, truncating it and fetching the rest from the leader"
    );
    if truncate(log, partition, corrupt_from, now).is_ok() {
        return;
    }
    if let Err(error) = reset(log, partition, now) {
        tracing::error!(partition = %tp, %error, "failed to truncate corrupt log");
    }
}

/// Empties the log of a follower. The follower fetches everything from the start of its log again.
fn reset<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    now: Now,
) -> Result<Offset, TruncateError> {
    let log_start = log.log_start();
    log.reset_to(log_start, now.wall)?;
    if let Some(follower) = partition.follower_mut() {
        follower.on_reset(log_start);
    }
    Ok(log_start)
}

/// Truncates the log of a follower outside the ISR before corrupt records. The follower fetches the
/// rest from its leader.
pub(super) fn truncate_corruption<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    corruption: &Corruption,
    now: Now,
) -> Result<(), TruncateError> {
    let end = match log.truncate_corruption(corruption, now.wall) {
        // Earlier segments are corrupt, too, so the follower copies the whole log again.
        Err(TruncateError::Corrupt { .. }) => reset(log, partition, now)?,
        truncated => {
            let end = truncated?;
            if let Some(follower) = partition.follower_mut() {
                follower.on_truncated(end);
            }
            end
        }
    };
    tracing::warn!(
        partition = %log.partition(), log_end = %end,
        "truncated log before corrupt records, fetching the rest from the leader"
    );
    Ok(())
}

pub(super) fn log_truncation(
    tp: &TopicIdPartition,
    partition: &Partition,
    end: Offset,
    epoch: LeaderEpoch,
) {
    let positions = partition.positions();
    let (log_end, high_watermark) = (positions.log_end, positions.high_watermark);
    if end < high_watermark {
        tracing::error!(
            partition = %tp, offset = %end, %log_end, %high_watermark, leader_epoch = %epoch,
            "truncating committed records that the new leader does not have; the cause is an \
             unclean election, or a disk that lost synced data"
        );
    } else {
        tracing::info!(
            partition = %tp, offset = %end, %log_end, leader_epoch = %epoch,
            "truncating uncommitted records of an earlier leader"
        );
    }
}
