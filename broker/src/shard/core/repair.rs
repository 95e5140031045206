//! Repairs the log of a follower that has left the ISR because of corruption.
//!
//! The follower fetches each corrupt range from the leader and overwrites it. Meanwhile it reports
//! no progress, so it cannot return to the ISR. If the leader's copy is corrupt too, the fetch fails
//! and is repeated, maybe with another leader. The follower truncates its log only if the leader has
//! different batches there.

use varve_protocol::vocabulary::Offset;
use varve_storage::{Corruption, Disk, Log, ReadError, Replacement};

use super::Now;
use super::truncation::truncate_corruption;
use crate::partition::Partition;
use crate::shard::replica::{Fetched, ReplicaAppendError};

/// Reads one batch. Returns the corruption that prevents this, if any.
pub(super) fn corruption_at<D: Disk>(log: &Log<D>, offset: Offset) -> Option<Corruption> {
    let reader = log.reader();
    match reader.read(offset.max(reader.log_start()), 1, reader.log_end(), true) {
        Err(ReadError::Corrupt(corruption)) => Some(*corruption),
        _ => None,
    }
}

/// Makes the follower fetch the first range that is still corrupt. If there is none, the repair
/// ends, and the follower fetches from its log end again.
pub(super) fn fetch_next_corruption<D: Disk>(log: &Log<D>, partition: &mut Partition) {
    let Some(record) = partition.corruption.as_mut() else { return };
    while let Some(offset) = record.first() {
        record.remove(offset);
        if let Some(corruption) = corruption_at(log, offset) {
            record.add(corruption.offset);
            record.fetch_offset = Some(corruption.offset);
            return;
        }
    }
    partition.corruption = None;
}

/// Applies the leader's response for the corrupt range at `offset`. Returns whether the range is
/// repaired or truncated.
pub(super) fn repair_from_leader<D: Disk>(
    log: &mut Log<D>,
    partition: &mut Partition,
    (offset, fetched): (Offset, Fetched),
    now: Now,
) -> Result<bool, ReplicaAppendError> {
    // Retention or compaction may have removed the range, or moved it in its file.
    let Some(corruption) = corruption_at(log, offset).filter(|found| found.offset == offset) else {
        fetch_next_corruption(log, partition);
        return Ok(false);
    };
    let replacement = match fetched {
        Fetched::Records { records, high_watermark, .. }
            if records.is_empty() && high_watermark > offset =>
        {
            // The records follow in a later response.
            return Ok(false);
        }
        Fetched::OutOfRange { log_start } if log_start > offset => {
            // The leader has deleted the records. The follower does the same after its next fetch.
            partition.corruption.iter_mut().for_each(|record| record.remove(offset));
            fetch_next_corruption(log, partition);
            return Ok(false);
        }
        Fetched::Records { records, .. } => log.replace_corrupt_batches(&corruption, &records)?,
        Fetched::OutOfRange { .. } | Fetched::Diverging { .. } => Replacement::Mismatch,
    };
    let is_unchanged = corruption_at(log, offset).is_some_and(|found| found == corruption);
    match replacement {
        // The leader's response has ended early, probably before its own corruption.
        Replacement::Partial(_) if is_unchanged => return Err(ReplicaAppendError::Corrupt(offset)),
        Replacement::Partial(next) | Replacement::Complete(next) if !is_unchanged => {
            // Corruption often covers several batches.
            partition.corruption.get_or_insert_default().add(next);
            let tp = log.partition();
            tracing::warn!(partition = %tp, %offset, "replaced corrupt records with the leader's copy");
        }
        _ => truncate_corruption(log, partition, &corruption, now)?,
    }
    fetch_next_corruption(log, partition);
    Ok(true)
}
