//! Truncates the logs of followers, and updates the positions of their replicas.

use varve_protocol::vocabulary::{Now, Offset};
use varve_storage::{Disk, Log, TruncateError};

use crate::shard::partition::Partition;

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
