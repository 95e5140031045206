//! The memory for objects that are being uploaded or downloaded, outside the cache of blocks.

use tokio::sync::{Semaphore, SemaphorePermit};

const BYTES_PER_PERMIT: u64 = 1_024;

/// Serves its users in the order of their arrival. One that has memory must not wait for more.
#[derive(Debug)]
pub struct TransferMemory {
    permits: Semaphore,
    permits_max: u32,
}

impl TransferMemory {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let permits_max = permits_for(bytes_max as u64);
        Self { permits: Semaphore::new(permits_max as usize), permits_max }
    }

    /// A transfer that is larger than the memory gets all of it.
    pub async fn take(&self, bytes: u64) -> SemaphorePermit<'_> {
        let taken = self.permits.acquire_many(permits_for(bytes).min(self.permits_max)).await;
        taken.expect("nobody closes the semaphore")
    }

    pub fn try_take(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.permits.try_acquire_many(permits_for(bytes)).ok()
    }
}

fn permits_for(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX)
}
