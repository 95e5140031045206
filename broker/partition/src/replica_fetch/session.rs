//! The state of one follower's fetches at the leader.
//!
//! ```text
//!             on_fetch_position                 take_ready
//! (unknown) ───────────► ready, armed ────────────► armed ─── on_responded ──► idle
//!                            ▲                      │   ▲                       │
//!                            └────── on_marked ─────┘   └────── on_fetch_position ──────┘ (as ready)
//! ```
//!
//! An armed partition waits for records. A ready one must be checked for records.
//!
//! The leader responds once to each position that the follower sends. In a new leader epoch it
//! responds at once, even without records, to confirm that the logs match. The follower reports no
//! progress before that. Only partitions that may have records are checked: those with a new
//! position, and those that were marked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Offset, TopicIdPartition};
use varve_replication::FollowerPosition;

/// The leader's offsets that a follower gets in addition to records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderPositions {
    pub(crate) high_watermark: Offset,
    pub(crate) log_start: Offset,
    /// See [`varve_storage::Log::cleaned_end`].
    pub(crate) cleaned_end: Offset,
}

#[derive(Clone, Debug)]
struct Followed {
    partition: TopicIdPartition,
    position: FollowerPosition,
    /// The follower waits for a response.
    is_armed: bool,
    /// Whether `ready` contains the partition.
    is_ready: bool,
    leader_positions: Option<LeaderPositions>,
}

/// The interval at which a busy connection sends the leader's positions for partitions without new
/// records.
const POSITIONS_INTERVAL_MS: i64 = 500;

/// The partitions that one connection of a follower fetches. Bounded by the partitions of this
/// broker: a request for any other partition gets an error, and is not remembered.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchSession {
    /// Indexed by slot.
    followed: Vec<Option<Followed>>,
    free: Vec<u32>,
    slots: BTreeMap<TopicIdPartition, u32>,
    /// Armed slots that may have records. The one that has waited longest comes first.
    ready: VecDeque<u32>,
    /// The slots whose leader positions must be compared with those that the follower has. All
    /// other slots are marked when their leader positions change.
    outdated: BTreeSet<u32>,
    /// When the leader's positions were last sent for all waiting partitions.
    positions_sent_at: MonotonicMs,
}

impl FetchSession {
    /// The follower sends a position and waits for the records after it. Returns the slot of the
    /// partition, and whether the slot is new.
    pub(crate) fn on_fetch_position(
        &mut self,
        partition: TopicIdPartition,
        position: FollowerPosition,
    ) -> (u32, bool) {
        if let Some(&slot) = self.slots.get(&partition) {
            let followed = self.at(slot).expect("a slot with a name is taken");
            // A follower repeats a position if it could not use the response. One that has just emptied its
            // log needs another confirmation.
            if followed.position.leader_epoch != position.leader_epoch
                || position.last_fetched_epoch.0 < 0
                || followed.position == position
            {
                followed.leader_positions = None;
            }
            followed.position = position;
            followed.is_armed = true;
            self.outdated.insert(slot);
            self.make_ready(slot);
            return (slot, false);
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.followed.push(None);
            u32::try_from(self.followed.len() - 1).expect("bounded by the partitions")
        });
        self.followed[slot as usize] = Some(Followed {
            partition,
            position,
            is_armed: true,
            is_ready: false,
            leader_positions: None,
        });
        self.slots.insert(partition, slot);
        self.outdated.insert(slot);
        self.make_ready(slot);
        (slot, true)
    }

    /// The follower no longer follows the partition. Returns the slot that it had.
    pub(crate) fn on_forgotten(&mut self, partition: &TopicIdPartition) -> Option<u32> {
        let slot = self.slots.remove(partition)?;
        self.followed[slot as usize] = None;
        self.ready.retain(|other| *other != slot);
        self.outdated.remove(&slot);
        self.free.push(slot);
        Some(slot)
    }

    /// The partition has new records or a new log start, or its role has changed.
    pub(crate) fn on_marked(&mut self, slot: u32) {
        if self.at(slot).is_some_and(|followed| followed.is_armed) {
            self.outdated.insert(slot);
            self.make_ready(slot);
        }
    }

    /// Returns the next partition to check, and whether the follower has got the leader's positions
    /// in this epoch.
    pub(crate) fn take_ready(&mut self) -> Option<(u32, FollowerPosition, bool)> {
        let slot = self.ready.pop_front()?;
        let followed = self.at(slot).expect("what is ready is followed");
        followed.is_ready = false;
        Some((slot, followed.position, followed.leader_positions.is_some()))
    }

    /// The number of partitions to check.
    pub(crate) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// The response has no room for the partition, so it comes first in the next response. Call
    /// this in the reverse order of [`Self::take_ready`].
    pub(crate) fn put_back(&mut self, slot: u32) {
        if let Some(followed) = self.at(slot).filter(|followed| !followed.is_ready) {
            followed.is_ready = true;
            self.ready.push_front(slot);
        }
    }

    /// The response for the partition is ready. The follower will send its next position.
    pub(crate) fn on_responded(
        &mut self,
        slot: u32,
        leader_positions: Option<LeaderPositions>,
    ) -> TopicIdPartition {
        let followed = self.at(slot).expect("a partition in a response is followed");
        followed.is_armed = false;
        followed.leader_positions = leader_positions.or(followed.leader_positions);
        followed.partition
    }

    /// The partitions that wait for records, and for which the leader may have new positions. Pass
    /// the positions of each to [`Self::update_positions`].
    pub(crate) fn outdated(&self) -> Vec<u32> {
        let is_armed = |slot: &u32| {
            self.followed[*slot as usize].as_ref().is_some_and(|followed| followed.is_armed)
        };
        self.outdated.iter().copied().filter(is_armed).collect()
    }

    /// Returns the partition if the follower must get these positions. Read `epoch` and `log_end`
    /// after the positions.
    ///
    /// Positions confirm the follower's log. So it gets them only after a read has compared that log,
    /// and only in the same leader epoch.
    pub(crate) fn update_positions(
        &mut self,
        slot: u32,
        epoch: LeaderEpoch,
        leader_positions: LeaderPositions,
        log_end: Offset,
    ) -> Option<TopicIdPartition> {
        let followed = self.at(slot).filter(|followed| followed.position.leader_epoch == epoch)?;
        let sent = followed.leader_positions?;
        if leader_positions.high_watermark >= log_end {
            // Everything is committed. Whatever changes the positions now also marks the partition.
            self.outdated.remove(&slot);
        }
        (sent != leader_positions).then(|| self.on_positions_sent(slot, leader_positions))
    }

    /// A response is about to be sent. Returns whether it must include the leader's positions for
    /// all waiting partitions. It must if the fetch timed out without records, and otherwise at
    /// regular intervals. Without the interval, busy partitions would delay the positions of idle
    /// ones.
    pub(crate) fn is_positions_update_due(
        &mut self,
        waited_in_vain: bool,
        now: MonotonicMs,
    ) -> bool {
        let is_due = waited_in_vain || now - self.positions_sent_at >= POSITIONS_INTERVAL_MS;
        if is_due {
            self.positions_sent_at = now;
        }
        is_due
    }

    /// The follower gets new positions without records. The partition keeps waiting.
    pub(crate) fn on_positions_sent(
        &mut self,
        slot: u32,
        leader_positions: LeaderPositions,
    ) -> TopicIdPartition {
        let followed = self.at(slot).expect("positions are sent only for followed partitions");
        followed.leader_positions = Some(leader_positions);
        followed.partition
    }

    fn at(&mut self, slot: u32) -> Option<&mut Followed> {
        self.followed.get_mut(slot as usize)?.as_mut()
    }

    fn make_ready(&mut self, slot: u32) {
        if let Some(followed) = self.at(slot).filter(|followed| !followed.is_ready) {
            followed.is_ready = true;
            self.ready.push_back(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    const EPOCH: LeaderEpoch = LeaderEpoch(3);

    fn at(high_watermark: i64, log_start: i64) -> LeaderPositions {
        LeaderPositions {
            high_watermark: Offset(high_watermark),
            log_start: Offset(log_start),
            cleaned_end: Offset(0),
        }
    }

    fn tp(partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(partition) }
    }

    fn position(fetch_offset: i64) -> FollowerPosition {
        let leader_epoch = EPOCH;
        let last_fetched_epoch = LeaderEpoch(2);
        FollowerPosition { leader_epoch, fetch_offset: Offset(fetch_offset), last_fetched_epoch }
    }

    fn ready(session: &mut FetchSession) -> Vec<u32> {
        std::iter::from_fn(|| session.take_ready().map(|(slot, ..)| slot)).collect()
    }

    #[test]
    fn a_position_gets_one_response() {
        let mut session = FetchSession::default();
        assert_eq!(session.on_fetch_position(tp(0), position(5)), (0, true));
        assert_eq!(ready(&mut session), [0]);
        // There were no records. Now the log grows.
        session.on_marked(0);
        session.on_marked(0);
        assert_eq!(ready(&mut session), [0]);
        session.on_responded(0, None);
        session.on_marked(0);
        assert_eq!(ready(&mut session), [0; 0], "the follower has not reported its position");
        assert_eq!(session.on_fetch_position(tp(0), position(9)), (0, false));
        assert_eq!(ready(&mut session), [0]);
    }

    #[test]
    fn a_busy_connection_sends_positions_periodically() {
        let mut session = FetchSession::default();
        let due: Vec<i64> = (10_000..12_000)
            .filter(|now_ms| session.is_positions_update_due(false, MonotonicMs(*now_ms)))
            .collect();
        assert_eq!(due, [10_000, 10_500, 11_000, 11_500]);
        assert!(
            session.is_positions_update_due(true, MonotonicMs(12_001))
                && !session.is_positions_update_due(false, MonotonicMs(12_400))
        );
    }

    #[test]
    fn a_partition_that_did_not_fit_comes_first_next_time() {
        let mut session = FetchSession::default();
        for partition in 0..4 {
            session.on_fetch_position(tp(partition), position(0));
        }
        let taken = ready(&mut session);
        assert_eq!(taken, [0, 1, 2, 3]);
        session.on_responded(0, None);
        for slot in [3, 2, 1] {
            session.put_back(slot);
        }
        session.on_fetch_position(tp(0), position(1));
        assert_eq!(ready(&mut session), [1, 2, 3, 0]);
    }

    #[test]
    fn a_new_epoch_resets_the_sent_positions() {
        let mut session = FetchSession::default();
        session.on_fetch_position(tp(0), position(5));
        assert_eq!(session.take_ready(), Some((0, position(5), false)));
        session.on_positions_sent(0, at(4, 0));
        session.on_fetch_position(tp(0), position(6));
        assert_eq!(session.take_ready(), Some((0, position(6), true)));
        session.on_fetch_position(tp(0), position(6));
        assert_eq!(session.take_ready(), Some((0, position(6), false)), "a repeated position too");
        let positions = at(4, 0);
        session.on_positions_sent(0, positions);
        let newer = FollowerPosition { leader_epoch: LeaderEpoch(4), ..position(5) };
        session.on_fetch_position(tp(0), newer);
        assert_eq!(session.take_ready(), Some((0, newer, false)));
    }

    #[test]
    fn a_forgotten_slot_is_used_again() {
        let mut session = FetchSession::default();
        session.on_fetch_position(tp(0), position(0));
        session.on_fetch_position(tp(1), position(0));
        assert_eq!(session.on_forgotten(&tp(0)), Some(0));
        assert_eq!(session.on_forgotten(&tp(0)), None);
        session.on_marked(0);
        assert_eq!(session.on_fetch_position(tp(2), position(0)), (0, true));
        assert_eq!(ready(&mut session), [1, 0]);
    }

    #[test]
    fn positions_without_records_leave_the_partition_waiting() {
        let mut session = FetchSession::default();
        session.on_fetch_position(tp(0), position(0));
        ready(&mut session);
        assert_eq!(session.outdated(), [0]);
        let leader_positions = at(4, 0);
        session.on_positions_sent(0, leader_positions);
        assert_eq!(session.outdated(), [0]);
        session.on_marked(0);
        assert_eq!(ready(&mut session), [0]);
        session.on_responded(0, None);
        assert!(session.outdated().is_empty());
    }

    /// Regression: a diverged log that had no room in the first response was confirmed, and joined the ISR.
    #[test]
    fn only_a_compared_log_gets_positions() {
        let mut session = FetchSession::default();
        session.on_fetch_position(tp(0), position(5));
        assert_eq!(session.update_positions(0, EPOCH, at(5, 0), Offset(5)), None);
        session.on_positions_sent(0, at(4, 0));
        assert_eq!(session.update_positions(0, LeaderEpoch(4), at(5, 0), Offset(5)), None);
        assert_eq!(session.update_positions(0, EPOCH, at(5, 0), Offset(5)), Some(tp(0)));
    }

    /// Otherwise each update would visit all partitions, also the idle ones.
    #[test]
    fn positions_are_compared_until_everything_is_committed() {
        let mut session = FetchSession::default();
        session.on_fetch_position(tp(0), position(5));
        session.on_positions_sent(0, at(3, 0));
        assert_eq!(session.update_positions(0, EPOCH, at(4, 0), Offset(5)), Some(tp(0)));
        assert_eq!(session.update_positions(0, EPOCH, at(4, 0), Offset(5)), None);
        assert_eq!(session.outdated(), [0], "the high watermark will advance");
        assert_eq!(session.update_positions(0, EPOCH, at(5, 0), Offset(5)), Some(tp(0)));
        assert!(session.outdated().is_empty());
        session.on_marked(0);
        assert_eq!(session.outdated(), [0]);
        assert_eq!(session.update_positions(0, EPOCH, at(5, 3), Offset(5)), Some(tp(0)));
        assert!(session.outdated().is_empty());
        session.on_fetch_position(tp(0), position(5));
        assert_eq!(session.outdated(), [0], "the follower may be in a new epoch");
        session.on_forgotten(&tp(0));
        assert!(session.outdated().is_empty());
    }

    #[test]
    fn a_confirmation_lasts_until_the_follower_empties_its_log() {
        for (sent, last_epoch, is_confirmed) in
            [(Some(at(4, 0)), 0, true), (Some(at(4, 0)), -1, false), (None, 0, false)]
        {
            let mut session = FetchSession::default();
            session.on_fetch_position(tp(0), position(5));
            ready(&mut session);
            session.on_responded(0, sent);
            let next =
                FollowerPosition { last_fetched_epoch: LeaderEpoch(last_epoch), ..position(6) };
            session.on_fetch_position(tp(0), next);
            assert_eq!(session.take_ready(), Some((0, next, is_confirmed)));
        }
    }
}
