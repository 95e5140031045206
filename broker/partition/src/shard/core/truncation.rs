//! Truncates the logs of followers, and updates the positions of their replicas.

use varve_protocol::vocabulary::{Disposal, LogPart, Now, Offset};
use varve_storage::{Disk, Log, TruncateError};

use crate::shard::partition::Partition;

pub(super) fn truncate<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    end: Offset,
    disposal: Disposal,
    now: Now,
) -> Result<(), TruncateError> {
    log.remove(LogPart::From(end), disposal, now.wall)?;
    if let Some(follower) = partition.follower_mut() {
        follower.on_truncated(log.log_end());
    }
    Ok(())
}
