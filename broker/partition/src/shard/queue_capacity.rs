//! Limits the record bytes in a shard's queue (`memory.shard_queue_bytes_max`).
//!
//! Client batches beyond the limit wait in the order of their arrival, and their connections read no
//! further request. Appends by the broker itself (committed offsets, replicated records) have other
//! limits, and count as zero bytes.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Counts the record bytes from clients that wait for one shard.
#[derive(Debug)]
pub(crate) struct QueueCapacity {
    bytes_max: u32,
    free_bytes: Arc<Semaphore>,
}

/// Record bytes in a shard's queue. Dropping this value releases their capacity.
pub(crate) type QueuedRecords = OwnedSemaphorePermit;

impl QueueCapacity {
    pub(crate) fn new(bytes_max: u64) -> Arc<QueueCapacity> {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX).max(1);
        let free_bytes = Arc::new(Semaphore::new(bytes_max as usize));
        Arc::new(QueueCapacity { bytes_max, free_bytes })
    }

    /// Reserves `bytes`. `None` if the queue is full, or if other batches wait for it.
    pub(crate) fn try_take(&self, bytes: u64) -> Option<QueuedRecords> {
        Arc::clone(&self.free_bytes).try_acquire_many_owned(self.counted(bytes)).ok()
    }

    /// Waits until it can reserve `bytes`.
    pub(crate) async fn take(&self, bytes: u64) -> QueuedRecords {
        let taken = Arc::clone(&self.free_bytes).acquire_many_owned(self.counted(bytes)).await;
        taken.expect("the semaphore is never closed")
    }

    /// An empty queue accepts a batch of any size. Otherwise it could never be written.
    fn counted(&self, bytes: u64) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batches_wait_for_a_full_queue_and_an_empty_one_accepts_any_size() {
        let room = QueueCapacity::new(100);
        let half = room.try_take(50).expect("there is room");
        assert!(room.try_take(51).is_none());
        let overtake = async {
            tokio::task::yield_now().await;
            assert!(room.try_take(1).is_none(), "the large batch came first");
            assert!(room.try_take(0).is_some());
            drop(half);
        };
        let (large, ()) = tokio::join!(room.take(500), overtake);
        assert!(room.try_take(1).is_none());
        drop(large);
        assert!(room.try_take(100).is_some());
    }
}
