//! Requests of transactional producers. The tasks here do the same as the handlers in
//! [`crate::handlers::transactions`].

use std::future::Future;

use tokio::sync::oneshot;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{
    Acks, BrokerId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicIdPartition,
};
use varve_storage::{AppendError, AppendOrigin, TransactionCheck};

use super::super::coordinator_set::coordinator_now;
use super::super::membership::Phase;
use super::super::options::StartError;
use super::super::shard::Token;
use super::super::tasks::{AppendResult, BrokerRef};
use super::super::transactions::{TransactionRequest, TransactionResponse};
use super::super::wire::{Output, Packet};
use super::SimulatedBroker;
use super::pending_call::{Answered, Call, CallFor};
use crate::coordinator::groups::{TransactionalCommit, partition_of};
use crate::coordinator::transactions::{
    AddPartitions, End, Init, PartitionCodes, ProducerIdentity, Request, Response,
};
use crate::handlers::transactions::{
    NotAppended, Verified, has_partitions, is_not_ready, names, with_code,
};
use crate::metadata::CONSUMER_OFFSETS;
use crate::shard::{AppendItem, Command, ProduceError};
use crate::transaction_markers::{coordinator_epoch, coordinator_partition};

/// How long a coordinator on another broker may take to answer.
const ANSWER_MS_MAX: i64 = 2_000;
/// How long a request is repeated while the coordinator is not ready.
const RETRY_MS_MAX: i64 = 1_000;
const PAUSE_MS_MIN: i64 = 5;
const PAUSE_MS_MAX: i64 = 100;
/// The version of Produce whose error codes the simulated producers know.
const PRODUCE_VERSION: i16 = 12;

type Broker = BrokerRef<SimulatedBroker>;

impl SimulatedBroker {
    /// Handles a request of a transactional producer. The response is an [`Output::Transaction`]
    /// with the same number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn transact(&mut self, number: u64, request: TransactionRequest) -> Result<(), StartError> {
        if self.phase == Phase::Serving {
            self.follow_image();
            let broker = self.tasks.broker();
            let answer =
                async move { Answered::Transaction(number, respond(&broker, request).await) };
            self.calls.push(Call { to: CallFor::Itself, answer: Box::pin(answer) });
        }
        self.settle()
    }

    /// Starts a task without a response.
    pub(super) fn start_task(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let answer = async move {
            task.await;
            Answered::Nothing
        };
        self.calls.push(Call { to: CallFor::Itself, answer: Box::pin(answer) });
    }

    /// Handles a request of another broker, which asks whether partitions belong to a transaction.
    pub(super) fn on_partition_check(
        &mut self,
        to: CallFor,
        number: u64,
        request: AddPartitionsToTxnTransaction,
    ) {
        let broker = self.tasks.broker();
        self.call(to, async move {
            Packet::PartitionCodes(number, check_locally(&broker, request).await)
        });
    }

    pub(super) fn sleep(&mut self, ms: i64) -> oneshot::Receiver<()> {
        self.tasks.sleep(self.now.monotonic_ms + ms)
    }

    /// Appends a batch with `acks=all`.
    pub(super) fn start_append(
        &mut self,
        item: AppendItem,
        origin: AppendOrigin,
        timeout_ms: i64,
    ) -> oneshot::Receiver<AppendResult> {
        // A receiver without a sender gets an error.
        let Some(shard) = self.shard.clone() else { return oneshot::channel().1 };
        let number = self.next_number;
        self.next_number += 1;
        let answered = self.tasks.on_append(number);
        shard.command(Command::Append {
            items: vec![item],
            origin,
            acks: Acks::All,
            deadline_ms: self.now.monotonic_ms + timeout_ms,
            answer: Token::Task(number),
        });
        answered
    }

    /// Sends a request to another broker, which responds with a code for each partition.
    pub(super) fn request_codes(
        &mut self,
        to: BrokerId,
        packet: impl FnOnce(u64) -> Packet,
    ) -> oneshot::Receiver<PartitionCodes> {
        let Some(connection) = self.links.to(to) else { return oneshot::channel().1 };
        let number = self.next_number;
        self.next_number += 1;
        self.outputs.push_back(Output::Send(connection, packet(number)));
        let until_ms = self.now.monotonic_ms + ANSWER_MS_MAX;
        self.tasks.on_request(number, connection, until_ms)
    }

    /// The broker that coordinates a transactional ID.
    fn transaction_coordinator(&self, id: &str) -> Option<BrokerId> {
        coordinator_partition(&self.image, id)?.leader
    }
}

async fn respond(broker: &Broker, request: TransactionRequest) -> TransactionResponse {
    match request {
        TransactionRequest::Init { transactional_id, timeout_ms, expected, fresh } => {
            let init = Request::Init(Init { timeout_ms, expected, fresh });
            TransactionResponse::Producer(ask(broker, &transactional_id, init).await)
        }
        TransactionRequest::AddPartitions { transactional_id, producer, partitions } => {
            let names = partitions.clone();
            if !broker.with(move |broker| has_partitions(&broker.image, &names, &[])).await {
                return TransactionResponse::Done(Err(ErrorCode::UnknownTopicOrPartition));
            }
            let add = Request::AddPartitions(AddPartitions { producer, partitions });
            TransactionResponse::Done(ask(broker, &transactional_id, add).await.map(|_| ()))
        }
        TransactionRequest::Produce {
            transactional_id,
            partition,
            batch,
            adds_partition,
            timeout_ms,
        } => {
            let appended =
                produce(broker, (transactional_id, adds_partition), partition, batch, timeout_ms);
            let appended = appended.await.map_err(|error| error.code(PRODUCE_VERSION));
            TransactionResponse::Produced(appended)
        }
        TransactionRequest::CommitOffsets { transactional_id, commit, adds_partition } => {
            let committed = commit_offsets(broker, (transactional_id, adds_partition), commit);
            TransactionResponse::Done(committed.await)
        }
        TransactionRequest::End { transactional_id, producer, is_commit, bumps_epoch } => {
            let end = Request::End(End { producer, is_commit, bumps_epoch, fresh: None });
            TransactionResponse::Producer(ask(broker, &transactional_id, end).await)
        }
    }
}

/// Asks the transaction coordinator on this broker.
async fn ask(broker: &Broker, id: &str, request: Request) -> Result<ProducerIdentity, ErrorCode> {
    let id = id.to_owned();
    let asked = broker.with(move |broker| {
        let now = coordinator_now(broker.now);
        broker.transactions.ask(&id, request, now)
    });
    match asked.await?.await {
        Ok(Response::Done(producer)) => Ok(producer),
        Ok(Response::Failed(error)) => Err(error),
        // No run is long enough to use up the epochs of a producer.
        Ok(Response::NeedsProducerId) => Err(ErrorCode::CoordinatorNotAvailable),
        Err(_) => Err(ErrorCode::NotCoordinator),
    }
}

/// Appends a batch, once its partition is known to belong to the transaction.
async fn produce(
    broker: &Broker,
    (transactional_id, adds_partition): (String, bool),
    partition: TopicIdPartition,
    batch: ValidatedBatch,
    timeout_ms: i64,
) -> Result<Offset, NotAppended> {
    let producer = (batch.header.producer_id, batch.header.producer_epoch);
    let known = broker.with(move |broker| {
        let leader_epoch = broker.led(&partition, -1)?.role.leader_epoch;
        Ok::<_, ErrorCode>(broker.verified.find(&partition, producer, leader_epoch))
    });
    let verified = match known.await.map_err(NotAppended::Unverified)? {
        Some(verified) => verified,
        None => {
            let verified = verify(broker, (transactional_id, adds_partition), partition, producer);
            verified.await.map_err(NotAppended::Unverified)?
        }
    };
    let check = verified.check(adds_partition);
    let item = AppendItem { partition, batch, epoch: None, transaction: Some(check) };
    let appending =
        broker.with(move |broker| broker.start_append(item, AppendOrigin::Leader, timeout_ms));
    match appending.await.await.unwrap_or(Err(ProduceError::NotLeader)) {
        Ok(appended) => Ok(appended.base_offset),
        Err(ProduceError::Append(AppendError::TransactionNotVerified)) => {
            broker.with(move |broker| broker.verified.remove(&partition, producer.0)).await;
            Err(NotAppended::Outdated(producer.0))
        }
        Err(error) => Err(NotAppended::Failed(error)),
    }
}

/// Verifies that a partition belongs to the transaction.
async fn verify(
    broker: &Broker,
    (transactional_id, adds_partition): (String, bool),
    partition: TopicIdPartition,
    producer: ProducerIdentity,
) -> Result<Verified, ErrorCode> {
    let topic = broker.with(move |broker| {
        let topic = broker.image.topic_by_id(partition.topic_id);
        topic.map(|topic| topic.name.to_string())
    });
    let name = (topic.await.ok_or(ErrorCode::UnknownTopicOrPartition)?, partition.partition.0);
    let request =
        check_request((transactional_id, adds_partition), producer, name, partition.topic_id);
    let mut retries = CheckRetries::default();
    let (verified, code) = loop {
        // Read before the check: a marker above this offset may end the verified transaction.
        let replica = broker.with(move |broker| broker.led(&partition, -1)).await?;
        let verified = Verified {
            producer_epoch: producer.1,
            leader_epoch: replica.role.leader_epoch,
            from: replica.positions.log_end,
            coordinator_epoch: known_epoch(broker, &request).await,
        };
        let code = check(broker, &request).await;
        if !retries.next(broker, code).await {
            break (verified, code);
        }
    };
    if code != ErrorCode::None {
        return Err(code);
    }
    let confirmed = broker.with(move |broker| {
        let leader_epoch = broker.led(&partition, -1)?.role.leader_epoch;
        broker.verified.confirm(partition, producer.0, verified, leader_epoch)
    });
    confirmed.await
}

/// Stores offsets that become visible when the transaction commits.
async fn commit_offsets(
    broker: &Broker,
    transaction: (String, bool),
    commit: TransactionalCommit,
) -> Result<(), ErrorCode> {
    let (producer_id, producer_epoch) = (commit.producer_id, commit.producer_epoch);
    let group = commit.commit.group_id.clone();
    let partition = broker.with(move |broker| {
        let topic = broker.image.topic(CONSUMER_OFFSETS)?;
        let partition = PartitionIndex(partition_of(&group, topic.partition_count()));
        Some(TopicIdPartition { topic_id: topic.id, partition })
    });
    let partition = partition.await.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let name = (CONSUMER_OFFSETS.to_owned(), partition.partition.0);
    let request =
        check_request(transaction, (producer_id, producer_epoch), name, partition.topic_id);
    let mut retries = CheckRetries::default();
    loop {
        let replica = broker.with(move |broker| broker.replica(&partition)).await;
        let verified_from = replica.ok_or(ErrorCode::NotCoordinator)?.positions.high_watermark;
        let coordinator_epoch = known_epoch(broker, &request).await;
        let verified = TransactionCheck { verified_from, coordinator_epoch, starts_at_zero: false };
        let mut code = check(broker, &request).await;
        if code == ErrorCode::None {
            let commit = commit.clone();
            let committing = broker.with(move |broker| {
                let now = coordinator_now(broker.now);
                broker.coordinators.commit_in_transaction(commit, verified, now)
            });
            match committing.await?.await.unwrap_or(ErrorCode::NotCoordinator) {
                ErrorCode::None => return Ok(()),
                // A marker has ended this transaction, or the one before. The next check shows which.
                ErrorCode::InvalidTxnState => code = ErrorCode::ConcurrentTransactions,
                error => return Err(error),
            }
        }
        if !retries.next(broker, code).await {
            return Err(code);
        }
    }
}

fn check_request(
    (transactional_id, adds_partition): (String, bool),
    (ProducerId(producer_id), ProducerEpoch(producer_epoch)): ProducerIdentity,
    (name, partition): (String, i32),
    topic_id: TopicId,
) -> AddPartitionsToTxnTransaction {
    AddPartitionsToTxnTransaction {
        transactional_id,
        producer_id,
        producer_epoch,
        verify_only: !adds_partition,
        topics: vec![AddPartitionsToTxnTopic { name, partitions: vec![partition] }],
        topic_ids: vec![topic_id],
    }
}

/// The epoch of the coordinator in this broker's metadata.
async fn known_epoch(broker: &Broker, request: &AddPartitionsToTxnTransaction) -> i32 {
    let id = request.transactional_id.clone();
    broker.with(move |broker| coordinator_epoch(&broker.image, &id)).await
}

/// Asks the coordinator whether a partition belongs to a transaction.
async fn check(broker: &Broker, request: &AddPartitionsToTxnTransaction) -> ErrorCode {
    let id = request.transactional_id.clone();
    let found =
        broker.with(move |broker| (broker.options.id, broker.transaction_coordinator(&id))).await;
    let request = request.clone();
    let codes = match found {
        (own, Some(leader)) if own == leader => check_locally(broker, request).await,
        (_, Some(leader)) => {
            let asked = broker.with(move |broker| {
                let packet = |number| Packet::CheckPartitions(number, request);
                broker.request_codes(leader, packet)
            });
            asked.await.await.unwrap_or_default()
        }
        (_, None) => Vec::new(),
    };
    codes.first().map_or(ErrorCode::CoordinatorNotAvailable, |(_, code)| *code)
}

/// Asks the coordinator on this broker. All its errors are in the results of the partitions.
async fn check_locally(broker: &Broker, request: AddPartitionsToTxnTransaction) -> PartitionCodes {
    let AddPartitionsToTxnTransaction { transactional_id: id, verify_only, topics, .. } = request;
    let producer = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    let partitions = names(topics);
    let (names, topic_ids) = (partitions.clone(), request.topic_ids);
    let is_known = broker.with(move |broker| has_partitions(&broker.image, &names, &topic_ids));
    let checked = if !is_known.await {
        Err(ErrorCode::CoordinatorNotAvailable)
    } else if verify_only {
        let partitions = partitions.clone();
        let verified = broker.with(move |broker| {
            broker.transactions.machine(&id)?.verify(&id, producer, partitions)
        });
        verified.await
    } else {
        let add = AddPartitions { producer, partitions: partitions.clone() };
        let added = ask(broker, &id, Request::AddPartitions(add)).await;
        added.map(|_| with_code(partitions.clone(), ErrorCode::None))
    };
    checked.unwrap_or_else(|error| with_code(partitions, error))
}

/// Repeats a check while the coordinator is not ready.
#[derive(Debug)]
struct CheckRetries {
    waited_ms: i64,
    pause_ms: i64,
}

impl Default for CheckRetries {
    fn default() -> Self {
        Self { waited_ms: 0, pause_ms: PAUSE_MS_MIN }
    }
}

impl CheckRetries {
    /// Waits until the next attempt. Returns whether there is one.
    async fn next(&mut self, broker: &Broker, code: ErrorCode) -> bool {
        let pause_ms = self.pause_ms;
        if !is_not_ready(code) || self.waited_ms + pause_ms > RETRY_MS_MAX {
            return false;
        }
        // The timer exists as long as the broker.
        let _ = broker.with(move |broker| broker.sleep(pause_ms)).await.await;
        self.waited_ms += pause_ms;
        self.pause_ms = (pause_ms * 2).min(PAUSE_MS_MAX);
        true
    }
}
