//! The aborted transactions in a range of a log, for `read_committed` consumers.

use std::ops::Range;
use std::sync::Arc;

use varve_protocol::vocabulary::Offset;

use super::{LogReader, ReadError};
use crate::disk::Disk;
use crate::producers::AbortedTransaction;
use crate::segment::{CorruptionKind, Segment};

impl<D: Disk> LogReader<D> {
    /// The aborted transactions that have records or their marker in `from..to`, ordered by their
    /// first offset. `to` is at most the last stable offset.
    ///
    /// Omits those whose marker is below [`Self::compacted_end`]. They have no records, and their
    /// marker may be gone. So call this and the read of the records in [`Self::read_consistently`].
    ///
    /// Waits for the disk when a closed segment is asked for the first time after a start. A range
    /// in the active segment is always in memory.
    ///
    /// # Errors
    /// As [`Self::read`]. Without the result, a consumer would take aborted records for committed
    /// ones.
    pub fn aborted_transactions(
        &self,
        from: Offset,
        to: Offset,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        const ATTEMPTS_MAX: usize = 8;
        let mut attempt = 1;
        loop {
            let segments = self.shared.segments();
            match self.aborted_in(&segments, from, to) {
                // Retention or compaction has replaced a segment in the meantime.
                Err(_) if attempt < ATTEMPTS_MAX && segments.iter().any(|s| s.is_retired()) => {
                    attempt += 1;
                }
                found => return found,
            }
        }
    }

    /// Whether the log lists an aborted transaction whose marker is in a range. It lists none for a marker that was
    /// corrupt when it rebuilt its producer state. Waits for the disk.
    ///
    /// # Errors
    /// If the transactions of a segment cannot be loaded.
    pub fn lists_abort_marker(&self, offsets: Range<Offset>) -> Result<bool, ReadError> {
        let segments = self.shared.segments();
        let Range { start, end } = offsets;
        for segment in segments
            .iter()
            .filter(|segment| segment.base_offset < end.0 && start.0 < segment.next_offset())
        {
            let has_marker =
                segment.with_transactions(&segments, self.log_start().0, |transactions| {
                    transactions.aborted_within(start.0..end.0, start.0..end.0).next().is_some()
                });
            if has_marker.map_err(|error| self.explain(segment, start, error.into()))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn aborted_in(
        &self,
        segments: &[Arc<Segment<D>>],
        from: Offset,
        to: Offset,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let log_start = self.log_start().0;
        let holder = segments.partition_point(|segment| segment.base_offset <= from.0);
        let compacted_end = self.compacted_end().0;
        let mut found = Vec::new();
        for segment in &segments[holder.saturating_sub(1)..] {
            let end_offset = segment.next_offset();
            let visited = segment.with_transactions(segments, log_start, |transactions| {
                let offsets = segment.base_offset.max(compacted_end)..end_offset;
                found.extend(transactions.aborted_within(offsets, from.0..to.0));
                (end_offset >= to.0 && transactions.ends_all_below(to.0), transactions.unknown)
            });
            let (is_last, unknown) =
                visited.map_err(|error| self.explain(segment, from, error.into()))?;
            if let Some(unknown) = unknown
                .filter(|unknown| from.0.max(unknown.first_offset) < to.0.min(unknown.end_offset))
            {
                let offset = unknown.gap_start.max(log_start);
                let gap = segments.iter().find(|gap| gap.next_offset() > offset).unwrap_or(segment);
                let corruption = gap.corruption(0, offset, CorruptionKind::Transactions);
                return Err(ReadError::Corrupt(Box::new(corruption)));
            }
            if is_last {
                break;
            }
        }
        found.sort_unstable_by_key(|aborted| (aborted.first_offset, aborted.last_offset));
        Ok(found)
    }
}
