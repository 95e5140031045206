//! What a broker has recently measured about its disk and its links. Heartbeats carry a summary to
//! the controller, which compares the brokers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use varve_protocol::messages::broker_heartbeat::HealthReport;
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::Throttling;
use varve_runtime::vitals::FinishedSyncs;

use super::volume_load::VolumeLoad;

/// The interval between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The number of samples that are kept of the disk, and of each link.
const SAMPLES_MAX: usize = 15;
/// A link is slow if this many of its pings were late. A pause of a broker that is too short to get
/// it fenced causes fewer.
const LATE_PINGS_MIN: u32 = 6;
/// If all pings to the other brokers were late, a slow link would need this many more late pings. So
/// in a network that delays a sixth of all pings, only a link that delays every ping is slow.
const NOISE_PINGS: u32 = 60;
/// A short burst of work, such as a start, is throttled in fewer periods.
const THROTTLED_PERIODS_MIN: u64 = 5;

#[derive(Debug, Default)]
pub(crate) struct HealthSamples {
    /// The totals at the last sample.
    finished: FinishedSyncs,
    appended_bytes: u64,
    /// For each interval in which the disk was syncing: how long a sync took, and the appended bytes.
    disk: VecDeque<(Duration, u64)>,
    pub(crate) volume: VolumeLoad,
    /// The totals at each sample.
    throttling: VecDeque<Throttling>,
    pings: BTreeMap<BrokerId, Pings>,
    /// The shortest round trip to each broker since the start.
    distances: BTreeMap<BrokerId, Duration>,
}

/// The last 64 pings to one broker.
#[derive(Debug, Default)]
struct Pings {
    /// One bit for each late ping. The lowest is the latest.
    late: u64,
    count: u32,
}

impl Pings {
    /// How many of the last [`SAMPLES_MAX`] were late.
    fn recently_late(&self) -> u32 {
        (self.late & ((1 << SAMPLES_MAX) - 1)).count_ones()
    }
}

impl HealthSamples {
    /// Takes the totals since the start, and the age of the oldest running sync.
    pub(crate) fn on_disk(&mut self, finished: FinishedSyncs, unfinished: Duration, bytes: u64) {
        let before = std::mem::replace(&mut self.finished, finished);
        let bytes = bytes - std::mem::replace(&mut self.appended_bytes, bytes);
        let count = u32::try_from(finished.count - before.count).unwrap_or(u32::MAX);
        let mean = (finished.duration - before.duration).checked_div(count);
        // A slow disk delays no client before its first record, and a start syncs large files.
        if self.appended_bytes > 0 && (mean.is_some() || !unfinished.is_zero()) {
            push(&mut self.disk, (mean.unwrap_or_default().max(unfinished), bytes));
        }
    }

    pub(crate) fn on_throttling(&mut self, totals: Throttling) {
        push(&mut self.throttling, totals);
    }

    pub(crate) fn on_ping(&mut self, peer: BrokerId, is_late: bool) {
        let pings = self.pings.entry(peer).or_default();
        pings.late = pings.late << 1 | u64::from(is_late);
        pings.count = (pings.count + 1).min(u64::BITS);
    }

    pub(crate) fn on_round_trip(&mut self, peer: BrokerId, time: Duration) {
        let distance = self.distances.entry(peer).or_insert(time);
        *distance = time.min(*distance);
    }

    /// A link is not slow because it is long.
    pub(crate) fn distance(&self, peer: BrokerId) -> Duration {
        self.distances.get(&peer).copied().unwrap_or_default()
    }

    /// Whether a recent ping to this broker was late.
    pub(crate) fn suspects(&self, peer: BrokerId) -> bool {
        self.pings.get(&peer).is_some_and(|pings| pings.recently_late() > 0)
    }

    /// Whether the last pings to this broker were all late.
    pub(crate) fn is_silent(&self, peer: BrokerId) -> bool {
        self.pings.get(&peer).is_some_and(|pings| pings.late.trailing_ones() >= LATE_PINGS_MIN)
    }

    /// Forgets the pings to other brokers than these.
    pub(crate) fn retain_peers(&mut self, peers: &[BrokerId]) {
        self.pings.retain(|peer, _| peers.contains(peer));
    }

    /// The parts of a report that need several samples.
    pub(crate) fn summary(&self) -> HealthReport {
        // Missing samples count as fast, so that one slow sync after the start means nothing.
        let mut times: Vec<_> = self.disk.iter().map(|(time, _)| *time).collect();
        times.resize(SAMPLES_MAX, Duration::ZERO);
        times.sort_unstable();
        let bytes: u64 = self.disk.iter().map(|(_, bytes)| bytes).sum();
        let rate = u128::from(bytes) * 1_000 / (SAMPLE_INTERVAL.as_millis() * SAMPLES_MAX as u128);
        HealthReport {
            sync_ms: i64::try_from(times[SAMPLES_MAX / 2].as_millis()).unwrap_or(i64::MAX),
            appended_bytes_per_second: i64::try_from(rate).unwrap_or(i64::MAX),
            slow_peers: self.slow_peers(),
            is_throttled: self.is_throttled(),
            ..HealthReport::default()
        }
    }

    /// Whether the kernel has stopped this broker in most of its recent periods.
    fn is_throttled(&self) -> bool {
        self.throttling.front().zip(self.throttling.back()).is_some_and(|(first, last)| {
            let throttled = last.throttled_periods.saturating_sub(first.throttled_periods);
            throttled >= THROTTLED_PERIODS_MIN.max(last.periods.saturating_sub(first.periods) / 2)
        })
    }

    /// The brokers whose pings are late much more often than those to the others.
    fn slow_peers(&self) -> Vec<BrokerId> {
        let count: u32 = self.pings.values().map(|pings| pings.count).sum();
        let late: u32 = self.pings.values().map(|pings| pings.late.count_ones()).sum();
        let is_slow = |own: &Pings| {
            let noise =
                (NOISE_PINGS * (late - own.late.count_ones())).checked_div(count - own.count);
            own.recently_late() >= (LATE_PINGS_MIN + noise.unwrap_or(0)).min(SAMPLES_MAX as u32)
        };
        self.pings.iter().filter(|(_, pings)| is_slow(pings)).map(|(peer, _)| *peer).collect()
    }
}

fn push<T>(samples: &mut VecDeque<T>, sample: T) {
    if samples.len() == SAMPLES_MAX {
        samples.pop_front();
    }
    samples.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_throttled_while_most_periods_are() {
        let mut samples = HealthSamples::default();
        let mut totals = Throttling { periods: 900, throttled_periods: 800 };
        let mut after = |count: usize, throttled_of_ten: u64| {
            for _ in 0..count {
                totals.periods += 10;
                totals.throttled_periods += throttled_of_ten;
                samples.on_throttling(totals);
            }
            samples.summary().is_throttled
        };
        assert!(!after(1, 10));
        assert!(!after(SAMPLES_MAX, 4));
        assert!(after(SAMPLES_MAX, 6));
        assert!(!after(SAMPLES_MAX, 0));
    }

    /// Each interval has ten syncs of this duration, and 1 MB of records.
    fn sync(samples: &mut HealthSamples, intervals: usize, sync_ms: u64) -> i64 {
        for _ in 0..intervals {
            let FinishedSyncs { count, duration } = samples.finished;
            let duration = duration + Duration::from_millis(10 * sync_ms);
            let finished = FinishedSyncs { count: count + 10, duration };
            samples.on_disk(finished, Duration::ZERO, samples.appended_bytes + 1_000_000);
        }
        samples.summary().sync_ms
    }

    #[test]
    fn no_disk_is_slow_before_its_first_record() {
        let mut samples = HealthSamples::default();
        let mut sync_for_a_second = |bytes| {
            (0..20).for_each(|_| samples.on_disk(<_>::default(), Duration::from_secs(1), bytes));
            samples.summary().sync_ms
        };
        assert_eq!([0, 1].map(&mut sync_for_a_second), [0, 1_000]);
    }

    #[test]
    fn syncs_are_slow_when_most_recent_ones_are() {
        let mut samples = HealthSamples::default();
        assert_eq!(sync(&mut samples, 1, 900), 0);
        assert_eq!(sync(&mut samples, 20, 2), 2);
        assert_eq!(samples.summary().appended_bytes_per_second, 5_000_000);
        assert_eq!(sync(&mut samples, 7, 500), 2);
        assert_eq!(sync(&mut samples, 1, 500), 500);
        // Intervals without a sync show nothing.
        (0..20).for_each(|_| {
            samples.on_disk(samples.finished, Duration::ZERO, samples.appended_bytes)
        });
        assert_eq!(sync(&mut samples, 7, 2), 500);
        assert_eq!(sync(&mut samples, 1, 2), 2);
    }

    #[test]
    fn a_link_is_slow_when_many_recent_pings_are_late() {
        let mut samples = HealthSamples::default();
        let peer = BrokerId(2);
        for index in 0..11 {
            assert_eq!(samples.summary().slow_peers, []);
            samples.on_ping(peer, index % 2 == 0);
        }
        assert_eq!(samples.summary().slow_peers, [peer]);
        (0..SAMPLES_MAX).for_each(|_| samples.on_ping(peer, false));
        assert!(!samples.suspects(peer));
    }

    /// Regression: in a network with many delays, healthy brokers were ejected in turn.
    #[test]
    fn a_link_is_not_slow_if_the_others_are_often_late_too() {
        let mut samples = HealthSamples::default();
        let peer = BrokerId(2);
        let other = BrokerId(3);
        for index in 0..60 {
            samples.on_ping(other, index % 6 == 0);
            samples.on_ping(peer, index % 2 == 1);
        }
        assert_eq!(samples.summary().slow_peers, []);
        (0..SAMPLES_MAX).for_each(|_| samples.on_ping(peer, true));
        assert_eq!(samples.summary().slow_peers, [peer]);
    }
}
