//! How a quorum exchanges reports and restricts Raft while it catches up. [`CatchUp`] has the
//! rules.

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::catch_up::{Bound, CatchUp, OwnLog};
use super::entry::QuorumDoubt;
use super::guard::{contradicts_committed, position};
use super::node::Quorum;
use super::raft_ids::{broker_id, raft_id};
use super::report::{LogMessage, Position, Query, Report};
use super::timeouts::SKIPPED_TERMS_MIN;

/// The context of a pre-vote from a voter whose log may be an old copy.
const MAY_BE_OLD: &[u8] = b"old";

impl Quorum {
    /// Why this broker's log may lack votes or entries that it once confirmed.
    #[must_use]
    pub fn doubt(&self) -> Option<QuorumDoubt> {
        self.catch_up.as_ref().and_then(CatchUp::doubt)
    }

    /// Whether this broker has committed entries that the cluster has replaced. That happens if an
    /// old copy of a voter's disk took part in an election. The quorum then ignores all messages
    /// until [`Self::discard_log`].
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// The committed entries show that `broker` has applied the entry `index`. If it starts with a
    /// shorter log, this broker's report puts that log in doubt.
    pub fn on_applied_by(&mut self, broker: BrokerId, index: u64) {
        self.applied_by.insert(broker, index);
    }

    pub(super) fn on_query(&mut self, from: BrokerId, query: Query) {
        let mut acknowledged = self.check_progress(from, query.last);
        let raft = &self.node.raft;
        let has_diverged = contradicts_committed(raft, query.committed);
        let applied = self.applied_by.get(&from).copied().unwrap_or(0);
        if applied > acknowledged.index && !has_diverged {
            acknowledged = Position { term: 0, index: applied };
        }
        let report = Report {
            nonce: query.nonce,
            term: raft.term,
            last: self.reported_last(),
            committed: position(raft, raft.raft_log.committed),
            acknowledged,
            doubt: self.doubt().or(self.saved_doubt),
            has_diverged,
            membership: self.membership(),
        };
        self.outbox.push((from, LogMessage::Report(report).encode()));
        if self.catch_up.as_mut().is_some_and(|catch_up| catch_up.on_query(from)) {
            self.send_query(from);
        }
    }

    /// The last entry that may be committed. If this log lacks a committed entry, its later entries
    /// are not. Other voters must not wait for them, because this broker does not campaign.
    fn reported_last(&self) -> Position {
        let raft = &self.node.raft;
        let last = position(raft, raft.raft_log.last_index());
        let is_void = self.catch_up.as_ref().is_some_and(|catch_up| {
            catch_up.lacked_entries(self.own_log()).any(|entry| entry < last && self.lacks(entry))
        });
        if is_void { position(raft, raft.raft_log.committed) } else { last }
    }

    fn lacks(&self, entry: Position) -> bool {
        entry.index > self.node.raft.raft_log.last_index()
            || ![0, entry.term].contains(&position(&self.node.raft, entry.index).term)
    }

    /// On the leader: returns the last entry that a member has acknowledged. If the member's log
    /// may lack it, the leader looks for their last common entry again.
    fn check_progress(&mut self, member: BrokerId, last: Position) -> Position {
        let raft = &mut self.node.raft;
        let progress = raft.prs().get(raft_id(member)).filter(|_| raft.state == StateRole::Leader);
        let matched = progress.map_or(0, |progress| progress.matched);
        let own_last = raft.raft_log.last_index();
        let is_kept = (matched..=own_last).contains(&last.index)
            && [0, last.term].contains(&position(raft, last.index).term);
        if matched > 0
            && !is_kept
            && let Some(progress) = raft.mut_prs().get_mut(raft_id(member))
        {
            progress.become_probe();
            progress.matched = 0;
            progress.next_idx = last.index.min(own_last) + 1;
        }
        position(raft, matched)
    }

    pub(super) fn on_report(&mut self, from: BrokerId, mut report: Report) {
        let lacks_committed = self.lacks(report.committed);
        let Some(catch_up) = self.catch_up.as_mut().filter(|_| report.nonce == self.nonce) else {
            return;
        };
        report.has_diverged |= contradicts_committed(&self.node.raft, report.committed);
        let term = report.term;
        let acknowledged = report.acknowledged;
        let is_ahead = report.has_diverged || lacks_committed;
        catch_up.on_report(from, report, is_ahead);
        if term > self.node.raft.term {
            self.node.raft.become_follower(term, INVALID_ID);
        }
        if term == self.node.raft.term {
            self.check_acknowledged(acknowledged);
        }
        self.has_diverged =
            self.catch_up.as_ref().is_some_and(|catch_up| catch_up.has_diverged(self.own_log()));
        self.finish_catch_up();
    }

    /// A broker in the current term reports that this one has acknowledged an entry. Returns whether
    /// the log still has it. If not, the log is in doubt.
    pub(super) fn check_acknowledged(&mut self, entry: Position) -> bool {
        let log = &self.node.raft.raft_log;
        let is_kept = entry.index <= log.committed
            || (entry.index <= log.last_index()
                && (entry.term == 0 || log.match_term(entry.index, entry.term)));
        if is_kept || self.doubt().is_some() {
            return is_kept;
        }
        self.resume_catch_up().on_entries_lost();
        self.has_unsaved_state = true;
        false
    }

    /// The current leader lacks an entry that this broker has committed. Its report shows whether
    /// other voters have elected it.
    pub(super) fn on_contradicting_leader(&mut self, leader: BrokerId, term: u64) {
        self.resume_catch_up().on_contradicting_leader(leader, term);
        self.send_query(leader);
    }

    pub(super) fn has_led_alone(&self, peer: BrokerId) -> bool {
        self.catch_up.as_ref().is_some_and(|catch_up| catch_up.has_led_alone(peer, self.own_log()))
    }

    fn resume_catch_up(&mut self) -> &mut CatchUp {
        if self.catch_up.is_none() {
            self.nonce = self.nonce.wrapping_add(1);
        }
        self.catch_up.get_or_insert_with(|| CatchUp::new(&self.options, None, false))
    }

    /// Repeats the queries as often as a leader sends heartbeats.
    pub(super) fn tick_catch_up(&mut self) {
        let Some(ticks) = self.catch_up.as_mut().map(CatchUp::on_tick) else { return };
        self.finish_catch_up();
        let Some(catch_up) = &self.catch_up else { return };
        let is_due = ticks.is_multiple_of(self.options.heartbeat_ticks);
        if is_due {
            let mut peers = catch_up.peers(self.own_log());
            peers.extend(broker_id(self.node.raft.leader_id).filter(|leader| *leader != self.id));
            peers.into_iter().for_each(|peer| self.send_query(peer));
        }
        // Voters that have started later ignored the last pre-vote. A sole voter needs no timeout.
        let is_sole = self.own_log().membership.voters == [self.id];
        if (is_due && self.node.raft.state == StateRole::PreCandidate) || is_sole {
            self.campaign();
        }
    }

    pub(super) fn send_query(&mut self, to: BrokerId) {
        let raft = &self.node.raft;
        let query = Query {
            nonce: self.nonce,
            last: position(raft, raft.raft_log.last_index()),
            committed: position(raft, raft.raft_log.committed),
        };
        self.outbox.push((to, LogMessage::Query(query).encode()));
    }

    /// Returns to plain Raft once the durable log reaches the bound.
    pub(super) fn finish_catch_up(&mut self) {
        let Some(bound) = self.bound() else { return };
        let raft = &self.node.raft;
        let store = self.node.store();
        let index = store.last();
        let durable = Position { term: store.term_at(index).unwrap_or(0), index };
        let is_current = raft.leader_id != INVALID_ID
            && raft.commit_to_current_term()
            && durable.term == raft.term;
        if durable < bound.log || !(is_current || bound.is_new_cluster) {
            return;
        }
        self.has_unsaved_state |= self.doubt().is_some();
        if self.catch_up.as_ref().is_some_and(|catch_up| catch_up.lacks_reports(self.own_log())) {
            self.unverified_term = Some(raft.term);
        }
        match &mut self.catch_up {
            Some(catch_up) if !is_current => catch_up.clear_doubt(),
            _ => self.catch_up = None,
        }
    }

    pub(super) fn may_campaign(&self) -> bool {
        let raft = &self.node.raft;
        let own = self.own_log();
        let is_ready = |catch_up: &CatchUp| {
            // A crash could leave the first entry without the hard state. A doubt would then never end.
            let may_create = || self.saved_doubt.is_none() && catch_up.are_others_intact(own);
            (raft.term > 0 || may_create()) && !catch_up.lacks_committed(own)
        };
        self.catch_up.as_ref().is_none_or(is_ready)
            && self.may_vote_for(position(raft, raft.raft_log.last_index()), raft.term + 1)
    }

    fn may_vote_for(&self, last: Position, term: u64) -> bool {
        self.catch_up.is_none()
            || sabotage::is_on(Sabotage::VoteBeforeCatchingUp)
            || self.bound().is_some_and(|bound| last >= bound.log && term > bound.term)
    }

    /// Passes a message to Raft, as far as this broker may take part.
    pub(super) fn step_restricted(&mut self, message: Message) {
        let last = Position { term: message.log_term, index: message.index };
        let is_allowed = match message.msg_type {
            // A pre-vote binds nobody, and its response tells the sender the current term.
            MessageType::MsgRequestPreVote => self.may_vote_for(last, u64::MAX),
            MessageType::MsgRequestVote => self.may_vote_for(last, message.term),
            MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgTimeoutNow => self.may_campaign(),
            _ => true,
        };
        if !is_allowed {
            return;
        }
        let was_pre_candidate = self.node.raft.state == StateRole::PreCandidate;
        self.has_old_voter |= was_pre_candidate
            && message.msg_type == MessageType::MsgRequestPreVoteResponse
            && message.context == MAY_BE_OLD;
        // A transfer of leadership begins an election without a pre-vote.
        let was_candidate = self.node.raft.state == StateRole::Candidate;
        // An error here means that the message has no effect, such as one from a former member.
        let _ = self.node.step(message);
        let may_be_old = self.unverified_term.is_some()
            || self.catch_up.as_ref().is_some_and(|catch_up| catch_up.may_be_old(self.own_log()));
        if !was_candidate
            && self.node.raft.state == StateRole::Candidate
            && (std::mem::take(&mut self.has_old_voter) || may_be_old)
        {
            self.skip_terms();
        }
        if may_be_old {
            self.restrict_responses();
        }
        let raft = &self.node.raft;
        self.unverified_term
            .take_if(|term| raft.vote != INVALID_ID && raft.term - *term >= SKIPPED_TERMS_MIN);
    }

    /// Keeps a leader from counting this broker before the bound is known. It acknowledges only
    /// entries that are committed without it, and confirms no leadership.
    fn restrict_responses(&mut self) {
        let counts = self.catch_up.is_none()
            || self.bound().is_some()
            || sabotage::is_on(Sabotage::CountBeforeCatchingUp);
        let committed = self.node.raft.raft_log.committed;
        for response in self.node.raft.msgs.iter_mut().filter(|response| !response.reject) {
            match response.msg_type {
                MessageType::MsgRequestPreVoteResponse => {
                    response.context = Bytes::from_static(MAY_BE_OLD);
                }
                MessageType::MsgAppendResponse if !counts => {
                    response.index = response.index.min(committed);
                }
                MessageType::MsgHeartbeatResponse if !counts => response.context.clear(),
                _ => {}
            }
        }
    }

    /// Moves the election that has just begun to a much later, random term.
    ///
    /// If a voter's log is an old copy, the next terms may have had leaders already. Raft compares
    /// entries by index and term, so nobody could detect two histories with the same terms.
    fn skip_terms(&mut self) {
        if sabotage::is_on(Sabotage::ReuseTerms) {
            return;
        }
        let raft = &mut self.node.raft;
        let skipped = raft.term;
        let term = skipped + self.timeouts.terms_to_skip(skipped);
        raft.term = term;
        for request in &mut raft.msgs {
            if request.msg_type == MessageType::MsgRequestVote && request.term == skipped {
                request.term = term;
            }
        }
    }

    /// A sole voter wins its election without a pre-vote, so it skips terms before it campaigns.
    pub(super) fn skip_terms_if_sole(&mut self) {
        let own = self.own_log();
        let may_be_old = self.catch_up.as_ref().is_some_and(|catch_up| catch_up.may_be_old(own));
        let raft = &self.node.raft;
        if may_be_old && own.membership.voters == [self.id] && raft.state == StateRole::Follower {
            let term = raft.term + self.timeouts.terms_to_skip(raft.term);
            self.node.raft.become_follower(term, INVALID_ID);
        }
    }

    fn bound(&self) -> Option<Bound> {
        self.catch_up.as_ref()?.bound(self.own_log())
    }

    fn own_log(&self) -> OwnLog<'_> {
        OwnLog {
            committed: self.node.raft.raft_log.committed,
            applied: self.applied,
            membership: self.node.store().membership(),
        }
    }
}
