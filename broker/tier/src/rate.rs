//! The byte rate of uploads or downloads (KIP-956).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use varve_runtime::clock;
use varve_runtime::token_bucket::TokenBucket;

/// A waiting request notices a higher rate within this time.
const WAIT_MS_MAX: u64 = 200;

/// Each request may start once the earlier ones are paid for, so the rate holds on average.
#[derive(Debug)]
pub struct Rate {
    bytes_per_second: AtomicU64,
    /// Held by the request that is next. It is fair.
    debt: tokio::sync::Mutex<TokenBucket>,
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
        let mut debt = self.debt.lock().await;
        loop {
            let rate = self.bytes_per_second.load(Ordering::Relaxed);
            if rate >= i64::MAX.unsigned_abs() {
                *debt = TokenBucket::default();
                return;
            }
            let now = clock::monotonic();
            debt.take(0.0, rate as f64, now);
            if debt.is_full(now) {
                return debt.take_more(bytes as f64);
            }
            let wait_ms = (debt.wait_ms(0.0, now).ceil() as u64).min(WAIT_MS_MAX);
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }
}
