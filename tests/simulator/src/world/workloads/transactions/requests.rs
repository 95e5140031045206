//! The steps of the producers: their requests, and the responses.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::api_versions::ApiVersionsRequest;
use varve_protocol::records::{
    BatchBuilder, Compression, NewRecord, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::CheckResult;

use super::{IDS, Producer, Request, Step, Transaction, TransactionEvent, Transactions, id_name};
use super::{TransactionRequest, TransactionResponse};
use crate::world::connections::Route;
use crate::world::workloads::administrator::partition_for;
use crate::world::workloads::clients::{ClientEvent, PRODUCERS};
use crate::world::{Event, World};

/// How long a producer waits for a response.
const PATIENCE_US: u64 = 1_500_000;

/// The average pause between two steps.
const STEP_PAUSE_US: u64 = 20_000;
/// The average pause between two transactions.
const TRANSACTION_PAUSE_US: u64 = 500_000;
/// The average pause before a step is repeated.
const RETRY_PAUSE_US: u64 = 50_000;
/// The limit for producers with one transactional ID. Without a coordinator nobody fences them, so
/// their number would grow exponentially.
const COMPETITORS_MAX: usize = 8;

impl World {
    pub(crate) fn begin_transactions(&mut self) {
        if !self.profile.transactions {
            return;
        }
        for id in 0..IDS {
            let delay_us = 1_000_000 + self.random.below(500_000);
            self.transaction_event(delay_us, TransactionEvent::Start(id));
        }
        self.transaction_event(1_500_000, TransactionEvent::Read);
    }

    pub(crate) fn on_transaction_event(&mut self, event: TransactionEvent) -> CheckResult {
        match event {
            TransactionEvent::Start(id) => {
                self.transactions.producers.push(Producer::new(id));
                self.take_step(self.transactions.producers.len() - 1);
                Ok(())
            }
            TransactionEvent::Act(index) => {
                self.take_step(index);
                Ok(())
            }
            TransactionEvent::Arrive { number } => {
                self.on_step_arrived(number);
                Ok(())
            }
            TransactionEvent::Response { number, response } => {
                self.on_step_response(number, response)
            }
            TransactionEvent::RepeatMarker(tp, request) => {
                if !self.is_healed {
                    let route = Route::to(self.look_up(tp));
                    self.request(route, &request, |_, _| Ok(()));
                }
                Ok(())
            }
            TransactionEvent::Read => self.read_offsets(),
        }
    }

    pub(super) fn transaction_event(&mut self, delay_us: u64, event: TransactionEvent) {
        self.after(delay_us, Event::Client(ClientEvent::Transaction(event)));
    }

    fn take_step(&mut self, index: usize) {
        let administrator = &self.clients.administrator;
        let topics = [
            &administrator.transaction_partitions,
            &administrator.coordinator_partitions,
            &administrator.group_partitions,
        ];
        if topics.iter().any(|tps| tps.is_empty()) {
            self.transaction_event(200_000, TransactionEvent::Act(index));
            return;
        }
        let producer = &self.transactions.producers[index];
        if producer.is_gone || (!self.is_healed && self.disturb_producer(index)) {
            return;
        }
        if !self.transactions.producers[index].steps.is_empty() || self.begin_transaction(index) {
            self.send_step(index);
        }
    }

    /// A producer may crash, pause or get a competitor. Returns whether it takes no step now.
    fn disturb_producer(&mut self, index: usize) -> bool {
        let id = self.transactions.producers[index].id;
        match self.random.below(120) {
            0 | 1 => {
                let line = format_args!("transactional producer {index} crashes");
                self.trace.line(self.now_us, line);
                self.transactions.producers[index].is_gone = true;
                let delay_us = self.random.below(5_000_000);
                self.transaction_event(delay_us, TransactionEvent::Start(id));
                true
            }
            2 => {
                let pause_us = self.random.below(3_000_000);
                self.transaction_event(pause_us, TransactionEvent::Act(index));
                true
            }
            3 | 4 if self.transactions.running(id) < COMPETITORS_MAX => {
                self.transaction_event(0, TransactionEvent::Start(id));
                false
            }
            _ => false,
        }
    }

    /// Returns whether the producer has begun another transaction.
    fn begin_transaction(&mut self, index: usize) -> bool {
        let transactions = &mut self.transactions;
        let is_abandoned = transactions.is_stopped;
        if is_abandoned && !std::mem::take(&mut transactions.abandons) {
            return false;
        }
        if is_abandoned {
            self.coverage.hit(Branch::TransactionAbandoned);
        }
        let number = transactions.next_transaction;
        transactions.next_transaction += 1;
        let producer = &mut transactions.producers[index];
        let group = id_name(producer.id);
        let offsets = partition_for(&self.clients.administrator.group_partitions, &group).partition;
        let is_commit = self.is_healed || !self.random.one_in(4);
        let is_commit = (!is_abandoned).then_some(is_commit);
        let transaction = Transaction { number, begun_us: self.now_us, ..Transaction::default() };
        producer.begin(transaction, offsets.0, is_commit, &mut self.random);
        self.invariants.transactions.on_begun(number, producer.id);
        true
    }

    fn send_step(&mut self, index: usize) {
        let (tp, body) = self.step_request(index);
        let machine = self.look_up(tp);
        let number = self.transactions.requests.len() as u64;
        let line = format_args!(
            "transactional producer {index} sends {number} to {}: {:?}, transaction {}",
            machine + 1,
            self.transactions.producers[index].steps.front(),
            self.transactions.producers[index].transaction.number
        );
        self.trace.line(self.now_us, line);
        let producer = &mut self.transactions.producers[index];
        producer.request = Some(number);
        let keeps_connection = !producer.is_version_2() && body.batch.is_none();
        let mut route = Route::to(machine);
        if keeps_connection {
            route = route.pipeline(
                PRODUCERS + *producer.connections.get_or_insert(self.transactions.requests.len()),
            );
        }
        let is_end = keeps_connection && matches!(body.step, Step::End { .. });
        self.transactions.requests.push(Request { producer: index, route, body });
        let mut delay_us = self.random.skewed(self.profile.latency_us);
        if !self.is_healed && self.random.one_in(40) {
            delay_us += self.random.between(500_000, 2_500_000);
        }
        if keeps_connection && !self.connections.is_open(route) {
            self.connect_and_send(route, number, delay_us);
        } else if is_end && !self.is_healed && self.random.one_in(3) {
            self.transactions.producers[index].held = Some(number);
            return self.transaction_event(
                delay_us,
                TransactionEvent::Response { number, response: None },
            );
        } else {
            self.transaction_event(delay_us, TransactionEvent::Arrive { number });
        }
        if !keeps_connection && !self.is_healed && self.random.one_in(12) {
            // The request arrives once more, as after a broken connection.
            delay_us += self.random.below(2_000_000);
            self.transaction_event(delay_us, TransactionEvent::Arrive { number });
        }
        self.transaction_event(PATIENCE_US, TransactionEvent::Response { number, response: None });
    }

    /// Clients send their first request after the response to ApiVersions, unless they have given up by then.
    fn connect_and_send(&mut self, route: Route, number: u64, delay_us: u64) {
        self.request(route.version(0), &ApiVersionsRequest::default(), move |world, response| {
            if response.is_none() {
                return world.on_transacted(route.machine, number, None);
            }
            let producer =
                &world.transactions.producers[world.transactions.request(number).producer];
            if producer.request == Some(number) {
                world.transaction_event(delay_us, TransactionEvent::Arrive { number });
            }
            Ok(())
        });
    }

    /// The request for the present step, and the partition whose leader handles it.
    fn step_request(&mut self, index: usize) -> (TopicIdPartition, TransactionRequest) {
        let timestamp = self.timestamp();
        let value_bytes = self.random.between(1, self.profile.value_bytes_max);
        let administrator = &self.clients.administrator;
        let producer = &mut self.transactions.producers[index];
        let name = id_name(producer.id);
        let step = producer.steps.front().cloned().expect("a producer acts while it has steps");
        let (mut tp, mut batch) =
            (partition_for(&administrator.coordinator_partitions, &name), None);
        match step {
            Step::Write { partition, count } => {
                tp = administrator.transaction_partitions[partition.unsigned_abs() as usize];
                batch = Some((tp, producer.batch(partition, count, value_bytes, timestamp)));
            }
            Step::CommitOffset { .. } => tp = partition_for(&administrator.group_partitions, &name),
            Step::End { is_commit: true } => {
                let Transaction { number, records, offsets, .. } = &producer.transaction;
                self.invariants.transactions.on_commit_requested(*number, *records, offsets);
            }
            _ => {}
        }
        let (identity, transaction) = (producer.identity, producer.transaction.number);
        (tp, TransactionRequest { step, identity, transaction, batch })
    }

    /// Handles the response of a broker.
    pub(super) fn on_transacted(
        &mut self,
        index: usize,
        number: u64,
        response: Option<TransactionResponse>,
    ) -> CheckResult {
        let id = self.machines[index].id;
        self.trace
            .line(self.now_us, format_args!("  {id} responds to step {number}: {response:?}"));
        match (&self.transactions.request(number).body.step, response) {
            (Step::Init { continues }, Some(Ok(identity))) if !self.has_lost_transactions() => {
                let tps = self.clients.administrator.transaction_partitions.iter();
                let ends = tps.map(|tp| (*tp, self.invariants.committed.end(*tp))).collect();
                self.invariants.transactions.on_initialized(identity, !continues, ends)?;
            }
            (Step::End { .. }, Some(Ok(identity))) => {
                self.invariants.transactions.on_new_epoch(identity);
            }
            _ => {}
        }
        let delay_us = self.random.skewed(self.profile.latency_us);
        self.transaction_event(delay_us, TransactionEvent::Response { number, response });
        Ok(())
    }

    /// A producer receives a response, or its request times out.
    fn on_step_response(
        &mut self,
        number: u64,
        response: Option<TransactionResponse>,
    ) -> CheckResult {
        let index = self.transactions.request(number).producer;
        let producer = &mut self.transactions.producers[index];
        if producer.is_gone || producer.request != Some(number) {
            return Ok(());
        }
        producer.request = None;
        let Some(Ok(identity)) = response else {
            self.on_step_failed(index, response.and_then(Result::err));
            return Ok(());
        };
        if std::mem::replace(&mut producer.identity, identity) != identity {
            producer.sequences.clear();
        }
        self.on_step_done(index)
    }

    fn on_step_done(&mut self, index: usize) -> CheckResult {
        let producer = &mut self.transactions.producers[index];
        let step = producer.steps.pop_front().expect("the step was in progress");
        let mut pause_us = STEP_PAUSE_US;
        match step {
            Step::Init { .. } | Step::Add { .. } => {}
            Step::Write { partition, count } => {
                producer.batch = None;
                *producer.sequences.entry(partition).or_insert(0) += count;
                producer.transaction.records += u64::from(count.unsigned_abs());
                if let Some(number) = producer.held.take() {
                    self.transaction_event(0, TransactionEvent::Arrive { number });
                }
            }
            Step::CommitOffset { partition } => {
                producer.transaction.offsets.insert(partition);
            }
            Step::End { is_commit } => {
                producer.on_ended();
                if !self.is_healed {
                    pause_us = TRANSACTION_PAUSE_US;
                }
                let Transaction { number, begun_us, .. } = producer.transaction;
                if is_commit {
                    self.coverage.hit(Branch::TransactionCommitted);
                    let committed_us = &mut self.transactions.committed_us[producer.id];
                    *committed_us = (*committed_us).max(Some(begun_us));
                } else {
                    self.coverage.hit(Branch::TransactionAborted);
                }
                if !self.has_lost_transactions() {
                    self.invariants.transactions.on_ended(number, is_commit)?;
                }
            }
        }
        let pause_us = self.random.skewed(pause_us);
        self.transaction_event(pause_us, TransactionEvent::Act(index));
        Ok(())
    }

    /// A step has failed. `None` means that there was no response.
    fn on_step_failed(&mut self, index: usize, error: Option<ErrorCode>) {
        let gives_up = self.random.one_in(2);
        let producer = &mut self.transactions.producers[index];
        let step = producer.steps.front().cloned();
        let can_abort = !matches!(step, Some(Step::Init { .. } | Step::End { .. }));
        if error.is_none() {
            producer.connections = None;
            // docs/explanation/guarantees.md: "A late TxnOffsetCommit arrives after the next
            // transaction has added the group".
            producer.needs_epoch |= matches!(step, Some(Step::CommitOffset { .. }));
        }
        match error {
            Some(ErrorCode::InvalidTxnState)
                if step == Some(Step::End { is_commit: false }) && !producer.is_version_2() =>
            {
                // The coordinator does not know the transaction, because no partition was added.
                producer.steps.pop_front();
                producer.on_ended();
            }
            None if can_abort && gives_up => producer.abort(),
            None => {}
            Some(error) if is_retriable(error) => {}
            Some(error) if can_abort && !is_fenced(error) => producer.abort(),
            Some(_) => return self.on_producer_fenced(index),
        }
        let pause_us = self.random.skewed(RETRY_PAUSE_US);
        self.transaction_event(pause_us, TransactionEvent::Act(index));
    }

    /// A producer cannot continue. The application starts another one, unless there is one already.
    fn on_producer_fenced(&mut self, index: usize) {
        self.trace.line(self.now_us, format_args!("transactional producer {index} is fenced"));
        let is_replaced = self.transactions.is_replaced(index);
        let producer = &mut self.transactions.producers[index];
        producer.is_gone = true;
        let id = producer.id;
        if matches!(producer.steps.front(), Some(Step::End { is_commit: true })) {
            self.coverage.hit(Branch::TransactionUnknown);
        }
        if is_replaced {
            self.coverage.hit(Branch::TransactionalProducerFenced);
        } else {
            let delay_us = self.random.skewed(RETRY_PAUSE_US);
            self.transaction_event(delay_us, TransactionEvent::Start(id));
        }
    }
}

/// Whether a producer was replaced, or its transaction has reached the timeout.
fn is_fenced(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
    )
}

fn is_retriable(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownTopicOrPartition
    )
}

impl Transactions {
    pub(super) fn request(&self, number: u64) -> &Request {
        &self.requests[usize::try_from(number).expect("it is an index")]
    }
}

impl Producer {
    /// The batch of the present step. It stays the same when the step is repeated.
    fn batch(
        &mut self,
        partition: i32,
        count: i32,
        value_bytes: u64,
        timestamp: TimestampMs,
    ) -> ValidatedBatch {
        if let Some(batch) = &self.batch {
            return batch.clone();
        }
        let padding = "x".repeat(usize::try_from(value_bytes).expect("it is small"));
        let Transaction { number, records, .. } = self.transaction;
        let mut builder = BatchBuilder::new(Compression::None);
        for record in records..records + u64::from(count.unsigned_abs()) {
            let value = format!("{number}/{record}/{padding}");
            let value = Some(value.as_bytes());
            let record = NewRecord { timestamp, value, ..NewRecord::default() };
            builder.push(record).expect("the record fits the batch");
        }
        let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
        let (producer_id, producer_epoch) = self.identity;
        builder.set_producer(producer_id, producer_epoch, sequence).set_transactional(true);
        let bytes = builder.build().expect("a batch can be built");
        let batch =
            validate_batch(bytes, &ValidationLimits::default()).expect("the batch is valid");
        self.batch = Some(batch.clone());
        batch
    }
}
