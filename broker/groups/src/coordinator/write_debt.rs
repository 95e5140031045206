//! What one owner has written into an internal topic where compaction cannot remove it yet.
//!
//! Compaction stops at the last stable offset, which is the start of the oldest open transaction.
//! It does not matter whose transaction that is, or how many follow each other.

use std::collections::{BTreeMap, VecDeque};

use varve_protocol::vocabulary::{Offset, TopicIdPartition};

/// Appends share an entry until it has this size. The debt is too high by about that much for each
/// partition.
const ENTRY_BYTES: u64 = 1 << 20;

/// An append that a coordinator has queued.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedWrite {
    pub(super) partition: TopicIdPartition,
    /// The records get this offset or later ones.
    pub(super) log_end: Offset,
    pub(super) bytes: u64,
    pub(super) record_count: u64,
}

/// The bytes of one owner that the last stable offsets have not passed, in all partitions.
#[derive(Debug, Default)]
pub(super) struct WriteDebt {
    /// The oldest entry comes first.
    by_partition: BTreeMap<TopicIdPartition, VecDeque<Entry>>,
    /// Invariant: the sum of all entries.
    bytes: u64,
}

#[derive(Debug)]
struct Entry {
    /// The log end at its latest append.
    log_end: Offset,
    bytes: u64,
}

impl WriteDebt {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn add(&mut self, write: QueuedWrite) {
        let QueuedWrite { partition, log_end, bytes, .. } = write;
        let entries = self.by_partition.entry(partition).or_default();
        let earlier = entries.pop_back_if(|last| last.bytes < ENTRY_BYTES);
        entries.push_back(Entry { log_end, bytes: bytes + earlier.map_or(0, |last| last.bytes) });
        self.bytes += bytes;
    }

    /// Removes what compaction can reach. `last_stable` returns `None` for a log that is gone.
    pub(super) fn release(&mut self, last_stable: impl Fn(&TopicIdPartition) -> Option<Offset>) {
        self.by_partition.retain(|partition, entries| {
            let limit = last_stable(partition).unwrap_or(Offset(i64::MAX));
            while let Some(entry) = entries.pop_front_if(|first| first.log_end < limit) {
                self.bytes -= entry.bytes;
            }
            !entries.is_empty()
        });
    }
}
