//! Limits the record bytes in a shard's queue (`memory.shard_queue_bytes_max`).
//!
//! A shard with a slow disk must not use the memory that requests to other shards need. Client
//! batches beyond the limit are rejected with a retriable error. Appends by the broker itself
//! (committed offsets, replicated records) have other limits, and are always accepted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the record bytes from clients that wait for one shard.
#[derive(Debug)]
pub(crate) struct QueueCapacity {
    bytes_max: u64,
    queued_bytes: AtomicU64,
}

/// Record bytes in a shard's queue. Dropping this value releases their capacity.
#[derive(Debug)]
pub(crate) struct QueuedRecords {
    room: Arc<QueueCapacity>,
    bytes: u64,
}

impl QueueCapacity {
    pub(crate) fn new(bytes_max: u64) -> Arc<QueueCapacity> {
        Arc::new(QueueCapacity { bytes_max, queued_bytes: AtomicU64::new(0) })
    }

    /// Reserves `bytes`. `None` if the queue is full. An empty queue accepts a batch of any size,
    /// because otherwise a batch above the limit could never be written.
    pub(crate) fn take(self: &Arc<Self>, bytes: u64) -> Option<QueuedRecords> {
        let fits = |queued: u64| {
            let after = queued.saturating_add(bytes);
            (queued == 0 || after <= self.bytes_max).then_some(after)
        };
        let taken =
            self.queued_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok();
        taken.then(|| QueuedRecords { room: Arc::clone(self), bytes })
    }
}

impl Drop for QueuedRecords {
    fn drop(&mut self) {
        let queued = self.room.queued_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        assert!(queued >= self.bytes, "room is given back once");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_rejects_all_and_an_empty_one_accepts_any_size() {
        let room = QueueCapacity::new(100);
        let large = room.take(500).expect("the queue is empty");
        assert!(room.take(1).is_none());
        drop(large);
        let half = room.take(50).expect("there is room");
        assert!(room.take(51).is_none());
        let rest = room.take(50).expect("there is room");
        drop(half);
        assert!(room.take(51).is_none());
        drop(rest);
        assert!(room.take(101).is_some());
    }
}
