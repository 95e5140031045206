//! Exponential backoff between retries (KIP-580), for clients and brokers. The caller supplies the
//! randomness and does the waiting.

use std::time::Duration;

/// A delay that doubles with each failure, up to a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Starts at `initial`. If `max` is below `initial`, the delay does not grow.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, max, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next(&mut self, jitter: Jitter) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.delay_after(self.failures, jitter)
    }

    /// Returns the delay after this many consecutive failures, for callers that count them.
    pub fn delay_after(&self, failures: u32, jitter: Jitter) -> Duration {
        let doubled = self.initial.saturating_mul(1 << failures.saturating_sub(1).min(20));
        doubled.min(self.max()).mul_f64(0.8 + 0.4 * jitter.0.clamp(0.0, 1.0))
    }

    /// Starts again at the initial delay. Call it after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// The number of failures since the last reset.
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// The delay after the first failure, without jitter.
    pub const fn initial(&self) -> Duration {
        self.initial
    }

    /// The longest delay, without jitter.
    pub fn max(&self) -> Duration {
        self.max.max(self.initial)
    }
}

/// A random number in `0.0..1.0`. It scales a delay to between 80 % and 120 %, so that clients that
/// failed together do not retry together.
#[derive(Clone, Copy, Debug)]
pub struct Jitter(pub f64);

impl Jitter {
    /// Leaves the delay as it is.
    pub const NONE: Jitter = Jitter(0.5);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for expected_ms in [100, 200, 400, 800, 1000, 1000] {
            assert_eq!(backoff.next(Jitter::NONE), Duration::from_millis(expected_ms));
        }
        assert_eq!(backoff.delay_after(u32::MAX, Jitter::NONE), Duration::from_secs(1));
        backoff.reset();
        assert_eq!(backoff.next(Jitter(0.0)).as_millis(), 80);
        assert_eq!(backoff.next(Jitter(1.0)).as_millis(), 240);
    }
}
