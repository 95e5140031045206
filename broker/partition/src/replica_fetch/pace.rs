//! How fast a leader sends records to replicas that are being moved.
//!
//! The leader compares its acknowledgements with those before the move. It halves the rate while
//! they are slower, and raises it while they are not.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// In bytes per second.
const RATE_START: i64 = 16 << 20;
/// Every move ends, however slow the acknowledgements are.
const RATE_MIN: i64 = 1 << 20;
const RATE_MAX: i64 = 16 << 30;
/// A follower gets one burst for each round trip, so a distant one uses only a part of the rate. This
/// allows for 320 ms.
const UNUSED_FACTOR_MAX: i64 = 64;
/// The share of the acknowledgements that are faster than the time that is compared.
const QUANTILE: f64 = 0.9;
/// Acknowledgements are slower if they take this many times as long, plus [`NOISE_US`].
const SLOWDOWN_MAX: f64 = 2.0;
/// Up to this factor, the rate rises quickly.
const SLOWDOWN_UNNOTICED: f64 = 1.25;
const NOISE_US: f64 = 200.0;
/// The usual time is the median of this many seconds.
const USUAL_SECONDS: usize = 21;
const BUCKETS_PER_DOUBLING: f64 = 8.0;
/// Enough for 16 s.
const BUCKET_COUNT: usize = 192;

/// A histogram of the times in which this broker has acknowledged Produce requests.
#[derive(Debug)]
pub(super) struct AckTimes([AtomicU32; BUCKET_COUNT]);

impl Default for AckTimes {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; BUCKET_COUNT])
    }
}

impl AckTimes {
    pub(super) fn observe(&self, time: Duration) {
        let bucket = ((time.as_secs_f64() * 1e6).max(1.0).log2() * BUCKETS_PER_DOUBLING) as usize;
        self.0[bucket.min(BUCKET_COUNT - 1)].fetch_add(1, Ordering::Relaxed);
    }

    /// Empties the histogram, and returns its [`QUANTILE`] in microseconds.
    pub(super) fn take_us(&self) -> Option<f64> {
        let counts = self.0.each_ref().map(|count| f64::from(count.swap(0, Ordering::Relaxed)));
        let mut rest = QUANTILE * counts.iter().sum::<f64>();
        let bucket = counts.iter().position(|count| {
            rest -= count;
            *count > 0.0 && rest <= 0.0
        })?;
        Some((bucket as f64 / BUCKETS_PER_DOUBLING).exp2())
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    /// In bytes per second.
    pub(super) rate: i64,
    /// The times of acknowledgements in the last seconds without moves.
    usual_us: VecDeque<f64>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { rate: RATE_START, usual_us: VecDeque::new() }
    }
}

impl Pace {
    /// A second has passed, in which the leader has sent `sent_bytes` to moved replicas.
    pub(super) fn on_second(&mut self, ack_us: Option<f64>, sent_bytes: i64) {
        // At the lowest rate, slower acknowledgements have another cause.
        if let Some(ack_us) = ack_us.filter(|_| sent_bytes == 0 || self.rate == RATE_MIN) {
            self.usual_us.truncate(USUAL_SECONDS - 1);
            self.usual_us.push_front(ack_us);
        }
        let mut sorted = Vec::from(self.usual_us.clone());
        sorted.sort_by(f64::total_cmp);
        let usual_us = sorted.get(sorted.len() / 2);
        let is_slower = |factor: f64| {
            ack_us.is_some_and(|ack_us| {
                usual_us.is_none_or(|usual_us| ack_us > factor * usual_us + NOISE_US)
            })
        };
        let rate = match () {
            () if sent_bytes == 0 => self.rate.min(RATE_START),
            () if is_slower(SLOWDOWN_MAX) => self.rate / 2,
            () if sent_bytes < self.rate / UNUSED_FACTOR_MAX => self.rate,
            () if ack_us.is_none() => self.rate * 4,
            () if !is_slower(SLOWDOWN_UNNOTICED) => self.rate + self.rate / 2,
            () if sent_bytes < self.rate / 2 => self.rate,
            () => self.rate + self.rate / 5,
        };
        self.rate = rate.clamp(RATE_MIN, RATE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a move for some seconds. Returns the rate in MiB/s.
    fn copy(pace: &mut Pace, seconds: usize, ack_us: impl Fn(i64) -> Option<f64>) -> i64 {
        (0..seconds).for_each(|_| pace.on_second(ack_us(pace.rate >> 20), pace.rate));
        pace.rate >> 20
    }

    fn after_quiet_seconds() -> Pace {
        let mut pace = Pace::default();
        (0..5).for_each(|_| pace.on_second(Some(1_000.0), 0));
        pace
    }

    #[test]
    fn a_move_takes_what_clients_do_not_notice() {
        let beyond_100 = |rate| Some(if rate > 100 { 5_000.0 } else { 1_100.0 });
        assert!((50..=150).contains(&copy(&mut after_quiet_seconds(), 60, beyond_100)));
        assert_eq!(copy(&mut after_quiet_seconds(), 4, |_| None), 4_096);
        assert_eq!(copy(&mut after_quiet_seconds(), 4, |_| Some(5_000.0)), 1);
    }

    #[test]
    fn a_new_load_does_not_hold_a_move_back_for_ever() {
        assert!(copy(&mut after_quiet_seconds(), 120, |_| Some(5_000.0)) > 100);
    }

    #[test]
    fn an_earlier_load_is_soon_forgotten() {
        let mut pace = Pace::default();
        (0..60).for_each(|_| pace.on_second(Some(50_000.0), 0));
        (0..11).for_each(|_| pace.on_second(Some(1_000.0), 0));
        assert_eq!(copy(&mut pace, 4, |_| Some(5_000.0)), 1);
    }

    #[test]
    fn the_slowest_tenth_does_not_count() {
        let times = AckTimes::default();
        (0..91).for_each(|_| times.observe(Duration::from_micros(1_030)));
        (0..9).for_each(|_| times.observe(Duration::from_secs(60)));
        assert_eq!((times.take_us(), times.take_us()), (Some(1_024.0), None));
    }
}
