//! The progress of one follower, as its leader knows it from fetches.

use varve_protocol::vocabulary::{BrokerEpoch, MonotonicMs, Offset};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// What the follower has on stable storage. Unknown (none) until its first fetch in this epoch.
    durable_end: Option<Offset>,
    /// Where the follower's log ends.
    log_end: Offset,
    /// The leader's log end when the follower fetched last.
    leader_end_at_fetch: Offset,
    /// The time of its last fetch. `None` before the first one.
    fetched_at: Option<MonotonicMs>,
    /// The last time at which the follower had the whole log. `None` if it never had it.
    caught_up_at: Option<MonotonicMs>,
    /// The last time at which its log grew, or lacked nothing.
    advanced_at: MonotonicMs,
    /// The broker epoch that the follower reported. `None` before its first fetch.
    broker_epoch: Option<BrokerEpoch>,
    /// The log start that it reported; −1 before that.
    log_start: Offset,
    /// The offset up to which it has compacted its log; 0 before it has reported that.
    pub(crate) compacted_end: Offset,
}

impl Progress {
    /// A follower whose positions are unknown. `is_in_sync` says whether it was in the ISR when
    /// this leader's epoch began.
    #[must_use]
    pub fn unknown(now: MonotonicMs, is_in_sync: bool) -> Self {
        Self {
            durable_end: None,
            log_end: Offset(-1),
            leader_end_at_fetch: Offset(-1),
            fetched_at: None,
            // A member of the ISR has the whole lag allowance to fetch for the first time.
            caught_up_at: is_in_sync.then_some(now),
            advanced_at: now,
            broker_epoch: None,
            log_start: Offset(-1),
            compacted_end: Offset(0),
        }
    }

    /// What it has on stable storage, once it has reported that.
    #[must_use]
    pub fn durable_end(&self) -> Option<Offset> {
        self.durable_end
    }

    /// Where its log ends; −1 before its first fetch.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    /// The broker epoch that it reported. `None` before its first fetch.
    #[must_use]
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.broker_epoch
    }

    /// The start of its log; −1 before it has reported that.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// The follower's process has been restarted.
    pub fn on_broker_epoch(&mut self, broker_epoch: BrokerEpoch) {
        if self.broker_epoch.replace(broker_epoch) != Some(broker_epoch) {
            self.log_start = Offset(-1);
        }
    }

    /// The follower reported its log start. Within one process it never goes back, so a lower one
    /// is from a delayed request.
    pub fn on_log_start(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
    }

    /// The follower has fetched and reported its positions.
    pub fn on_fetch(
        &mut self,
        durable_end: Offset,
        log_end: Offset,
        leader_end: Offset,
        now: MonotonicMs,
    ) {
        if log_end >= leader_end {
            self.caught_up_at = self.caught_up_at.max(Some(now));
        } else if log_end >= self.leader_end_at_fetch {
            // It has everything that the log had at its previous fetch, so it was caught up at that
            // time.
            self.caught_up_at = self.caught_up_at.max(self.fetched_at);
        }
        if log_end > self.log_end {
            self.advanced_at = now;
        }
        self.durable_end = Some(durable_end);
        self.log_end = log_end;
        self.leader_end_at_fetch = leader_end;
        self.fetched_at = Some(now);
    }

    /// The leader appends to a log that ends at `leader_end`. A follower does not fetch an idle
    /// partition, so its lag counts from this append, not from its last fetch.
    pub fn on_append(&mut self, leader_end: Offset, now: MonotonicMs) {
        if self.log_end >= leader_end {
            self.advanced_at = now;
            self.caught_up_at = self.caught_up_at.max(Some(now));
        }
    }

    /// How long it has lacked records without receiving any.
    #[must_use]
    pub fn stalled_ms(&self, leader_end: Offset, now: MonotonicMs) -> i64 {
        if self.log_end < leader_end { now - self.advanced_at } else { 0 }
    }

    /// Whether it has the whole log, or had it within the last `lag_ms_max`.
    #[must_use]
    pub fn is_caught_up(&self, leader_end: Offset, now: MonotonicMs, lag_ms_max: i64) -> bool {
        self.log_end >= leader_end || self.caught_up_at.is_some_and(|at| now - at <= lag_ms_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_follower_of_a_moving_leader_counts_as_caught_up() {
        let mut progress = Progress::unknown(MonotonicMs(0), false);
        assert!(!progress.is_caught_up(Offset(10), MonotonicMs(0), 100));
        // Each fetch has what the leader had at the fetch before, never what it has now.
        for (now, log_end) in [(100, 10), (200, 20), (300, 30)] {
            progress.on_fetch(
                Offset(log_end),
                Offset(log_end),
                Offset(log_end + 10),
                MonotonicMs(now),
            );
        }
        assert!(progress.is_caught_up(Offset(50), MonotonicMs(300), 100));
        assert!(!progress.is_caught_up(Offset(50), MonotonicMs(301), 100));
    }

    #[test]
    fn an_idle_partition_needs_no_fetches_to_stay_caught_up() {
        let mut progress = Progress::unknown(MonotonicMs(0), true);
        progress.on_fetch(Offset(5), Offset(5), Offset(5), MonotonicMs(10));
        assert!(progress.is_caught_up(Offset(5), MonotonicMs(1_000_000), 100));
        progress.on_append(Offset(5), MonotonicMs(1_000_000));
        for (now, is_caught_up) in [(1_000_100, true), (1_000_101, false)] {
            progress.on_append(Offset(6), MonotonicMs(now));
            assert_eq!(progress.is_caught_up(Offset(6), MonotonicMs(now), 100), is_caught_up);
        }
    }
}
