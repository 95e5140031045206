//! The memory limit that all rounds of compaction share.

use std::sync::Arc;

use parking_lot::Mutex;

/// A round reserves one part in this many of the memory for batches. A batch may expand to as much.
/// The running round holds two copies of it, and so also uses memory that its keys and the waiting
/// rounds have left: the rounds of a broker share one thread.
const BATCH_PART: u64 = 4;
/// A rewritten batch is at most this many times as large, because its timestamp deltas can grow.
const REWRITE_GROWTH_MAX: usize = 2;
/// A round starts only if one part in this many of the memory is free for its keys, or if it needs
/// less.
const KEYS_PART_MIN: u64 = 16;

/// The memory limit of compaction. Clones share it, so all shards of a broker must use clones of
/// one value.
#[derive(Debug, Clone)]
pub struct CompactionMemory {
    bytes_max: u64,
    /// Guards the number of reserved bytes.
    reserved: Arc<Mutex<u64>>,
}

impl CompactionMemory {
    /// A batch may always expand to this size. Clients send at most 1 MiB by default.
    pub const EXPANDED_BYTES_MIN: usize = 16 << 20;

    /// Creates a limit for all rounds together.
    #[must_use]
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, reserved: Arc::default() }
    }

    /// The size to which a new batch may expand, if compaction has `bytes_max`.
    #[must_use]
    pub fn expanded_bytes_max(bytes_max: u64) -> usize {
        usize::try_from(bytes_max / BATCH_PART).unwrap_or(usize::MAX).max(Self::EXPANDED_BYTES_MIN)
    }

    /// The size to which a round decompresses a stored batch.
    pub(crate) fn stored_bytes_max(&self) -> usize {
        Self::expanded_bytes_max(self.bytes_max).saturating_mul(REWRITE_GROWTH_MAX)
    }

    /// Reserves memory for a round that needs `keys_bytes` for its keys. Returns the granted size,
    /// which may be smaller. `None` if other rounds use too much of the memory.
    pub(crate) fn reserve(
        &self,
        keys_bytes: impl FnOnce(u64) -> u64,
    ) -> Option<(u64, Reservation)> {
        let mut reserved = self.reserved.lock();
        let batches = self.bytes_max / BATCH_PART;
        let free = self.bytes_max.saturating_sub(*reserved).checked_sub(batches)?;
        if free < self.bytes_max / KEYS_PART_MIN {
            return None;
        }
        let keys = keys_bytes(free);
        let bytes = batches + keys;
        *reserved += bytes;
        Some((keys, Reservation { bytes, reserved: Arc::clone(&self.reserved) }))
    }
}

impl Default for CompactionMemory {
    fn default() -> Self {
        Self::new(128 << 20)
    }
}

/// The memory of one round. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    bytes: u64,
    reserved: Arc<Mutex<u64>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *self.reserved.lock() -= self.bytes;
    }
}
