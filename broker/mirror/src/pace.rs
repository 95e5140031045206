//! The rate limit of one topic on one broker.

use varve_protocol::vocabulary::MonotonicMs;

/// A topic can make up for a pause of this length, such as a round trip.
const CREDIT_US: i64 = 500_000;

/// The size of a response is known only afterwards, so the next fetch pays for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    next_fetch_us: i64,
}

impl Pace {
    /// # Panics
    /// If the rate is 0.
    pub fn on_fetched(&mut self, bytes: usize, bytes_per_second: u64, now: MonotonicMs) {
        let cost_us = (bytes as u64).saturating_mul(1_000_000) / bytes_per_second;
        let from_us = self.next_fetch_us.max(now.0 * 1_000 - CREDIT_US);
        self.next_fetch_us = from_us.saturating_add_unsigned(cost_us);
    }

    #[must_use]
    pub fn next_fetch_at(&self) -> MonotonicMs {
        MonotonicMs(self.next_fetch_us / 1_000)
    }
}
