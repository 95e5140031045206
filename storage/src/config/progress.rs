//! How far the recovery of the logs is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the logs of shards that are being opened. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct RecoveredLogs {
    done: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
}

impl RecoveredLogs {
    /// The logs that are recovered.
    #[must_use]
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// The logs that the shards have found so far.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn on_found(&self, count: usize) {
        self.total.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn on_recovered(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }
}
