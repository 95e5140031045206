//! Longer timeouts for a broker whose majority needs a slow voter.
//!
//! Raft makes progress only if a round trip, including its syncs, is shorter than the election
//! timeout (Raft §5.6). A response that arrives after this broker has given up its term shows that
//! it is not. The election clock then runs slower while this broker is a candidate or the leader,
//! until it commits an entry quickly. The clock of a follower never changes, so a leader that hangs
//! is replaced as soon as before.

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, Raft, StateRole};

use super::store::Store;

/// Each term that ends too early slows the clock by this factor.
const FACTOR: usize = 4;
const SLOWDOWN_MAX: usize = 16;
/// An entry that is committed within this many ticks ends the backoff.
const QUICK_COMMIT_TICKS: usize = 2;

#[derive(Debug)]
pub(super) struct ElectionBackoff {
    /// The election clock advances once in this many ticks.
    slowdown: usize,
    ticks: usize,
    /// The last term with a late response.
    late_term: u64,
    /// The commit index at the last tick.
    commit: u64,
    /// The ticks since all entries were committed.
    uncommitted_ticks: usize,
}

impl ElectionBackoff {
    pub(super) fn new() -> Self {
        Self { slowdown: 1, ticks: 0, late_term: 0, commit: 0, uncommitted_ticks: 0 }
    }

    /// Call it before raft gets the message.
    pub(super) fn on_message(&mut self, raft: &Raft<Store>, message: &Message) {
        let is_response = matches!(
            message.msg_type,
            MessageType::MsgRequestVoteResponse | MessageType::MsgAppendResponse
        );
        let is_late = is_response
            && !message.reject
            && message.term == raft.term
            && raft.leader_id == INVALID_ID
            && raft.state != StateRole::Candidate;
        if is_late && self.late_term < raft.term {
            self.late_term = raft.term;
            self.slowdown = (self.slowdown * FACTOR).min(SLOWDOWN_MAX);
        }
    }

    /// Returns whether the election clock advances with this tick.
    pub(super) fn on_tick(&mut self, raft: &Raft<Store>) -> bool {
        let log = &raft.raft_log;
        let has_committed = std::mem::replace(&mut self.commit, log.committed) < log.committed;
        let is_leader = raft.state == StateRole::Leader;
        if is_leader && has_committed && self.uncommitted_ticks < QUICK_COMMIT_TICKS {
            self.slowdown = 1;
        }
        let is_waiting = log.committed < log.last_index();
        self.uncommitted_ticks = if is_waiting { self.uncommitted_ticks + 1 } else { 0 };
        self.ticks = (self.ticks + 1) % self.slowdown;
        // The same clock ends a transfer of leadership, during which the leader accepts nothing.
        let waits_for_majority =
            raft.state == StateRole::Candidate || (is_leader && raft.lead_transferee.is_none());
        self.ticks == 0 || !waits_for_majority
    }
}
