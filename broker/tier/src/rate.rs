//! The byte rate of uploads or downloads (KIP-956).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;

/// A waiting request notices a higher rate within this time.
const WAIT_MS_MAX: u64 = 200;

/// Each request may start once the earlier ones are paid for, so the rate holds on average.
#[derive(Debug)]
pub struct Rate {
    bytes_per_second: AtomicU64,
    /// The bytes that were not paid for at that time. Held by the request that is next. It is fair.
    debt: tokio::sync::Mutex<(u64, MonotonicMs)>,
}

impl Default for Rate {
    fn default() -> Self {
        Self { bytes_per_second: AtomicU64::new(u64::MAX), debt: tokio::sync::Mutex::default() }
    }
}

impl Rate {
    /// `i64::MAX` and more is no limit.
    pub fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    pub(crate) async fn take(&self, bytes: u64) {
        let mut state = self.debt.lock().await;
        loop {
            let rate = self.bytes_per_second.load(Ordering::Relaxed);
            let now = clock::monotonic();
            let paid = rate.saturating_mul((now - state.1).max(0).unsigned_abs()) / 1_000;
            let debt = state.0.saturating_sub(paid);
            if debt == 0 || rate >= i64::MAX.unsigned_abs() {
                *state = (bytes, now);
                return;
            }
            let wait_ms = debt.saturating_mul(1_000).div_ceil(rate).min(WAIT_MS_MAX);
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }
}
