//! The rate limiter of a broker: a token bucket that can go into debt.

use varve_protocol::vocabulary::MonotonicMs;

/// Counts what is missing from a full bucket. The caller chooses how much is a permitted burst.
/// The default is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    used: f64,
    rate_per_second: f64,
    at: MonotonicMs,
}

impl TokenBucket {
    /// Takes `amount`. From now on, the bucket refills at this rate.
    pub fn take(&mut self, amount: f64, rate_per_second: f64, now: MonotonicMs) {
        *self = Self { used: self.used_at(now) + amount, rate_per_second, at: now };
    }

    /// Takes `amount` at the time and the rate of the last call.
    pub fn take_more(&mut self, amount: f64) {
        self.used += amount;
    }

    /// Puts up to `amount` back. Returns the rest, for which the bucket has no room.
    pub fn put_back(&mut self, amount: f64) -> f64 {
        let returned = amount.min(self.used);
        self.used -= returned;
        amount - returned
    }

    /// What may be taken now if the bucket holds `burst`. It is negative while there is debt.
    #[must_use]
    pub fn room(&self, burst: f64, now: MonotonicMs) -> f64 {
        burst - self.used_at(now)
    }

    /// Cancels the debt that takes longer than this to refill.
    pub fn limit_debt(&mut self, seconds: f64) {
        self.used = self.used.min(self.rate_per_second * seconds);
    }

    #[must_use]
    pub fn is_full(&self, now: MonotonicMs) -> bool {
        self.used_at(now) <= 0.0
    }

    #[must_use]
    pub fn rate_per_second(&self) -> f64 {
        self.rate_per_second
    }

    /// The milliseconds until at most `burst` is missing.
    #[must_use]
    pub fn wait_ms(&self, burst: f64, now: MonotonicMs) -> f64 {
        (1_000.0 * (self.used_at(now) - burst) / self.rate_per_second).max(0.0)
    }

    fn used_at(&self, now: MonotonicMs) -> f64 {
        (self.used - self.rate_per_second * (now - self.at).max(0) as f64 / 1_000.0).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debt_is_paid_at_the_rate_of_the_last_call() {
        let mut bucket = TokenBucket::default();
        bucket.take(1_500.0, 1_000.0, MonotonicMs(0));
        bucket.take_more(500.0);
        assert_eq!(bucket.room(1_000.0, MonotonicMs(250)), -750.0);
        assert_eq!(bucket.wait_ms(1_000.0, MonotonicMs(250)), 750.0);
        bucket.take(0.0, 2_000.0, MonotonicMs(1_000));
        assert_eq!(bucket.wait_ms(0.0, MonotonicMs(1_000)), 500.0);
        assert_eq!(bucket.put_back(1_200.0), 200.0);
        assert!(bucket.is_full(MonotonicMs(1_000)));
    }
}
