//! One state machine with its election, its pending requests and its queue of appends.
//!
//! [`CoordinatorCore`] decides what happens next. It has no clock, task or log. The broker
//! drives it.

use std::collections::{HashMap, VecDeque};

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{LeaderEpoch, Now, TopicId};

use super::batch::{LogAppend, Operation};
use super::state_machine::{AppendId, Effect, StateMachine, Token};

/// The coordinator of one partition. `R` receives the response to a request.
#[derive(Debug)]
pub struct CoordinatorCore<M: StateMachine, R> {
    machine: M,
    /// The leader epoch of the election; `None` while another broker leads the partition.
    epoch: Option<LeaderEpoch>,
    /// Whether the partition's log must be read.
    must_load: bool,
    requests: HashMap<Token, R>,
    next_token: u64,
    /// Appends in the order of their IDs, without the running one.
    queue: VecDeque<Operation>,
    /// The batches of the running append; empty if there is none. The next one starts after it.
    running: Vec<Vec<AppendId>>,
}

/// What the owner of a [`CoordinatorCore`] has to do.
#[derive(Debug)]
pub enum Output<M: StateMachine, R> {
    /// Respond to a request.
    Response(R, M::Response),
    /// Handle an event of the state machine.
    Event(M::Event),
    /// Count an append for an owner.
    Written { owner: Owner, bytes: usize, record_count: usize },
}

impl<M: StateMachine, R> CoordinatorCore<M, R> {
    /// A coordinator of a partition that another broker leads.
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            epoch: None,
            must_load: false,
            requests: HashMap::new(),
            next_token: 0,
            queue: VecDeque::new(),
            running: Vec::new(),
        }
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// The leader epoch of the election, if this broker leads the partition.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.epoch
    }

    /// This broker leads the partition in this epoch. Returns whether that is new.
    pub fn on_elected(&mut self, epoch: LeaderEpoch) -> bool {
        if self.epoch == Some(epoch) {
            return false;
        }
        self.epoch = Some(epoch);
        self.machine.on_leader_epoch(epoch);
        self.restart();
        true
    }

    /// Fails all pending requests, and reads the log once all its records are committed.
    fn restart(&mut self) {
        self.must_load = true;
        self.drop_appends();
        self.machine.on_elected();
    }

    /// Another broker leads the partition, or it was deleted. Returns whether that is new.
    pub fn on_resigned(&mut self) -> bool {
        if self.epoch.take().is_none() {
            return false;
        }
        self.must_load = false;
        self.drop_appends();
        self.machine.on_resigned();
        true
    }

    /// These appends belong to an earlier election. Their requests have failed.
    fn drop_appends(&mut self) {
        self.queue.clear();
        self.running.clear();
    }

    /// The epoch of the election whose log must be read.
    pub fn epoch_to_load(&self) -> Option<LeaderEpoch> {
        self.epoch.filter(|_| self.must_load)
    }

    /// The log is being read.
    pub fn on_load_started(&mut self) {
        self.must_load = false;
    }

    /// Whether the result of a load that started in `epoch` still counts.
    pub fn is_loading(&self, epoch: LeaderEpoch) -> bool {
        self.epoch == Some(epoch) && !self.must_load
    }

    /// The log has been read.
    pub fn on_loaded(
        &mut self,
        now: Now,
        replay: M::Replay,
        is_live: impl Fn(&str, TopicId) -> bool,
    ) {
        self.machine.on_loaded(now, replay, is_live);
    }

    /// The log cannot be read. It must be read again.
    pub fn on_load_failed(&mut self) {
        self.must_load = true;
    }

    /// Passes a request whose response follows later. Its response goes to `request`.
    pub fn ask(&mut self, request: R, input: impl FnOnce(&mut M, Token)) {
        let token = Token(self.next_token);
        self.next_token += 1;
        self.requests.insert(token, request);
        input(&mut self.machine, token);
    }

    /// The next thing to do. Call it after each input until it returns `None`, because it also
    /// queues the appends of the state machine.
    pub fn poll_output(&mut self) -> Option<Output<M, R>> {
        while let Some(effect) = self.machine.poll_effect() {
            let operation = match effect {
                Effect::Response { token, response } => match self.requests.remove(&token) {
                    Some(request) => return Some(Output::Response(request, response)),
                    None => continue,
                },
                Effect::Event(event) => return Some(Output::Event(event)),
                Effect::Append { id, records } => Operation::encode(id, None, &records),
                Effect::AppendInTransaction { id, transaction, records } => {
                    Operation::encode(id, Some(transaction), &records)
                }
                Effect::AppendMarker { id, marker } => Operation::marker(id, marker),
            };
            let Some(owner) = self.machine.owner_of(operation.id()) else {
                self.queue.push_back(operation);
                continue;
            };
            let needs_header = self.machine.needs_owner_headers();
            let operation = if needs_header { operation.with_owner(owner) } else { operation };
            let written = Output::Written {
                owner: owner.clone(),
                bytes: operation.size(),
                record_count: operation.record_count(),
            };
            self.queue.push_back(operation);
            return Some(written);
        }
        None
    }

    pub fn has_queued_appends(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Starts the next append, with as many operations as fit, if none is running. It may be appended
    /// only in the returned epoch: another coordinator may have written to the log since.
    pub fn start_append(&mut self) -> Option<(LeaderEpoch, LogAppend)> {
        let epoch = self.epoch.filter(|_| self.running.is_empty())?;
        let mut append = LogAppend::default();
        while let Some(operation) = self.queue.pop_front_if(|next| append.has_room_for(next)) {
            append.push(operation);
        }
        if append.is_empty() {
            return None;
        }
        self.running = append.ids_by_batch();
        Some((epoch, append))
    }

    /// The append with these operations has ended. `results` says for each of its batches whether it
    /// is durable. Has no effect if the append belongs to an earlier election.
    pub fn on_appended(&mut self, now: Now, ids: &[AppendId], results: &[Result<(), ErrorCode>]) {
        if !self.running.iter().flatten().eq(ids) {
            return;
        }
        assert_eq!(self.running.len(), results.len(), "each batch has a result");
        if M::NEEDS_ALL_RECORDS && results.iter().any(may_be_in_log) {
            return self.restart();
        }
        for (ids, result) in std::mem::take(&mut self.running).into_iter().zip(results) {
            for id in ids {
                self.machine.on_appended(now, id, *result);
            }
        }
    }
}

/// Whether a batch has failed, but may be committed later under the same leader.
fn may_be_in_log(result: &Result<(), ErrorCode>) -> bool {
    matches!(result, Err(ErrorCode::NotEnoughReplicasAfterAppend | ErrorCode::RequestTimedOut))
}
