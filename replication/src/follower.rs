//! The positions of a follower in one leader epoch, and the comparison of its log with the leader's.
//!
//! A follower keeps its log until the leader's log proves different. Each fetch contains the epoch
//! of the follower's last record. If that epoch ends elsewhere in the leader's log, the response
//! contains its end (KIP-101, 279, 320, 595). Until the leader has confirmed the log in this way,
//! the follower does not report its positions, since they would mean nothing to the leader.

use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};

use crate::positions::Positions;

/// A leader's response to a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderResponse {
    /// The records that follow, if there are any.
    Records(LeaderOffsets),
    /// The follower's last epoch ends elsewhere in the leader's log.
    Diverging {
        /// The largest epoch of the leader that is at most the follower's last one.
        epoch: LeaderEpoch,
        end_offset: Offset,
    },
    /// The follower's end is not within the leader's log.
    OutOfRange {
        /// The leader's log start, or the end of the uploaded records.
        log_start: Offset,
    },
}

/// The offsets that a leader sends with its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderOffsets {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The end of the leader's log at the start of its epoch.
    pub epoch_start: Offset,
    /// The offset up to which all replicas have compacted their logs.
    pub cleaned_end: Offset,
}

/// What a response means for the follower's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FollowerStep {
    /// Append the records of the response, if there are any.
    Append(LeaderOffsets),
    /// Truncate the log to this end. The leader does not have what is above.
    TruncateTo(Offset),
    /// Remove the whole log and start at this offset, since the leader has nothing older.
    ResetTo(Offset),
    /// The response names this offset, but there is nothing to remove.
    Invalid(Offset),
}

/// How far the log has been compared with the leader's, in this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Comparison {
    Unchecked,
    /// The follower has emptied its log, and waits for the next response.
    Emptied,
    /// The log is a prefix of the leader's.
    Confirmed,
}

/// A follower's replica of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FollowerReplica {
    leader: BrokerId,
    epoch: LeaderEpoch,
    positions: Positions,
    /// The highest offset that is known to be committed. The log may not reach it.
    leader_high_watermark: Offset,
    /// The leader's log start; 0 before its first offsets.
    leader_log_start: Offset,
    /// The start of the leader's epoch; 0 before its first offsets.
    epoch_start: Offset,
    comparison: Comparison,
}

impl FollowerReplica {
    pub(crate) fn new(leader: BrokerId, epoch: LeaderEpoch, positions: Positions) -> Self {
        Self {
            leader,
            epoch,
            leader_high_watermark: positions.high_watermark,
            leader_log_start: Offset(0),
            positions,
            epoch_start: Offset(0),
            comparison: Comparison::Unchecked,
        }
    }

    /// The leader that it follows.
    #[must_use]
    pub fn leader(&self) -> BrokerId {
        self.leader
    }

    /// The epoch in which it follows.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether the leader has confirmed this log, so that its positions can be reported.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.comparison == Comparison::Confirmed
    }

    pub(crate) fn comparison(&self) -> Comparison {
        self.comparison
    }

    pub(crate) fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    pub(crate) fn leader_log_start(&self) -> Offset {
        self.leader_log_start
    }

    pub(crate) fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Interprets the response to a fetch at the log end. `end_of` returns, for an epoch, the
    /// largest epoch of this log that is not above it, and the end of that epoch.
    pub(crate) fn choose_step(
        &self,
        response: LeaderResponse,
        end_of: impl FnOnce(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> FollowerStep {
        let Positions { log_start, log_end, .. } = self.positions;
        match response {
            // The whole log is below the leader's log start. The leader cannot tell whether these
            // records were the committed ones.
            LeaderResponse::Records(leader)
                if !self.is_confirmed()
                    && log_start < leader.log_start
                    && log_end <= leader.log_start =>
            {
                FollowerStep::ResetTo(leader.log_start)
            }
            LeaderResponse::Records(leader) => FollowerStep::Append(leader),
            LeaderResponse::Diverging { epoch, end_offset } => {
                let end = match end_of(epoch) {
                    // Both logs have the epoch. The common part ends where the shorter one ends.
                    Some((own, own_end)) if own == epoch => own_end.min(end_offset),
                    // The next older epoch of this log is compared next.
                    Some((_, own_end)) => own_end,
                    None => end_offset,
                };
                let end = end.max(log_start);
                if end < log_end {
                    FollowerStep::TruncateTo(end)
                } else {
                    FollowerStep::Invalid(end_offset)
                }
            }
            LeaderResponse::OutOfRange { log_start: start } => {
                let is_valid = start > log_end || (log_start == log_end && start != log_end);
                if is_valid { FollowerStep::ResetTo(start) } else { FollowerStep::Invalid(start) }
            }
        }
    }

    pub(crate) fn confirm(&mut self) {
        self.comparison = Comparison::Confirmed;
    }

    /// The leader has confirmed the log, and has these offsets.
    pub(crate) fn on_leader_offsets(&mut self, leader: LeaderOffsets) {
        self.confirm();
        self.epoch_start = leader.epoch_start;
        self.leader_log_start = self.leader_log_start.max(leader.log_start);
        // Everything below the leader's log start was committed.
        self.leader_high_watermark =
            self.leader_high_watermark.max(leader.high_watermark).max(leader.log_start);
    }

    /// The log has these positions now. The high watermark is the leader's, as far as the records
    /// are durable here.
    pub(crate) fn on_log(&mut self, log_start: Offset, durable_end: Offset, log_end: Offset) {
        let positions = &mut self.positions;
        assert!(log_start >= positions.log_start, "only a reset moves the start back");
        assert!(log_end >= positions.log_end, "only a truncation or a reset shrinks a log");
        positions.set_log_start(log_start);
        positions.log_end = log_end;
        positions.durable_end = positions.durable_end.max(durable_end);
        positions.high_watermark =
            self.leader_high_watermark.max(log_start).min(positions.durable_end);
    }

    /// The log was truncated. The high watermark goes back only after an
    /// unclean election, or if disks have lost durable data.
    pub(crate) fn on_truncated(&mut self, log_end: Offset) {
        assert!(log_end <= self.positions.log_end, "a truncation does not grow a log");
        // If only an epoch without records was removed, the leader's offsets stay valid.
        if log_end < self.positions.log_end {
            self.leader_high_watermark = self.leader_high_watermark.min(log_end);
        }
        let high_watermark = self.positions.high_watermark.min(log_end);
        let durable_end = self.positions.durable_end.min(log_end);
        self.positions = Positions {
            durable_end,
            ..Positions::recovered(self.positions.log_start, high_watermark, log_end)
        };
    }

    /// The log is empty, and starts at this offset now.
    pub(crate) fn on_reset(&mut self, log_start: Offset) {
        self.positions = Positions::recovered(log_start, log_start, log_start);
        self.leader_high_watermark = log_start;
        self.comparison = Comparison::Emptied;
    }

    pub(crate) fn on_first_unstable(&mut self, first_unstable: Option<Offset>) {
        self.positions.set_first_unstable(first_unstable);
    }
}
