//! Which partitions can send next, and when. The accumulator updates it whenever a partition's oldest batch changes.
//!
//! A partition with waiting batches has one entry: in the lane to its leader by the time at which its oldest batch is
//! due, or among the retries, or among those that wait for a leader or for the transaction. While a partition waits for
//! the response to a batch in flight, it has none. So a drain costs as much as it sends, whatever the number of
//! partitions.

use crate::clock::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// A partition: its topic's index in the accumulator's table, and its number.
pub(super) type QueueKey = (u32, i32);

/// A lane to a broker. Requests in one lane get their responses in order, and do not block other lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct BrokerLane {
    pub(super) broker: i32,
    pub(super) lane: u32,
}

impl BrokerLane {
    /// The lane of a partition, always the same for one leader, so that its batches stay in order.
    pub(super) fn of(leader: i32, key: QueueKey, lanes: u32) -> Self {
        // Neighbouring partitions go to different lanes, and so do the first partitions of many topics.
        let lane = key.0.wrapping_add(key.1.cast_unsigned()) % lanes;
        BrokerLane { broker: leader, lane }
    }
}

/// What the oldest waiting batch of a partition waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    /// The next request in this lane from this time on. An earlier request includes it if it has room.
    Due(BrokerLane, Instant),
    /// The end of the backoff after a failure.
    Retry(Instant),
    /// The partition has no known leader.
    Leaderless,
    /// The partition has to be added to the transaction.
    NotInTransaction,
}

/// The entries of all partitions, in the order in which they are due.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    lanes: BTreeMap<BrokerLane, LaneEntries>,
    retries: BTreeSet<(Instant, QueueKey)>,
    leaderless: BTreeSet<QueueKey>,
    not_in_transaction: BTreeSet<QueueKey>,
}

#[derive(Debug, Default)]
struct LaneEntries {
    by_time: BTreeSet<(Instant, QueueKey)>,
    /// Something was due at the last drain, but no request could be sent. The response or the connection that changes
    /// this also causes the next drain.
    is_blocked: bool,
}

impl Schedule {
    /// Replaces the entry of a partition.
    pub(super) fn set(&mut self, key: QueueKey, entry: &mut Option<Entry>, next: Option<Entry>) {
        if *entry == next {
            return;
        }
        match *entry {
            Some(Entry::Due(lane, at)) => {
                if let Some(entries) = self.lanes.get_mut(&lane) {
                    entries.by_time.remove(&(at, key));
                }
            }
            Some(Entry::Retry(at)) => {
                self.retries.remove(&(at, key));
            }
            Some(Entry::Leaderless) => {
                self.leaderless.remove(&key);
            }
            Some(Entry::NotInTransaction) => {
                self.not_in_transaction.remove(&key);
            }
            None => {}
        }
        match next {
            Some(Entry::Due(lane, at)) => {
                self.lanes.entry(lane).or_default().by_time.insert((at, key));
            }
            Some(Entry::Retry(at)) => {
                self.retries.insert((at, key));
            }
            Some(Entry::Leaderless) => {
                self.leaderless.insert(key);
            }
            Some(Entry::NotInTransaction) => {
                self.not_in_transaction.insert(key);
            }
            None => {}
        }
        *entry = next;
    }

    /// The lanes in which something is due at `now`; with `must_flush`, all lanes with entries.
    pub(super) fn due_lanes(&mut self, must_flush: bool, now: Instant) -> Vec<BrokerLane> {
        let mut due = Vec::new();
        for (lane, entries) in &mut self.lanes {
            entries.is_blocked = false;
            if entries.by_time.first().is_some_and(|(at, _)| must_flush || *at <= now) {
                due.push(*lane);
            }
        }
        due
    }

    /// The entry of a lane that is due first.
    pub(super) fn first_in(&self, lane: BrokerLane) -> Option<(Instant, QueueKey)> {
        self.lanes.get(&lane)?.by_time.first().copied()
    }

    /// No request can be sent in this lane at present.
    pub(super) fn block(&mut self, lane: BrokerLane) {
        self.lanes.entry(lane).or_default().is_blocked = true;
    }

    pub(super) fn is_blocked(&self, lane: BrokerLane) -> bool {
        self.lanes.get(&lane).is_some_and(|entries| entries.is_blocked)
    }

    /// A partition whose backoff has ended.
    pub(super) fn first_retry(&self, now: Instant) -> Option<QueueKey> {
        self.retries.first().filter(|(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// The topics with batches for partitions without a leader.
    pub(super) fn leaderless_topics(&self) -> Vec<u32> {
        let mut topics = Vec::new();
        let mut next = self.leaderless.first();
        while let Some((topic, _)) = next {
            topics.push(*topic);
            next = self.leaderless.range((topic + 1, i32::MIN)..).next();
        }
        topics
    }

    /// The partitions that have to be added to the transaction.
    pub(super) fn not_in_transaction(&self) -> Vec<QueueKey> {
        self.not_in_transaction.iter().copied().collect()
    }

    /// The next time after `now` at which something becomes due.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        let lanes = self.lanes.values().filter(|entries| !entries.is_blocked);
        let firsts = lanes.filter_map(|entries| entries.by_time.first());
        firsts.chain(self.retries.first()).map(|(at, _)| *at).filter(|at| *at > now).min()
    }

    /// Whether no batch waits for anything but responses.
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.values().all(|entries| entries.by_time.is_empty())
            && self.retries.is_empty()
            && self.leaderless.is_empty()
            && self.not_in_transaction.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use std::time::Duration;

    const LANE: BrokerLane = BrokerLane { broker: 1, lane: 0 };
    const OTHER: BrokerLane = BrokerLane { broker: 2, lane: 0 };

    #[test]
    fn lanes_are_due_with_their_first_entry() {
        let start = clock::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut schedule = Schedule::default();
        let mut entries = [None; 3];
        schedule.set((0, 0), &mut entries[0], Some(Entry::Due(LANE, after(7))));
        schedule.set((0, 1), &mut entries[1], Some(Entry::Due(LANE, after(5))));
        schedule.set((0, 2), &mut entries[2], Some(Entry::Due(OTHER, after(9))));
        assert!(schedule.due_lanes(false, start).is_empty());
        assert_eq!(schedule.next_at(start), Some(after(5)));
        assert_eq!(schedule.due_lanes(false, after(5)), [LANE]);
        assert_eq!(schedule.due_lanes(true, start), [LANE, OTHER]);
        assert_eq!(schedule.first_in(LANE), Some((after(5), (0, 1))));
        schedule.set((0, 1), &mut entries[1], None);
        assert_eq!(schedule.first_in(LANE), Some((after(7), (0, 0))));
        schedule.block(LANE);
        assert_eq!(schedule.next_at(start), Some(after(9)), "a response ends the wait of a lane");
        schedule.set((0, 0), &mut entries[0], None);
        schedule.set((0, 2), &mut entries[2], None);
        assert!(schedule.is_empty());
    }

    #[test]
    fn retries_and_missing_leaders_are_found_in_order() {
        let start = clock::now();
        let later = start + Duration::from_millis(10);
        let mut schedule = Schedule::default();
        let mut entries = [None; 4];
        schedule.set((0, 0), &mut entries[0], Some(Entry::Retry(later)));
        assert_eq!((schedule.first_retry(start), schedule.next_at(start)), (None, Some(later)));
        assert_eq!(schedule.first_retry(later), Some((0, 0)));
        schedule.set((0, 0), &mut entries[0], Some(Entry::Leaderless));
        schedule.set((0, 1), &mut entries[1], Some(Entry::Leaderless));
        schedule.set((3, 0), &mut entries[2], Some(Entry::Leaderless));
        schedule.set((2, 7), &mut entries[3], Some(Entry::Leaderless));
        assert_eq!(schedule.leaderless_topics(), [0, 2, 3]);
        assert_eq!(schedule.first_retry(later), None);
    }
}
