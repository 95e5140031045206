//! One step of the quorum, in the order that raft requires.

use bytes::Bytes;
use raft::eraftpb::MessageType;
use raft::{INVALID_ID, StateRole, eraftpb};
use varve_protocol::vocabulary::BrokerId;

use super::convert::{conf_change, entry_of, membership_of};
use super::entry::{HardState, LogEntry, Payload, QuorumSnapshot};
use super::guard::position;
use super::message;
use super::node::{OpenStep, Quorum};
use super::raft_ids::{broker_id, raft_id};
use super::terms::TermHistory;
use super::vocabulary::{Persist, QuorumDone, QuorumStep};

/// The room that raft keeps for the entries of the next step. `raft` 0.7 never shrinks it by itself.
const UNSTABLE_ENTRIES_KEPT: usize = 256;

impl Quorum {
    /// Whether [`Self::poll`] returns a step.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_unsaved_state || !self.outbox.is_empty() || self.node.has_ready()
    }

    /// The next step, if there is any work. Call [`Self::on_persisted`] before the next one.
    ///
    /// # Panics
    /// If the last step has not been completed.
    pub fn poll(&mut self) -> Option<QuorumStep> {
        assert!(self.open_step.is_none(), "a step ends with on_persisted");
        if !self.has_work() {
            return None;
        }
        let is_kept = std::mem::take(&mut self.has_unsaved_state);
        let is_synced = is_kept || !self.node.raft.raft_log.unstable_entries().is_empty();
        if is_synced {
            self.saved_commit = (self.node.raft.raft_log.committed, 0);
            self.saved_doubt = self.doubt();
        }
        if !self.node.has_ready() {
            self.open_step = Some(OpenStep::Own);
            let hard_state = Some(self.hard_state());
            let persist = is_kept.then(|| Persist { hard_state, is_kept, ..Persist::default() });
            let messages = std::mem::take(&mut self.outbox);
            return Some(QuorumStep { messages, persist, confirmed: None });
        }
        let mut ready = self.node.ready();
        let mut messages = self.outgoing(ready.take_messages());
        messages.append(&mut self.outbox);
        let snapshot = (!ready.snapshot().is_empty()).then(|| snapshot_of(ready.snapshot()));
        let entries: Vec<LogEntry> = ready.entries().iter().map(entry_of).collect();
        let hard_state = (is_synced || ready.hs().is_some()).then(|| self.hard_state());
        let has_work = snapshot.is_some() || !entries.is_empty() || hard_state.is_some();
        let persist = has_work.then_some(Persist { snapshot, entries, hard_state, is_kept });
        let rounds = ready.take_read_states().into_iter();
        let rounds = rounds.filter_map(|state| state.request_ctx.try_into().ok());
        let confirmed = rounds.map(u64::from_be_bytes).max();
        self.open_step = Some(OpenStep::Raft(Box::new(ready)));
        Some(QuorumStep { messages, persist, confirmed })
    }

    /// The data of the last step is durable.
    ///
    /// # Panics
    /// If there is no step to complete.
    pub fn on_persisted(&mut self) -> QuorumDone {
        let mut ready = match self.open_step.take().expect("a step was begun") {
            OpenStep::Raft(ready) => *ready,
            OpenStep::Own => {
                // The first election of a sole voter has waited for this hard state.
                if self.node.raft.term == 0 && self.membership().voters == [self.id] {
                    self.campaign();
                }
                return QuorumDone::default();
            }
        };
        let mut done = QuorumDone::default();
        if !ready.snapshot().is_empty() {
            self.node.mut_store().install(ready.snapshot());
            let snapshot = snapshot_of(ready.snapshot());
            self.applied = snapshot.index;
            self.applied_term = snapshot.term;
            done.snapshot = Some(snapshot);
        }
        self.node.mut_store().append(ready.entries());
        if let Some(state) = ready.hs() {
            let state = state.clone();
            self.node.mut_store().set_hard_state(state);
        }
        done.messages = self.outgoing(ready.take_persisted_messages());
        let mut committed = ready.take_committed_entries();
        let mut light = self.node.advance_append(ready);
        self.node.raft.raft_log.unstable.entries.shrink_to(UNSTABLE_ENTRIES_KEPT);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().set_commit(commit);
        }
        done.messages.extend(self.outgoing(light.take_messages()));
        committed.extend(light.take_committed_entries());
        for entry in &committed {
            assert_eq!(entry.index, self.applied + 1, "entries are applied in order");
            self.applied = entry.index;
            self.applied_term = entry.term;
            let entry = entry_of(entry);
            if let Payload::Membership(change) = entry.payload
                && entry.index > self.members_as_of
            {
                let applied = self.node.apply_conf_change(&conf_change(change));
                let state = applied.expect("a change of one member is never rejected");
                self.node.mut_store().set_conf_state(state);
                self.has_unsaved_state = true;
            }
            done.committed.push(entry);
        }
        self.node.advance_apply_to(self.applied);
        self.resign_without_vote();
        self.finish_catch_up();
        self.draw_timeout();
        done
    }

    fn hard_state(&self) -> HardState {
        let raft = &self.node.raft;
        HardState {
            term: raft.term,
            vote: broker_id(raft.vote),
            commit: raft.raft_log.committed,
            doubt: self.doubt(),
        }
    }

    fn outgoing(&self, messages: Vec<eraftpb::Message>) -> Vec<(BrokerId, Bytes)> {
        let encode = |mut message: eraftpb::Message| {
            if message.msg_type == MessageType::MsgHeartbeat {
                // The follower may have lost the entry, and have an older one at its index. It
                // commits the entry only if it can compare the term.
                message.commit_term = position(&self.node.raft, message.commit).term;
                if message.commit_term == 0 {
                    message.commit = 0;
                }
            }
            broker_id(message.to).map(|broker| (broker, message::encode(&message)))
        };
        messages.into_iter().filter_map(encode).collect()
    }

    /// A leader that no longer votes transfers the leadership to the voter that has most of the
    /// log. It may have been elected before it knew of its removal.
    fn resign_without_vote(&mut self) {
        let raft = &self.node.raft;
        let voters = &self.node.store().membership().voters;
        if raft.state != StateRole::Leader || voters.contains(&self.id) {
            return;
        }
        let matched = |voter: &BrokerId| raft.prs().get(raft_id(*voter)).map(|known| known.matched);
        let successor =
            voters.iter().max_by_key(|voter| matched(voter)).map(|voter| raft_id(*voter));
        let term = raft.term;
        if let Some(successor) = successor {
            self.node.transfer_leader(successor);
        }
        self.node.raft.become_follower(term, INVALID_ID);
    }
}

fn snapshot_of(snapshot: &eraftpb::Snapshot) -> QuorumSnapshot {
    let metadata = snapshot.get_metadata();
    let (terms, data) = TermHistory::split(snapshot.data.clone()).expect("its message was checked");
    QuorumSnapshot {
        index: metadata.index,
        term: metadata.term,
        membership: membership_of(metadata.get_conf_state()),
        terms,
        data,
    }
}
