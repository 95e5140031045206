//! The times of the last flushes, which decide on which thread the next one runs.
//!
//! While the load is low and the disk is fast, the shard thread runs the flushes itself, because
//! waking the sync thread and its response take longer than waiting. A flush on the shard thread
//! delays everything else in the shard, also role changes. So the sync thread runs flushes on a
//! slow disk.

use std::time::{Duration, Instant};

/// The disk is slow if a flush takes longer than this.
const FAST_FLUSH_MAX: Duration = Duration::from_millis(2);
/// The number of fast flushes after which the disk counts as fast.
const FAST_FLUSHES_MIN: u32 = 8;
/// The load is low if the pause since the last flush is longer than its duration divided by this.
const PAUSE_DIVISOR: u32 = 2;

/// When a flush ran.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushTime {
    pub(super) began: Instant,
    pub(super) duration: Duration,
}

/// The times of the last flushes of a shard.
#[derive(Debug, Default)]
pub(super) struct FlushHistory {
    last: Option<FlushTime>,
    /// The number of fast flushes since the last slow one.
    fast_count: u32,
}

impl FlushHistory {
    /// Adds a flush that has synced records.
    pub(super) fn add(&mut self, time: FlushTime) {
        let is_fast = time.duration <= FAST_FLUSH_MAX;
        self.fast_count = if is_fast { self.fast_count.saturating_add(1) } else { 0 };
        self.last = Some(time);
    }

    /// Whether the next flush may block the shard thread.
    pub(super) fn allows_blocking(&self, now: Instant) -> bool {
        self.fast_count >= FAST_FLUSHES_MIN
            && self.last.is_some_and(|last| {
                let pause_min = last.duration / PAUSE_DIVISOR;
                now.saturating_duration_since(last.began) > last.duration + pause_min
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_runtime::clock;

    /// Adds flushes that begin every `interval_us`. Returns whether the one after them may block.
    fn add(
        history: &mut FlushHistory,
        began: &mut Instant,
        count: u32,
        interval_us: u64,
        duration_us: u64,
    ) -> bool {
        for _ in 0..count {
            let duration = Duration::from_micros(duration_us);
            history.add(FlushTime { began: *began, duration });
            *began += Duration::from_micros(interval_us);
        }
        history.allows_blocking(*began)
    }

    #[test]
    fn the_shard_thread_flushes_while_the_load_is_low_and_the_disk_is_fast() {
        let mut history = FlushHistory::default();
        let mut now = clock::now();
        assert!(!history.allows_blocking(now), "the speed of the disk is unknown");
        assert!(!add(&mut history, &mut now, 7, 1_000, 150));
        assert!(add(&mut history, &mut now, 1, 1_000, 150));
        assert!(!add(&mut history, &mut now, 1, 200, 150), "the load is high");
        assert!(add(&mut history, &mut now, 1, 1_000, 150));
    }

    #[test]
    fn after_a_slow_flush_the_disk_must_be_fast_again_several_times() {
        let mut history = FlushHistory::default();
        let mut now = clock::now();
        assert!(add(&mut history, &mut now, 8, 1_000, 150));
        assert!(!add(&mut history, &mut now, 1, 60_000_000, 2_001));
        assert!(!add(&mut history, &mut now, 7, 1_000, 150));
        assert!(add(&mut history, &mut now, 1, 1_000, 150));
    }
}
