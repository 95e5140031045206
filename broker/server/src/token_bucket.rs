//! A token bucket that can go into debt.

use varve_protocol::vocabulary::MonotonicMs;

/// Counts what is missing from a full bucket. The caller chooses how much is a permitted burst.
/// The default is full.
#[derive(Debug, Default)]
pub(crate) struct TokenBucket {
    used: f64,
    rate_per_second: f64,
    at: MonotonicMs,
}

impl TokenBucket {
    /// Takes `amount`. From now on, the bucket refills at this rate.
    pub(crate) fn take(&mut self, amount: f64, rate_per_second: f64, now: MonotonicMs) {
        *self = Self { used: self.used_at(now) + amount, rate_per_second, at: now };
    }

    /// Cancels the debt that takes longer than this to refill.
    pub(crate) fn limit_debt(&mut self, seconds: f64) {
        self.used = self.used.min(self.rate_per_second * seconds);
    }

    pub(crate) fn is_full(&self, now: MonotonicMs) -> bool {
        self.used_at(now) <= 0.0
    }

    pub(crate) fn rate_per_second(&self) -> f64 {
        self.rate_per_second
    }

    /// The milliseconds until at most `burst` is missing.
    pub(crate) fn wait_ms(&self, burst: f64, now: MonotonicMs) -> f64 {
        (1_000.0 * (self.used_at(now) - burst) / self.rate_per_second).max(0.0)
    }

    fn used_at(&self, now: MonotonicMs) -> f64 {
        (self.used - self.rate_per_second * (now - self.at).max(0) as f64 / 1_000.0).max(0.0)
    }
}
