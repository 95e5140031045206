//! Truncates the logs of followers, and updates the positions of their replicas.

use varve_protocol::vocabulary::Offset;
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

/// Truncates the log of a follower before corrupt records. `None`: those that recovery found. The
/// follower fetches the rest from its leader.
pub(super) fn truncate_corruption<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    corruption: Option<&Corruption>,
    now: Now,
) -> Result<(), TruncateError> {
    let end = match corruption {
        Some(corruption) => log.truncate_corruption(corruption, now.wall)?,
        None => {
            let end = log.corrupt_from().unwrap_or(log.log_end());
            log.truncate_to(end.max(log.log_start()), now.wall)?
        }
    };
    if let Some(follower) = partition.follower_mut() {
        follower.on_truncated(end);
    }
    Ok(())
}

/// Empties the log of a follower. The follower fetches everything from the start of its log again.
pub(super) fn reset<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    now: Now,
) -> Result<(), TruncateError> {
    let log_start = log.log_start();
    log.reset_to(log_start, now.wall)?;
    if let Some(follower) = partition.follower_mut() {
        follower.on_reset(log_start);
    }
    Ok(())
}
