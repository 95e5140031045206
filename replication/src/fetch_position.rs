//! How a leader responds to the position of a follower (KIP-279, KIP-595, KIP-1023).
//!
//! These functions change nothing. The threads that send records call them with the published role.

use std::ops::Range;

use varve_protocol::vocabulary::{LeaderEpoch, Offset};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::replica::{ReplicaRole, RoleView};

/// The position from which a follower fetches one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FollowerPosition {
    /// The leader epoch in which the replica follows.
    pub leader_epoch: LeaderEpoch,
    /// The follower's log end offset.
    pub fetch_offset: Offset,
    /// The epoch of the follower's last batch; −1 if it has none.
    pub last_fetched_epoch: LeaderEpoch,
}

/// The result of comparing a follower's position with the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionCheck {
    /// This broker does not lead the partition.
    NotLeader,
    /// The follower is in an older leader epoch.
    Fenced,
    /// The follower is in a newer leader epoch than this broker.
    UnknownEpoch,
    /// The follower's log diverges from this one.
    Diverging { epoch: LeaderEpoch, end_offset: Offset },
    /// The follower's position is outside this log, or in the bucket. It continues at this offset.
    OutOfRange(Offset),
    /// The follower has all records.
    Nothing,
    /// There are records after the position.
    Records,
}

impl FollowerPosition {
    /// Whether the follower has an empty log after uploaded records, whose producers it has never
    /// seen. The first response to its position has their state.
    #[must_use]
    pub fn needs_producers(self, role: &RoleView) -> bool {
        self.last_fetched_epoch.0 < 0
            && self.leader_epoch == role.leader_epoch
            && role.pointer.served().end.0 > 0
            && !sabotage::is_on(Sabotage::StartWithoutProducers)
    }
}

/// Compares a follower's position with the leader's log. `end_of` returns the largest epoch in the
/// leader's log that is not above the given one, and the end offset of that epoch.
pub fn check_position(
    role: &RoleView,
    log: Range<Offset>,
    position: FollowerPosition,
    end_of: impl FnOnce(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
) -> PositionCheck {
    if role.name != ReplicaRole::Leader {
        return PositionCheck::NotLeader;
    }
    let position = match sabotage::is_on(Sabotage::FetchWithoutEpochs) {
        true => FollowerPosition {
            leader_epoch: role.leader_epoch,
            last_fetched_epoch: LeaderEpoch(-1),
            ..position
        },
        false => position,
    };
    if position.leader_epoch < role.leader_epoch {
        return PositionCheck::Fenced;
    }
    if position.leader_epoch > role.leader_epoch {
        return PositionCheck::UnknownEpoch;
    }
    let is_below = position.fetch_offset < log.start;
    if position.last_fetched_epoch.0 >= 0 && !is_below {
        match end_of(position.last_fetched_epoch) {
            Some((epoch, end_offset))
                if epoch < position.last_fetched_epoch || end_offset < position.fetch_offset =>
            {
                return PositionCheck::Diverging { epoch, end_offset };
            }
            Some(_) => {}
            // This log has no epoch up to the follower's last one, so the logs have nothing in
            // common after the start of this log.
            None if position.fetch_offset > log.start => {
                let epoch = position.last_fetched_epoch;
                let end_offset = log.start;
                return PositionCheck::Diverging { epoch, end_offset };
            }
            None => {}
        }
    }
    if position.fetch_offset == log.end {
        return PositionCheck::Nothing;
    }
    // A follower skips all uploaded records, unless it can continue its log.
    let remote = role.pointer.served();
    let uploaded_end = remote.deletable_end(log.start);
    let must_restart = is_below || position.last_fetched_epoch.0 < 0;
    if must_restart && remote.has_records() && position.fetch_offset < uploaded_end {
        PositionCheck::OutOfRange(uploaded_end.max(log.start))
    } else if log.contains(&position.fetch_offset) {
        PositionCheck::Records
    } else {
        PositionCheck::OutOfRange(log.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(position: FollowerPosition, expected: PositionCheck) {
        let role = RoleView {
            name: ReplicaRole::Leader,
            leader_epoch: LeaderEpoch(3),
            ..RoleView::default()
        };
        // Epoch 1 has the offsets from 10 to 20, and epoch 3 those from 20 on.
        let end_of = |epoch: LeaderEpoch| match epoch.0 {
            ..1 => None,
            1..3 => Some((LeaderEpoch(1), Offset(20))),
            3.. => Some((LeaderEpoch(3), Offset(30))),
        };
        assert_eq!(check_position(&role, Offset(10)..Offset(30), position, end_of), expected);
    }

    #[test]
    fn positions_are_compared_by_epoch_first() {
        let at = |leader_epoch, fetch_offset, last_fetched_epoch| FollowerPosition {
            leader_epoch: LeaderEpoch(leader_epoch),
            fetch_offset: Offset(fetch_offset),
            last_fetched_epoch: LeaderEpoch(last_fetched_epoch),
        };
        check(at(2, 15, 1), PositionCheck::Fenced);
        check(at(4, 15, 1), PositionCheck::UnknownEpoch);
        check(at(3, 15, 1), PositionCheck::Records);
        check(at(3, 20, 1), PositionCheck::Records);
        let diverging = PositionCheck::Diverging { epoch: LeaderEpoch(1), end_offset: Offset(20) };
        check(at(3, 21, 1), diverging);
        check(at(3, 15, 2), diverging);
        check(at(3, 30, 3), PositionCheck::Nothing);
        check(
            at(3, 31, 3),
            PositionCheck::Diverging { epoch: LeaderEpoch(3), end_offset: Offset(30) },
        );
        check(at(3, 9, 1), PositionCheck::OutOfRange(Offset(10)));
        let nothing_shared =
            PositionCheck::Diverging { epoch: LeaderEpoch(0), end_offset: Offset(10) };
        check(at(3, 15, 0), nothing_shared);
        check(at(3, 10, 0), PositionCheck::Records);
        // An empty follower starts at the offset that the leader returns.
        check(at(3, 0, -1), PositionCheck::OutOfRange(Offset(10)));
        check(at(3, 10, -1), PositionCheck::Records);
        check(at(3, 31, -1), PositionCheck::OutOfRange(Offset(10)));
    }
}
