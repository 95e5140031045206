//! Limits the memory of a shard's indexes, which take up to 0.6 % of the size of their segments.
//! As in Kafka, the aborted transactions of a segment count as an index too.
//!
//! The index of an active segment exists only in memory. That of a closed segment has a file, from
//! which a reader loads it again. Indexes that readers use stay, because each read would load one.

use std::sync::Arc;

use super::LogShard;
use crate::disk::Disk;
use crate::log::Log;
use crate::segment::Segment;

/// Closing a segment with a smaller index would save little more than the next segment takes.
const ROLLED_INDEX_BYTES_MIN: usize = 16 << 10;

impl<D: Disk> LogShard<D> {
    /// The size of the indexes that are in memory. Visits all segments.
    #[must_use]
    pub fn index_bytes(&self) -> usize {
        let of_log =
            |log: &Log<D>| log.segments().iter().map(|segment| memory_of(segment)).sum::<usize>();
        self.logs.values().map(of_log).sum()
    }

    /// Applies `index_bytes_max`. Visits all segments, once in each checkpoint interval.
    pub(super) fn limit_indexes(&mut self, now_ms: i64) {
        let elapsed_ms = self.clock.elapsed_ms();
        if elapsed_ms - self.indexes_checked_ms < self.options.checkpoint_interval_ms {
            return;
        }
        self.indexes_checked_ms = elapsed_ms;
        if self.index_bytes() > self.options.index_bytes_max {
            self.release_unused_indexes();
            self.roll_largest_indexes(now_ms);
        }
    }

    /// Keeps unused indexes of closed segments while they fit beside the used ones.
    fn release_unused_indexes(&self) {
        let mut bytes = 0;
        let mut unused = Vec::new();
        for log in self.logs.values() {
            for segment in log.segments().iter().filter(|segment| segment.is_sealed()) {
                let has_files = log.checkpointed_base() > Some(segment.base_offset);
                let index_bytes = memory_of(segment);
                bytes += index_bytes;
                if !segment.take_index_use() && has_files && index_bytes > 0 {
                    unused.push(Arc::clone(segment));
                }
            }
        }
        for segment in unused {
            if bytes <= self.options.index_bytes_max {
                return;
            }
            bytes = bytes.saturating_sub(memory_of(&segment));
            segment.release_index();
            segment.forget_transactions(segment.transaction_bytes() > 0);
        }
    }

    fn roll_largest_indexes(&mut self, now_ms: i64) {
        // An empty segment can have the aborted transactions of the previous one.
        let logs = self.logs.values().filter(|log| log.active().segment().size_bytes() > 0);
        let mut indexes: Vec<_> =
            logs.map(|log| (memory_of(log.active().segment()), log.partition())).collect();
        let mut bytes: usize = indexes.iter().map(|(index_bytes, _)| index_bytes).sum();
        indexes.retain(|(index_bytes, _)| *index_bytes >= ROLLED_INDEX_BYTES_MIN);
        indexes.sort_unstable();
        while bytes > self.options.index_bytes_max
            && let Some((index_bytes, tp)) = indexes.pop()
        {
            let log = self.logs.get_mut(&tp).expect("it was just listed");
            // On a full disk, the next check tries again.
            if log.roll(now_ms).is_err() {
                return;
            }
            bytes -= index_bytes;
            // It writes the index to a file.
            self.checkpoints.request();
        }
    }
}

fn memory_of<D: Disk>(segment: &Segment<D>) -> usize {
    segment.index_memory_bytes() + segment.transaction_bytes()
}
