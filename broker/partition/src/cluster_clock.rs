//! Compares this broker's wall clock with those of the other brokers.
//!
//! A clock that is wrong for a moment could delete all records, so nothing expires on a broker whose
//! clock is not trusted. Each heartbeat contains the wall clock of its sender. The controller responds
//! with the *cluster time*, on which a majority of the brokers agrees.
//!
//! Times are stored as their difference from the monotonic clock. A jump of the wall clock is
//! therefore detected by the first check after it, without another heartbeat.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, Now, TimestampMs};
use varve_sabotage::{self as sabotage, Sabotage};

/// Two clocks agree if they differ by at most this.
const SKEW_MS_MAX: u64 = 30_000;
/// The controller ignores the clock of a broker that has sent no heartbeat for this long.
const SAMPLE_AGE_MS_MAX: i64 = 3_000;
/// A broker reports that there is no cluster time once the controller has sent none for this long.
/// After a start, the other brokers need a moment for their first heartbeats.
const REPORT_AFTER_MS: i64 = 10_000;

/// What a broker knows about the clocks of the cluster.
#[derive(Debug, Default)]
pub struct ClusterClock {
    /// Guards the reference; held for a copy.
    reference: Mutex<Reference>,
    /// Guards the last sample of each broker, on the controller; held for one pass.
    samples: Mutex<BTreeMap<BrokerId, Sample>>,
}

/// What the wall clock is compared with.
#[derive(Clone, Copy, Debug, Default)]
enum Reference {
    /// There are no other brokers.
    #[default]
    Alone,
    /// No cluster time has arrived. The first response without one came at `since`.
    Unknown { since: Option<MonotonicMs> },
    /// The last cluster time, minus the monotonic clock at its arrival.
    Known { offset_ms: i64 },
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The wall clock of the broker, minus `received_at`.
    offset_ms: i64,
    received_at: MonotonicMs,
}

impl ClusterClock {
    /// This broker is part of a cluster. Its clock is not trusted until the cluster time arrives.
    pub fn require_majority(&self) {
        *self.reference.lock() = Reference::Unknown { since: None };
    }

    /// Processes the wall clock in a heartbeat, on the controller. Returns the cluster time, if more
    /// than half of `broker_count` brokers agree on one.
    pub fn on_heartbeat(
        &self,
        broker: BrokerId,
        wall: Option<TimestampMs>,
        broker_count: usize,
        now: MonotonicMs,
    ) -> Option<TimestampMs> {
        let mut samples = self.samples.lock();
        if let Some(wall) = wall {
            let offset_ms = wall.0.saturating_sub(now.0);
            samples.insert(broker, Sample { offset_ms, received_at: now });
        }
        samples.retain(|_, sample| now - sample.received_at <= SAMPLE_AGE_MS_MAX);
        let mut offsets: Vec<i64> = samples.values().map(|sample| sample.offset_ms).collect();
        drop(samples);
        offsets.sort_unstable();
        // A majority that agrees contains the median.
        let median = *offsets.get(offsets.len().saturating_sub(1) / 2)?;
        let agreeing = offsets.iter().filter(|offset| offset.abs_diff(median) <= SKEW_MS_MAX);
        let has_majority = agreeing.count() > broker_count.max(offsets.len()) / 2;
        has_majority.then_some(TimestampMs(median.saturating_add(now.0)))
    }

    /// Processes the controller's response to a heartbeat. If it has no cluster time, the last one
    /// stays valid.
    pub fn on_response(&self, cluster_time: Option<TimestampMs>, now: MonotonicMs) {
        let mut reference = self.reference.lock();
        match (cluster_time, &mut *reference) {
            (Some(time), reference) => {
                *reference = Reference::Known { offset_ms: time.0.saturating_sub(now.0) };
            }
            (None, Reference::Unknown { since }) => *since = since.or(Some(now)),
            (None, _) => {}
        }
    }

    /// How far the wall clock is ahead of the cluster time. `None` if that is unknown.
    pub fn skew_ms(&self, now: Now) -> Option<i64> {
        match *self.reference.lock() {
            Reference::Alone => Some(0),
            Reference::Unknown { .. } => None,
            Reference::Known { offset_ms } => {
                Some(now.wall.0.saturating_sub(now.monotonic.0).saturating_sub(offset_ms))
            }
        }
    }

    /// Replaces a wall clock that is known to be wrong by the cluster time. Timestamps are made with the result,
    /// because they decide when data expires.
    pub fn correct(&self, now: Now) -> Now {
        let is_sabotaged = sabotage::is_on(Sabotage::StampWithOwnClock);
        let skew_ms = self
            .skew_ms(now)
            .filter(|skew_ms| skew_ms.unsigned_abs() > SKEW_MS_MAX && !is_sabotaged);
        Now { wall: TimestampMs(now.wall.0.saturating_sub(skew_ms.unwrap_or(0))), ..now }
    }

    /// Whether data may expire by this reading of the wall clock.
    pub fn is_trusted(&self, now: Now) -> bool {
        self.skew_ms(now).is_some_and(|skew_ms| skew_ms.unsigned_abs() <= SKEW_MS_MAX)
    }

    /// Whether an operator must check the clocks. Unlike the opposite of [`Self::is_trusted`], this
    /// is false while the broker starts.
    pub fn is_wrong(&self, now: Now) -> bool {
        let reference = *self.reference.lock();
        match reference {
            Reference::Unknown { since } => {
                since.is_some_and(|since| now.monotonic - since >= REPORT_AFTER_MS)
            }
            Reference::Alone | Reference::Known { .. } => !self.is_trusted(now),
        }
    }
}

/// Converts a time in a heartbeat or its response. A negative one means that there is none.
pub fn time_in_message(time_ms: i64) -> Option<TimestampMs> {
    (time_ms >= 0).then_some(TimestampMs(time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: i64 = 1_780_000_000_000;
    const AHEAD: i64 = RIGHT + 3_600_000;

    /// Brokers send these times to a new controller.
    #[track_caller]
    fn check(walls: &[i64], broker_count: usize, expected: Option<i64>) {
        let clock = ClusterClock::default();
        let mut time = None;
        for (id, wall) in (1..).zip(walls) {
            time = clock.on_heartbeat(
                BrokerId(id),
                Some(TimestampMs(*wall)),
                broker_count,
                MonotonicMs(7),
            );
        }
        assert_eq!(time, expected.map(TimestampMs));
    }

    #[test]
    fn the_cluster_time_needs_a_majority() {
        check(&[AHEAD], 1, Some(AHEAD));
        check(&[AHEAD], 3, None);
        check(&[AHEAD, RIGHT], 3, None);
        check(&[AHEAD, RIGHT], 2, None);
        check(&[RIGHT + 5, RIGHT], 3, Some(RIGHT));
        check(&[AHEAD, RIGHT, RIGHT + 5], 3, Some(RIGHT + 5));
        check(&[0, RIGHT, AHEAD], 3, None);
        check(&[AHEAD, AHEAD, RIGHT, RIGHT], 3, None);
    }

    #[test]
    fn a_silent_broker_does_not_count() {
        let clock = ClusterClock::default();
        let beat = |id, now_ms| {
            clock.on_heartbeat(
                BrokerId(id),
                Some(TimestampMs(RIGHT + now_ms)),
                3,
                MonotonicMs(now_ms),
            )
        };
        assert_eq!(beat(1, 0), None);
        assert_eq!(beat(2, 1_000), Some(TimestampMs(RIGHT + 1_000)));
        assert_eq!(beat(2, SAMPLE_AGE_MS_MAX + 1), None);
    }

    #[test]
    fn a_jump_is_detected_without_another_heartbeat() {
        let clock = ClusterClock::default();
        let state = |wall, now_ms| {
            let now = Now { monotonic: MonotonicMs(now_ms), wall: TimestampMs(wall + now_ms) };
            (clock.is_trusted(now), clock.is_wrong(now))
        };
        assert_eq!(state(AHEAD, 0), (true, false), "a single broker");
        clock.require_majority();
        clock.on_response(None, MonotonicMs(0));
        assert_eq!(state(RIGHT, 1), (false, false));
        assert_eq!(state(RIGHT, REPORT_AFTER_MS), (false, true));
        clock.on_response(Some(TimestampMs(RIGHT + 20_000)), MonotonicMs(20_000));
        assert_eq!(state(AHEAD, 20_001), (false, true));
        clock.on_response(None, MonotonicMs(20_200));
        assert_eq!(state(RIGHT, 90_000), (true, false));
    }
}
