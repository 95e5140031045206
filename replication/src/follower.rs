//! The follower's side of one partition: turns the log into a copy of the leader's.
//!
//! ```text
//!   on_leader_response                  the owner                     then
//!   Records      ─► Append      appends the batches          on_appended, later on_durable
//!   Diverging    ─► TruncateTo  cuts its log                 on_truncated
//!   OutOfRange   ─► ResetTo     drops its log, starts anew   on_reset_to_leader
//! ```
//! A follower keeps its log until the leader's log proves different. Each fetch contains the epoch
//! of the follower's last record. If that epoch ends elsewhere in the leader's log, the response
//! contains its end (KIP-101, 279, 320, 595). Until the leader has confirmed the log in this way,
//! the follower does not report its positions, since they would mean nothing to the leader.

use thiserror::Error;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};

use crate::positions::Positions;

/// A leader's response to a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderResponse {
    /// The records that follow, if there are any.
    Records {
        /// The leader's high watermark.
        high_watermark: Offset,
        /// Where the leader's log begins.
        log_start: Offset,
        /// The end of the leader's log at the start of its epoch.
        epoch_start: Offset,
    },
    /// The follower's last epoch ends elsewhere in the leader's log.
    Diverging {
        /// The largest epoch of the leader that is at most the follower's last one.
        epoch: LeaderEpoch,
        end_offset: Offset,
    },
    /// The follower's end is not within the leader's log.
    OutOfRange {
        /// Where the leader's log begins.
        log_start: Offset,
    },
}

/// What the owner has to do with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerStep {
    /// Append the records of the response, if there are any.
    Append,
    /// Truncate the log to this end. The leader does not have what is above.
    TruncateTo(Offset),
    /// Delete the whole log and start at this offset, since the leader has nothing older.
    ResetTo(Offset),
}

/// Why a leader's response was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LeaderResponseError {
    /// It belongs to another leader epoch.
    #[error("the response has leader epoch {given}, the follower is in epoch {current}")]
    EpochMismatch {
        /// The epoch of the response.
        given: LeaderEpoch,
        current: LeaderEpoch,
    },
    /// The log end has changed since the fetch.
    #[error("the response is for fetch offset {given}, but the log ends at {log_end}")]
    OffsetMismatch {
        /// The fetch offset.
        given: Offset,
        /// The current log end.
        log_end: Offset,
    },
    /// The response is inconsistent: there is nothing to truncate, or the offset is in range.
    #[error(
        "the leader requests an invalid truncation to {asked}: the log is {log_start}..{log_end}"
    )]
    InvalidTruncation {
        /// The offset in the response.
        asked: Offset,
        /// Where this log begins.
        log_start: Offset,
        /// Where this log ends.
        log_end: Offset,
    },
}

/// A follower's replica of one partition.
#[derive(Debug)]
pub struct FollowerReplica {
    leader: BrokerId,
    epoch: LeaderEpoch,
    positions: Positions,
    /// The leader's high watermark in the last response of this epoch.
    leader_high_watermark: Offset,
    /// The leader's log start in the last response.
    leader_log_start: Offset,
    /// The start of the leader's epoch; 0 before the first response with records or positions.
    epoch_start: Offset,
    /// The leader has confirmed that this log is a prefix of its own, in this epoch.
    is_reconciled: bool,
    /// The high watermark has moved since the last poll.
    has_moved: bool,
}

impl FollowerReplica {
    /// Creates a follower for a log with these positions.
    ///
    /// # Panics
    /// If the positions are not in order.
    #[must_use]
    pub fn new(leader: BrokerId, epoch: LeaderEpoch, positions: Positions) -> Self {
        positions.check();
        Self {
            leader,
            epoch,
            leader_high_watermark: positions.high_watermark,
            leader_log_start: positions.log_start,
            positions,
            epoch_start: Offset(0),
            is_reconciled: false,
            has_moved: false,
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

    /// The end of the leader's log at the start of its epoch, as far as it is known.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The positions of this replica.
    #[must_use]
    pub fn positions(&self) -> &Positions {
        &self.positions
    }

    /// Whether the leader has confirmed this log, so that its positions can be reported.
    #[must_use]
    pub fn is_reconciled(&self) -> bool {
        self.is_reconciled
    }

    /// The high watermark, if it has moved since the last call.
    pub fn poll_high_watermark(&mut self) -> Option<Offset> {
        std::mem::take(&mut self.has_moved).then_some(self.positions.high_watermark)
    }

    /// Processes a response to a fetch at `fetch_offset` from the leader of `epoch`. `end_of`
    /// returns, for an epoch, the largest epoch of this log that is not above it, and the end of
    /// that epoch.
    ///
    /// # Errors
    /// [`LeaderResponseError`]; then nothing has changed.
    pub fn on_leader_response(
        &mut self,
        epoch: LeaderEpoch,
        fetch_offset: Offset,
        response: LeaderResponse,
        end_of: impl FnOnce(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Result<FollowerStep, LeaderResponseError> {
        if epoch != self.epoch {
            return Err(LeaderResponseError::EpochMismatch { given: epoch, current: self.epoch });
        }
        let Positions { log_start, log_end, .. } = self.positions;
        if fetch_offset != log_end {
            return Err(LeaderResponseError::OffsetMismatch { given: fetch_offset, log_end });
        }
        let contradiction =
            |asked| LeaderResponseError::InvalidTruncation { asked, log_start, log_end };
        match response {
            // The whole log is below the leader's log start. The leader cannot tell whether these
            // records were the committed ones.
            LeaderResponse::Records { log_start: begins, .. }
                if !self.is_reconciled && log_start < begins && log_end <= begins =>
            {
                Ok(FollowerStep::ResetTo(begins))
            }
            LeaderResponse::Records { high_watermark, log_start, epoch_start } => {
                self.is_reconciled = true;
                self.epoch_start = epoch_start;
                // Everything below the leader's log start was committed.
                let committed = high_watermark.max(log_start);
                self.leader_high_watermark = self.leader_high_watermark.max(committed);
                self.leader_log_start = self.leader_log_start.max(log_start);
                self.advance();
                Ok(FollowerStep::Append)
            }
            LeaderResponse::Diverging { epoch, end_offset } => {
                let end = match end_of(epoch) {
                    // Both logs have the epoch. The common part ends where the shorter one ends.
                    Some((own, own_end)) if own == epoch => own_end.min(end_offset),
                    // The next older epoch of this log is compared next.
                    Some((_, own_end)) => own_end,
                    None => end_offset,
                };
                let end = end.max(log_start);
                if end >= log_end {
                    return Err(contradiction(end_offset));
                }
                Ok(FollowerStep::TruncateTo(end))
            }
            LeaderResponse::OutOfRange { log_start: leader_start } => {
                let is_empty = log_start == log_end;
                if leader_start > log_end || (is_empty && leader_start != log_end) {
                    return Ok(FollowerStep::ResetTo(leader_start));
                }
                Err(contradiction(leader_start))
            }
        }
    }

    /// Records were appended to the log.
    ///
    /// # Panics
    /// If the log is shorter than before.
    pub fn on_appended(&mut self, log_end: Offset) {
        assert!(log_end >= self.positions.log_end, "appending does not shrink a log");
        self.positions.log_end = log_end;
        self.advance();
    }

    /// The log is durable up to this offset.
    ///
    /// # Panics
    /// If the offset is past the log end.
    pub fn on_durable(&mut self, durable_end: Offset) {
        assert!(durable_end <= self.positions.log_end, "what is durable was appended before");
        self.positions.durable_end = self.positions.durable_end.max(durable_end);
        self.advance();
    }

    /// The log was truncated, and the rest is durable. The high watermark may have to go back. That
    /// happens only after an unclean election, or if disks lost durable data.
    ///
    /// # Panics
    /// If the new end is outside the log.
    pub fn on_truncated(&mut self, log_end: Offset) {
        let positions = &mut self.positions;
        assert!(log_end >= positions.log_start, "a log ends behind its start");
        assert!(log_end <= positions.log_end, "a truncation does not grow a log");
        let is_cut = log_end < positions.log_end;
        positions.log_end = log_end;
        positions.durable_end = log_end;
        if is_cut {
            self.lower_high_watermark(log_end);
        } else {
            // Only an epoch without records was removed. The leader's positions stay valid and are
            // not sent again.
            self.advance();
        }
    }

    /// The log was reset to the leader's log start, as the leader requested. An empty log cannot
    /// differ from the leader's, and the leader may have nothing more to send for this position. So
    /// it counts as confirmed.
    pub fn on_reset_to_leader(&mut self, log_start: Offset) {
        self.on_reset(log_start);
        self.is_reconciled = true;
    }

    /// Like [`Self::on_reset`], if the leader's next response has something that the log needs.
    pub fn on_reset_unconfirmed(&mut self, log_start: Offset) {
        self.on_reset(log_start);
        self.is_reconciled = false;
    }

    /// The log was deleted and starts at this offset now.
    pub fn on_reset(&mut self, log_start: Offset) {
        self.positions = Positions::recovered(log_start, log_start, log_start);
        self.leader_high_watermark = log_start;
        self.has_moved = true;
    }

    /// The empty log starts at the beginning of the batch that contains its former start.
    ///
    /// # Panics
    /// If the log is not empty, or starts later now.
    pub fn on_lower_start(&mut self, log_start: Offset) {
        assert!(self.positions.log_start == self.positions.log_end, "an empty log has no records");
        assert!(log_start <= self.positions.log_start, "the batch contains the start");
        self.positions = Positions::recovered(log_start, log_start, log_start);
        self.has_moved = true;
    }

    /// The new log start, if the leader has deleted records that this log still has. At most the
    /// high watermark.
    #[must_use]
    pub fn pending_log_start(&self) -> Option<Offset> {
        let log_start = self.leader_log_start.min(self.positions.high_watermark);
        (log_start > self.positions.log_start).then_some(log_start)
    }

    /// The log start has moved (retention, or the leader's log start). It is never above the high
    /// watermark, since a leader deletes only committed records.
    ///
    /// # Panics
    /// If the start moved back, or is past the durable end.
    pub fn on_log_start(&mut self, log_start: Offset) {
        assert!(log_start >= self.positions.log_start, "a log's start never goes back");
        self.positions.set_log_start(log_start);
        self.leader_high_watermark = self.leader_high_watermark.max(log_start);
        self.advance();
    }

    /// See [`Replica::on_first_unstable`](crate::Replica::on_first_unstable).
    pub(crate) fn on_first_unstable(&mut self, first_unstable: Option<Offset>) {
        self.positions.set_first_unstable(first_unstable);
    }

    fn lower_high_watermark(&mut self, high_watermark: Offset) {
        self.leader_high_watermark = self.leader_high_watermark.min(high_watermark);
        if self.positions.high_watermark > high_watermark {
            self.positions.high_watermark = high_watermark;
            // The truncation may have removed the marker of any transaction, so nothing is stable
            // until the owner reports the first unstable offset.
            self.positions.last_stable = self.positions.log_start;
            self.has_moved = true;
        }
        self.positions.check();
    }

    /// Sets the high watermark to the smaller of the leader's and the durable end. It never goes
    /// back here.
    fn advance(&mut self) {
        let high_watermark = self.leader_high_watermark.min(self.positions.durable_end);
        if high_watermark > self.positions.high_watermark {
            self.positions.high_watermark = high_watermark;
            self.has_moved = true;
        }
        self.positions.check();
    }
}

#[cfg(test)]
mod tests;
