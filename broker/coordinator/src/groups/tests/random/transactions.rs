//! Producers that commit offsets in transactions, and what their groups must have afterwards.

use std::collections::BTreeMap;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use super::{Asked, GROUPS, GroupModel, commit_request, replay};
use crate::TransactionMarker;
use crate::groups::tests::VERIFIED;
use crate::groups::{Token, TransactionalCommit};

/// A producer that sends one request at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Producer {
    /// The acknowledged offsets of the open transaction, by group, with their requests.
    offsets: BTreeMap<usize, (Token, i64)>,
    is_waiting: bool,
    /// A request failed, so the transaction must be aborted.
    has_failed: bool,
    /// Whether the transaction is committed or aborted, once its end was requested.
    ending: Option<bool>,
}

impl Producer {
    /// The connection is lost. The end of a transaction is requested again.
    pub(super) fn on_disconnected(&mut self) {
        self.is_waiting = false;
    }

    /// Another commit or a deletion has replaced the offset of a group.
    pub(super) fn on_replaced(&mut self, group: usize, by: Token) {
        if self.offsets.get(&group).is_some_and(|(token, _)| *token < by) {
            self.offsets.remove(&group);
        }
    }
}

impl GroupModel {
    pub(super) fn commit_in_transaction(&mut self, producer: usize, group: usize) {
        let state = &self.producers[producer];
        if state.is_waiting || state.ending.is_some() {
            return;
        }
        let offset = i64::try_from(self.next).unwrap() + 1;
        let token = self.ask(Asked::TransactionalCommit { producer, group, offset });
        self.producers[producer].is_waiting = true;
        let commit = TransactionalCommit {
            commit: commit_request(group, String::new(), -1, None, offset),
            producer_id: producer_id(producer),
            producer_epoch: ProducerEpoch(0),
            connection: None,
        };
        self.core.on_transactional_commit(self.now(), commit, VERIFIED, token);
    }

    pub(super) fn end_transaction(&mut self, producer: usize, is_commit: bool) {
        let state = &mut self.producers[producer];
        if state.is_waiting {
            return;
        }
        let may_commit = !state.has_failed;
        let is_commit = *state.ending.get_or_insert(is_commit && may_commit);
        state.is_waiting = true;
        let token = self.ask(Asked::EndTransaction { producer });
        let marker = TransactionMarker {
            number: None,
            producer_id: producer_id(producer),
            producer_epoch: ProducerEpoch(0),
            coordinator_epoch: 0,
            is_commit,
            transaction_version: 0,
        };
        self.core.on_marker(self.now(), marker, token);
    }

    pub(super) fn on_committed_in_transaction(
        &mut self,
        token: Token,
        producer: usize,
        group: usize,
        offset: i64,
        error: ErrorCode,
    ) {
        let state = &mut self.producers[producer];
        state.is_waiting = false;
        if error == ErrorCode::None {
            state.offsets.insert(group, (token, offset));
        } else {
            state.has_failed = true;
        }
    }

    pub(super) fn on_transaction_ended(&mut self, producer: usize, error: ErrorCode) {
        let state = &mut self.producers[producer];
        state.is_waiting = false;
        if error != ErrorCode::None {
            return;
        }
        let ended = std::mem::take(state);
        if ended.ending == Some(true) {
            for (group, (token, offset)) in ended.offsets {
                self.committed.insert(group, offset);
                self.producers.iter_mut().for_each(|producer| producer.on_replaced(group, token));
            }
        }
    }

    /// Acknowledged offsets are pending until the transaction ends.
    pub(super) fn check_pending_offsets(&self) {
        for group in self.producers.iter().flat_map(|producer| producer.offsets.keys()) {
            let group = self.core.group(GROUPS[*group]).expect("the coordinator is active");
            let is_pending = group.is_some_and(|group| group.pending_offsets().contains("t", 0));
            assert!(is_pending, "{:?}", self.producers);
        }
    }

    /// All transactions have ended: nothing is pending, in memory and in the log.
    pub(super) fn check_nothing_pending(&self) {
        for group in self.core.groups() {
            assert!(group.pending_offsets().is_empty(), "{group:?}");
        }
        for group in replay(&self.log).groups.values() {
            assert!(group.pending_offsets.is_empty(), "{group:?}");
        }
    }
}

fn producer_id(producer: usize) -> ProducerId {
    ProducerId(i64::try_from(producer).unwrap())
}
