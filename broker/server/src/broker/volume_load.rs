//! Detects that a volume is at its limit. Its syncs are slow then, but its throughput is high.

use std::collections::VecDeque;

use varve_protocol::vocabulary::MonotonicMs;
use varve_storage::VolumeTraffic;

/// The time over which the rates are measured.
const WINDOW_MS: i64 = 1_000;
/// Syncs stay slow in the reports for a few seconds after the load has fallen, so the limit counts too.
const LASTING_MS: i64 = 3_000;
/// Operations that take this long on average wait in a queue.
const QUEUED_MS_MIN: u64 = 10;
/// The smallest usual volumes reach one of these rates.
const BYTES_PER_SECOND_MIN: u64 = 32 << 20;
const OPERATIONS_PER_SECOND_MIN: u64 = 1_000;
/// The volume may do this many times what the broker appends. Beyond that, another program uses it
/// up, and other brokers serve the clients better.
const AMPLIFICATION_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(crate) struct VolumeLoad {
    /// The oldest is the first. Invariant: all others are within [`WINDOW_MS`] of the last.
    samples: VecDeque<Sample>,
    at_limit_until: Option<MonotonicMs>,
}

/// The totals since the start.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: MonotonicMs,
    traffic: VolumeTraffic,
    appended_bytes: u64,
}

impl VolumeLoad {
    /// Takes the totals of the volume, and those of the records that the broker has appended.
    pub(crate) fn on_sample(
        &mut self,
        at: MonotonicMs,
        traffic: VolumeTraffic,
        appended_bytes: u64,
    ) {
        self.samples.push_back(Sample { at, traffic, appended_bytes });
        while self.samples.get(1).is_some_and(|second| at - second.at >= WINDOW_MS) {
            self.samples.pop_front();
        }
        let first = self.samples[0];
        let recent = traffic - first.traffic;
        let per_second =
            |amount: u64| amount * 1_000 / (at - first.at).max(WINDOW_MS).unsigned_abs();
        let is_busy = per_second(recent.bytes) >= BYTES_PER_SECOND_MIN
            || per_second(recent.operations) >= OPERATIONS_PER_SECOND_MIN;
        let has_queue = recent.duration_ms >= QUEUED_MS_MIN * recent.operations;
        let is_own = recent.bytes <= AMPLIFICATION_MAX * (appended_bytes - first.appended_bytes);
        if is_busy && has_queue && is_own {
            self.at_limit_until = Some(at.after(LASTING_MS));
        }
    }

    pub(crate) fn is_at_limit(&self, now: MonotonicMs) -> bool {
        self.at_limit_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the volume for two seconds. All amounts are for one second.
    fn run(
        operations: u64,
        megabytes: u64,
        operation_ms: u64,
        appended_megabytes: u64,
    ) -> VolumeLoad {
        let mut load = VolumeLoad::default();
        for ms in (0..=2_000).step_by(200) {
            let operations = operations * ms / 1_000;
            let bytes = megabytes * ms * 1_000;
            let traffic =
                VolumeTraffic { operations, bytes, duration_ms: operations * operation_ms };
            load.on_sample(MonotonicMs(ms.cast_signed()), traffic, appended_megabytes * ms * 1_000);
        }
        load
    }

    #[test]
    fn only_a_volume_with_a_queue_and_much_work_of_the_broker_is_at_its_limit() {
        let is_at_limit = |load: VolumeLoad| load.is_at_limit(MonotonicMs(2_000));
        assert!(is_at_limit(run(600, 131, 80, 110)));
        assert!(is_at_limit(run(3_000, 20, 80, 5)));
        assert!(!is_at_limit(run(20_000, 900, 1, 800)), "a fast disk");
        assert!(!is_at_limit(run(20, 4, 500, 4)), "a sick disk");
        assert!(!is_at_limit(run(600, 131, 80, 1)), "another program");
        assert!(!run(600, 131, 80, 110).is_at_limit(MonotonicMs(5_000)), "the load has ended");
    }
}
