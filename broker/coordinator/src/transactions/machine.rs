//! The transactional IDs of one partition of the transaction state topic, as a [`StateMachine`].
//!
//! Each transactional ID has at most one running append. Later requests wait for it, so the state in
//! memory is always the durable one. While markers are being written, requests fail with
//! CONCURRENT_TRANSACTIONS, and clients repeat them.
//!
//! An ID and its transactions are charged to the user that created the ID. Only a request that changes
//! the state is charged, and only after all other checks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use varve_budget::{Charge, OverBudget, Owner};
use varve_metadata::topic_config::ConfigLayers;
use varve_metadata::{MetadataImage, TRANSACTION_STATE};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::OperationId;
use varve_protocol::vocabulary::{LeaderEpoch, MonotonicMs, Now, TimestampMs, TopicId};
use varve_sabotage::{self as sabotage, Sabotage};

use super::budgets::{TransactionBudgets, id_bytes, transaction_bytes};
use super::entry::{Entry, Pending};
use super::event::{MarkerWork, TransactionEvent, TransactionalId};
use super::last_commits::LastCommits;
use super::records::TransactionRecord;
use super::replay::Replay;
use super::request::{Request, Response};
use super::settings::{TRANSACTIONAL_ID_BYTES_MAX, TransactionSettings};
use super::state::TransactionState;
use super::transaction::{Decision, Transaction};
use crate::state_machine::{self, AppendId, Phase, StateMachine, Token};
use crate::timers::Timers;
use crate::usage::Usage;

mod queries;

/// The backoff before the coordinator repeats its own append that failed.
const RETRY_MS: i64 = 1_000;

pub(super) type Effect = state_machine::Effect<Response, TransactionRecord, TransactionEvent>;

/// The transactional IDs of one partition.
#[derive(Debug)]
pub struct TransactionMachine {
    settings: Arc<TransactionSettings>,
    budgets: TransactionBudgets,
    phase: Phase,
    /// The leader epoch of the last election.
    leader_epoch: LeaderEpoch,
    entries: BTreeMap<TransactionalId, Entry>,
    /// Invariant: none of these IDs has an entry.
    last_commits: LastCommits,
    /// Of the topic. Its partitions share the memory for `last_commits` equally.
    partition_count: usize,
    /// The first operation that the metadata does not have yet.
    next_operation: OperationId,
    /// The entries whose removal is being appended.
    removing: usize,
    effects: VecDeque<Effect>,
    /// Invariant: the `timer` of each entry that has one.
    timers: Timers<TransactionalId>,
    /// The running appends. Each belongs to an entry.
    appends: BTreeMap<AppendId, TransactionalId>,
    next_append: u64,
}

impl TransactionMachine {
    /// A coordinator of a partition that another broker leads.
    pub fn new(settings: Arc<TransactionSettings>, budgets: TransactionBudgets) -> Self {
        Self {
            settings,
            budgets,
            phase: Phase::Resigned,
            leader_epoch: LeaderEpoch(-1),
            entries: BTreeMap::new(),
            last_commits: LastCommits::default(),
            partition_count: 1,
            next_operation: OperationId(0),
            removing: 0,
            effects: VecDeque::new(),
            timers: Timers::default(),
            appends: BTreeMap::new(),
            next_append: 0,
        }
    }

    /// A request of a producer.
    pub fn on_request(&mut self, now: Now, id: &str, request: Request, token: Token) {
        let noted =
            self.entries.get_mut(id).map_or(Ok(()), |entry| entry.note_connection(&request));
        match self.validate(id, &request).and(noted) {
            Ok(()) => self.handle(now, &id.into(), request, vec![token]),
            Err(error) => self.respond([token], Response::Failed(error)),
        }
    }

    fn validate(&self, id: &str, request: &Request) -> Result<(), ErrorCode> {
        self.phase.require_active()?;
        validate_id(id)?;
        match request {
            Request::Init(init)
                if !(1..=self.settings.timeout_ms_max).contains(&init.timeout_ms) =>
            {
                Err(ErrorCode::InvalidTransactionTimeout)
            }
            _ => Ok(()),
        }
    }

    fn handle(&mut self, now: Now, id: &TransactionalId, request: Request, mut tokens: Vec<Token>) {
        if let Some(entry) = self.entries.get_mut(id)
            && entry.pending.is_some()
        {
            if let Err(error) = entry.wait(request, &mut tokens) {
                self.respond(tokens, Response::Failed(error));
            }
            return;
        }
        if self.entries.get(id).is_some_and(|entry| entry.may_be_late(&request)) {
            return self.respond(tokens, Response::Failed(ErrorCode::NetworkException));
        }
        let transaction = self.entries.get(id).and_then(|entry| entry.transaction.as_ref());
        let decision = match transaction {
            Some(transaction) => transaction.decide(&request, now.wall),
            None => self.decide_first(id, &request, now),
        };
        match decision {
            Ok(Decision::Change(next)) => {
                let Ok(_reserved) = self.reserve(id, &request.owner(), &next) else {
                    return self.respond(tokens, Response::Failed(ErrorCode::PolicyViolation));
                };
                let response = Response::Done(next.current_producer());
                self.change(id, Pending { next: Some(next), tokens, response });
            }
            Ok(Decision::AbortFirst(next)) => {
                let response = Response::Failed(ErrorCode::ConcurrentTransactions);
                self.change(id, Pending { next: Some(next), tokens, response });
            }
            Ok(Decision::Done(producer)) => self.respond(tokens, Response::Done(producer)),
            Ok(Decision::NeedsProducerId) => self.respond(tokens, Response::NeedsProducerId),
            Err(error) => self.respond(tokens, Response::Failed(error)),
        }
    }

    /// Decides about a request with an unknown transactional ID.
    fn decide_first(&self, id: &str, request: &Request, now: Now) -> Result<Decision, ErrorCode> {
        if let Request::End(end) = request
            && let Some(producer) = self.last_commits.confirm(id, end)
        {
            return Ok(Decision::Done(producer));
        }
        let Request::Init(init) = request else { return Err(ErrorCode::InvalidProducerIdMapping) };
        Ok(Decision::Change(Transaction::new(init, now.wall)))
    }

    /// Admits the change that `user` has requested. Creates the entry if there is none, and gives an
    /// entry without an owner to `user`. The result holds the growth until the entry is charged.
    fn reserve(
        &mut self,
        id: &TransactionalId,
        user: &Owner,
        next: &Transaction,
    ) -> Result<Charge, OverBudget> {
        let Some(entry) = self.entries.get_mut(id) else {
            if !self.budgets.admits_id(id, user) {
                return Err(OverBudget);
            }
            let reserved = self.budgets.bytes.take(user, id_bytes(id, user))?;
            self.entries.insert(Arc::clone(id), Entry::new(&self.budgets, user));
            return Ok(reserved);
        };
        let present = entry.transaction.as_ref().map_or(0, transaction_bytes);
        let growth = transaction_bytes(next).saturating_sub(present);
        if *entry.owner() != Owner::Unknown {
            return self.budgets.take_growth(entry.owner(), growth);
        }
        let reserved = self.budgets.take_growth(user, growth)?;
        entry.transfer(user);
        Ok(reserved)
    }

    /// Must follow each change of the durable or the pending state of an entry.
    fn recharge(&mut self, id: &str) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        entry.recharge(id);
    }

    /// Removes an entry from memory. Returns its owner.
    fn remove(&mut self, id: &TransactionalId) -> Owner {
        let entry = self.entries.remove(id).expect("an entry stays while its append runs");
        if let Some(timer) = entry.timer {
            self.timers.cancel(timer, Arc::clone(id));
        }
        entry.owner().clone()
    }

    /// All markers of a transaction are durable.
    pub fn on_markers_written(&mut self, now: Now, work: &MarkerWork) {
        if self.is_writing(work)
            && let Some(entry) = self.entries.get_mut(&work.id)
        {
            entry.are_markers_written = true;
            self.complete(now, &work.id);
        }
    }

    /// Whether these markers are still needed. After another election, the coordinator starts to
    /// write them again.
    pub fn is_writing(&self, work: &MarkerWork) -> bool {
        let is_same = |entry: &Entry| {
            let transaction = entry.transaction.as_ref();
            let is_preparing = transaction.is_some_and(|transaction| {
                let producer = (work.producer_id, work.producer_epoch);
                transaction.state.is_preparing()
                    && transaction.producer == producer
                    && transaction.marker_number() == work.number
            });
            is_preparing && !entry.are_markers_written
        };
        self.phase == Phase::Active
            && self.leader_epoch.0 == work.coordinator_epoch
            && self.entries.get(&work.id).is_some_and(is_same)
    }

    /// Evicts a transactional ID, unless it was used after `unused_since`. Its last commit can still
    /// be repeated.
    pub fn remove_unused(&mut self, id: &TransactionalId, unused_since: TimestampMs) {
        let found = self.entries.get(id).and_then(Entry::unused_since);
        if found == Some(unused_since) {
            let transaction = self.entries.get(id).and_then(|entry| entry.transaction.as_ref());
            let next = transaction.and_then(Transaction::evicted);
            self.change_unasked(id, next);
        }
    }

    /// DeleteUnused, for one ID: evicts it if it belongs to `owner` and was not used after `until`.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND, INVALID_TXN_STATE if it is in use, and the coordinator's own state.
    pub fn remove_idle(
        &mut self,
        id: &str,
        owner: &Owner,
        until: TimestampMs,
    ) -> Result<(), ErrorCode> {
        self.phase.require_active()?;
        let entry = self
            .entries
            .get(id)
            .filter(|entry| entry.owner() == owner && entry.state() != TransactionState::Dead);
        let unused_since = entry.ok_or(ErrorCode::TransactionalIdNotFound)?.unused_since();
        let unused_since = unused_since.filter(|since| *since <= until);
        self.remove_unused(&id.into(), unused_since.ok_or(ErrorCode::InvalidTxnState)?);
        Ok(())
    }

    /// Nothing waits for these appends. If one fails, the next coordinator repeats it.
    fn forget_commits(&mut self, ids: Vec<TransactionalId>) {
        for id in ids {
            self.append(&id, None);
        }
    }

    fn complete(&mut self, now: Now, id: &TransactionalId) {
        let transaction = self.entries.get(id).and_then(|entry| entry.transaction.as_ref());
        if let Some(next) = transaction.map(|transaction| transaction.completed(now.wall)) {
            self.change_unasked(id, Some(next));
        }
    }

    /// Appends a change that the coordinator itself has decided. `None` removes the ID.
    fn change_unasked(&mut self, id: &TransactionalId, next: Option<Transaction>) {
        // Nobody receives the response.
        let response = Response::Failed(ErrorCode::None);
        self.change(id, Pending { next, tokens: Vec::new(), response });
    }

    fn change(&mut self, id: &TransactionalId, pending: Pending) {
        self.removing += usize::from(pending.is_removal());
        let append = self.append(id, pending.next.clone());
        let entry = self.entries.get_mut(id).expect("only an entry can change");
        assert!(entry.pending.is_none(), "a transactional ID has one running append");
        entry.pending = Some(pending);
        self.appends.insert(append, Arc::clone(id));
        self.recharge(id);
    }

    /// The record replaces all that the log has of this ID, also its last commit.
    fn append(&mut self, id: &str, value: Option<Transaction>) -> AppendId {
        self.last_commits.remove(id);
        let owner = self.entries.get(id).map_or(Owner::Unknown, |entry| entry.owner().clone());
        let record = TransactionRecord { transactional_id: id.to_owned(), value, owner };
        let append = AppendId(self.next_append);
        self.next_append += 1;
        self.effects.push_back(Effect::Append { id: append, records: vec![record] });
        append
    }

    /// A state is durable. Starts what has to follow.
    fn enter(&mut self, now: Now, id: &TransactionalId, next: Transaction) {
        let entry = self.entries.get_mut(id).expect("only an entry has a state");
        let was_ongoing = entry.state() == TransactionState::Ongoing;
        let state = next.state;
        match state {
            TransactionState::Ongoing if was_ongoing => {}
            TransactionState::Ongoing => {
                // Only the remaining time counts if the transaction began with another coordinator.
                let started_at = next.started_at.unwrap_or(now.wall);
                let elapsed_ms = now.wall.0.saturating_sub(started_at.0).max(0);
                let remaining_ms = i64::from(next.timeout_ms).saturating_sub(elapsed_ms);
                entry.deadline = Some(now.monotonic.after(remaining_ms));
            }
            _ => entry.deadline = None,
        }
        if state.is_preparing() {
            entry.are_markers_written = false;
            let work = MarkerWork {
                id: Arc::clone(id),
                producer_id: next.producer.0,
                producer_epoch: next.producer.1,
                coordinator_epoch: self.leader_epoch.0,
                is_commit: state == TransactionState::PrepareCommit,
                transaction_version: next.transaction_version,
                number: next.marker_number(),
                partitions: next.partition_names(),
                next_operation: entry.next_operation,
            };
            self.effects.push_back(Effect::Event(TransactionEvent::WriteMarkers(work)));
        }

        if entry.transaction.as_ref().is_some_and(|known| known.producer != next.producer) {
            // The new epoch fences all earlier requests.
            entry.connection = None;
            entry.adding_connection = None;
            entry.loaded_at = None;
        }
        entry.transaction = Some(next);
        self.recharge(id);
        self.arm(id);
    }

    /// Sets a timer for the deadline of an entry, unless an earlier timer exists.
    fn arm(&mut self, id: &TransactionalId) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if let Some(deadline) = entry.deadline
            && entry.timer.is_none_or(|timer| deadline < timer)
        {
            if let Some(later) = entry.timer.replace(deadline) {
                self.timers.cancel(later, Arc::clone(id));
            }
            self.timers.arm(deadline, Arc::clone(id));
        }
    }

    fn on_deadline(&mut self, now: Now, id: &TransactionalId) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if entry.pending.is_some() {
            // The append decides whether the transaction still has to be aborted.
            entry.deadline = Some(now.monotonic.after(RETRY_MS));
            return self.arm(id);
        }
        entry.deadline = None;
        let are_markers_written = entry.are_markers_written;
        let Some(transaction) = &entry.transaction else { return };
        let is_ignored = sabotage::is_on(Sabotage::IgnoreTransactionTimeout);
        if transaction.state == TransactionState::Ongoing && !is_ignored {
            let next = transaction.aborted_by_coordinator(now.wall);
            self.change_unasked(id, Some(next));
        } else if transaction.state.is_preparing() && are_markers_written {
            self.complete(now, id);
        }
    }

    fn on_change_durable(
        &mut self,
        now: Now,
        id: &TransactionalId,
        next: Option<Transaction>,
        is_unasked: bool,
    ) {
        let event = match next {
            None => {
                self.remove(id);
                TransactionEvent::Expired { id: Arc::clone(id) }
            }
            Some(evicted) if evicted.state == TransactionState::Dead => {
                let owner = self.remove(id);
                self.last_commits.insert(Arc::clone(id), &evicted, owner);
                let bytes_max = self.budgets.bytes.limit() / self.partition_count as u64;
                let excess = self.last_commits.excess(bytes_max);
                self.forget_commits(excess);
                TransactionEvent::Expired { id: Arc::clone(id) }
            }
            Some(next) => {
                // Without a request, the coordinator aborts a transaction only after its timeout.
                if is_unasked && next.state == TransactionState::PrepareAbort {
                    let event = TransactionEvent::TimedOut { id: Arc::clone(id) };
                    self.effects.push_back(Effect::Event(event));
                }
                let was_preparing = self.entries.get(id).is_some_and(|e| e.state().is_preparing());
                let is_commit = next.state.is_commit().filter(|_| was_preparing);
                if let Some(entry) = self.entries.get_mut(id)
                    && next.state == TransactionState::Ongoing
                    && entry.state() != TransactionState::Ongoing
                {
                    entry.next_operation = self.next_operation;
                }
                self.enter(now, id, next);
                let Some(is_commit) = is_commit else { return };
                TransactionEvent::Completed { id: Arc::clone(id), is_commit }
            }
        };
        self.effects.push_back(Effect::Event(event));
    }

    fn on_change_failed(&mut self, now: Now, id: &TransactionalId, is_unasked: bool) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if entry.transaction.is_none() {
            self.remove(id);
        } else if is_unasked {
            entry.deadline = Some(now.monotonic.after(RETRY_MS));
            self.arm(id);
        }
        if !sabotage::is_on(Sabotage::ChargeFailedChanges) {
            self.recharge(id);
        }
    }

    fn respond(&mut self, tokens: impl IntoIterator<Item = Token>, response: Response) {
        let responses = tokens.into_iter().map(|token| Effect::Response { token, response });
        self.effects.extend(responses);
    }
}

impl StateMachine for TransactionMachine {
    type Record = TransactionRecord;
    type Replay = Replay;
    type Response = Response;
    type Event = TransactionEvent;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn on_leader_epoch(&mut self, epoch: LeaderEpoch) {
        self.leader_epoch = epoch;
    }

    fn on_elected(&mut self) {
        self.on_resigned();
        self.phase = Phase::Loading;
    }

    fn on_loaded(&mut self, now: Now, replay: Replay, _is_live: impl Fn(&str, TopicId) -> bool) {
        assert_eq!(self.phase, Phase::Loading, "a coordinator loads once for each election");
        self.phase = Phase::Active;
        for (id, (transaction, owner)) in replay.transactions {
            let id = TransactionalId::from(id);
            let owner =
                if sabotage::is_on(Sabotage::ForgetOwners) { Owner::Unknown } else { owner };
            if transaction.state == TransactionState::Dead {
                self.last_commits.insert(id, &transaction, owner);
            } else {
                self.entries.insert(Arc::clone(&id), Entry::new(&self.budgets, &owner));
                self.enter(now, &id, transaction);
            }
        }

        for entry in self.entries.values_mut() {
            entry.loaded_at = Some(now.monotonic);
        }
        if sabotage::is_on(Sabotage::ForgetMarkers) {
            self.effects.retain(|effect| !matches!(effect, Effect::Event(_)));
        }
    }

    fn owner_of(&self, id: AppendId) -> Option<&Owner> {
        self.entries.get(self.appends.get(&id)?).map(Entry::owner)
    }

    fn needs_owner_headers(&self) -> bool {
        false
    }

    fn on_resigned(&mut self) {
        self.phase = Phase::Resigned;
        self.last_commits = LastCommits::default();
        self.removing = 0;
        self.appends.clear();
        self.timers.clear();
        for entry in std::mem::take(&mut self.entries).into_values() {
            self.respond(entry.into_tokens(), Response::Failed(ErrorCode::NotCoordinator));
        }
    }

    fn on_appended(&mut self, now: Now, append: AppendId, result: Result<(), ErrorCode>) {
        let Some(id) = self.appends.remove(&append) else { return };
        let entry = self.entries.get_mut(&id).expect("an entry stays while its append runs");
        let pending = entry.pending.take().expect("the append belongs to this change");
        let waiting = entry.take_waiting();
        self.removing -= usize::from(pending.is_removal());
        let is_unasked = pending.tokens.is_empty();
        match result {
            Ok(()) => {
                self.respond(pending.tokens, pending.response);
                self.on_change_durable(now, &id, pending.next, is_unasked);
            }
            Err(error) => {
                self.respond(pending.tokens, Response::Failed(coordinator_error(error)));
                self.on_change_failed(now, &id, is_unasked);
            }
        }
        for (request, tokens) in waiting {
            self.handle(now, &id, request, tokens);
        }
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.timers.next()
    }

    fn on_tick(&mut self, now: Now) {
        while let Some((_, id)) = self.timers.pop_due(now.monotonic) {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            entry.timer = None;
            if entry.deadline.is_some_and(|deadline| deadline <= now.monotonic) {
                self.on_deadline(now, &id);
            } else {
                self.arm(&id);
            }
        }
    }

    fn on_expiry_check(&mut self, now: Now, _is_live: impl Fn(&str, TopicId) -> bool) {
        let expiration_ms = self.settings.id_expiration_ms;
        let is_expired = |entry: &Entry| {
            let unused_since = entry.unused_since();
            unused_since.is_some_and(|since| now.wall.0.saturating_sub(since.0) >= expiration_ms)
        };
        let expired = self.entries.iter().filter(|(_, entry)| is_expired(entry));
        let expired: Vec<TransactionalId> = expired.map(|(id, _)| Arc::clone(id)).collect();
        for id in expired {
            self.change_unasked(&id, None);
        }
        let expired =
            self.last_commits.until(TimestampMs(now.wall.0.saturating_sub(expiration_ms)));
        self.forget_commits(expired);
    }

    fn on_metadata(&mut self, image: &Arc<MetadataImage>) {
        let topic = image.topic(TRANSACTION_STATE);
        self.partition_count = topic.map_or(1, |topic| topic.partitions.len().max(1));
        self.next_operation = image.history().next_id();
    }

    fn on_cluster_settings(&mut self, settings: &ConfigLayers<'_>) {
        Arc::make_mut(&mut self.settings).id_expiration_ms =
            settings.broker_integer("transactional.id.expiration.ms");
    }

    fn expiration_ms(&self) -> i64 {
        self.settings.id_expiration_ms
    }

    fn usage(&self) -> Usage {
        Usage { entries: self.entries.len() - self.removing, members: 0 }
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }
}

fn validate_id(id: &str) -> Result<(), ErrorCode> {
    let is_valid = !id.is_empty() && id.len() <= TRANSACTIONAL_ID_BYTES_MAX;
    if is_valid { Ok(()) } else { Err(ErrorCode::InvalidRequest) }
}

/// The error code for the client when an append has failed, as in Kafka.
fn coordinator_error(append: ErrorCode) -> ErrorCode {
    match append {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => ErrorCode::UnknownServerError,
        other => other,
    }
}
