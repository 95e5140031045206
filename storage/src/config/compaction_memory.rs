//! The memory limit that all rounds of compaction share.

use std::sync::Arc;

use parking_lot::Mutex;

/// A round reserves one part in this many of the memory for a decompressed batch.
const BATCH_PART: u64 = 16;
/// A round holds up to four copies of a batch: as stored, decompressed, rebuilt, and compressed
/// again.
const BATCHES_HELD: u64 = 4;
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
    /// Creates a limit for all rounds together.
    #[must_use]
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, reserved: Arc::default() }
    }

    /// Reserves memory for a round that needs `keys_bytes` for its keys. Returns the granted size,
    /// which may be smaller. `None` if other rounds use too much of the memory.
    pub(crate) fn reserve(
        &self,
        keys_bytes: impl FnOnce(u64) -> u64,
    ) -> Option<(u64, Reservation)> {
        let mut reserved = self.reserved.lock();
        let batches = self.bytes_max / BATCH_PART * BATCHES_HELD;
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
