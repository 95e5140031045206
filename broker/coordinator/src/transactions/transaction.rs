//! The durable state of a transactional ID, and what each request does to it.
//!
//! Functions of this module return the next state and change nothing. The state machine appends the
//! next state to the log and uses it once it is durable.
//!
//! The epoch of a producer increases when
//! - a producer calls InitProducerId,
//! - the coordinator aborts a transaction,
//! - a client with `transaction.version` 2 ends a transaction (KIP-890).
//!
//! The markers of the last two have the new epoch, so that partitions reject late records of the
//! ended transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_sabotage::{self as sabotage, Sabotage};

use super::producer_identity::ProducerIdentity;
use super::request::{AddPartitions, End, Init, Request};
use super::state::TransactionState;

/// Indexes of partitions by topic.
pub(super) type TopicPartitions = BTreeMap<String, BTreeSet<i32>>;

const FIRST_EPOCH: ProducerEpoch = ProducerEpoch(0);
/// The last epoch that a client receives. The one above it remains for the markers of the last
/// transaction, and to fence the producer.
pub(super) const CLIENT_EPOCH_MAX: ProducerEpoch = ProducerEpoch(i16::MAX - 1);
/// The client's `transaction.version` in the log if the markers have a new epoch. Kafka writes 0 for
/// all older versions.
const EPOCH_BUMP_VERSION: i8 = 2;

/// The last transaction of a transactional ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transaction {
    /// The producer of the transaction, with the epoch of its markers.
    pub(super) producer: ProducerIdentity,
    /// The producer before its epoch or ID changed. A request with this identity is a retry of the
    /// one that caused the change. `None` once the producer has used its new identity, or if another
    /// producer has fenced it.
    pub(super) last_producer: Option<ProducerIdentity>,
    /// The producer's ID after this transaction, if the current one has no epochs left.
    pub(super) next_producer_id: Option<ProducerId>,
    pub(super) timeout_ms: i32,
    pub(super) state: TransactionState,
    /// Invariant: empty unless the transaction is ongoing or its markers are being written.
    pub(super) partitions: TopicPartitions,
    pub(super) started_at: Option<TimestampMs>,
    pub(super) updated_at: TimestampMs,
    /// The `transaction.version` of the request that ended the transaction.
    pub(super) transaction_version: i8,
    /// The transactions that have ended without a new epoch. Logs compare it across epochs, so it never restarts.
    pub(super) ended_count: u64,
}

/// What to do about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Nothing has to change.
    Done(ProducerIdentity),
    /// The request succeeds when this state is durable.
    Change(Transaction),
    /// The ongoing transaction is aborted. The client has to repeat the request.
    AbortFirst(Transaction),
    /// The client has to get a new producer ID, which the request does not contain.
    NeedsProducerId,
}

impl Transaction {
    /// The state after the first InitProducerId.
    pub(super) fn new(init: &Init, now: TimestampMs) -> Self {
        Self {
            producer: (init.fresh, FIRST_EPOCH),
            last_producer: None,
            next_producer_id: None,
            timeout_ms: init.timeout_ms,
            state: TransactionState::Empty,
            partitions: TopicPartitions::new(),
            started_at: None,
            updated_at: now,
            transaction_version: 0,
            ended_count: 0,
        }
    }

    /// The number in the markers that are being written.
    pub(super) fn marker_number(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.ended_count).filter(|_| self.transaction_version < EPOCH_BUMP_VERSION)
    }

    /// The identity that the producer has to use next.
    pub(super) fn current_producer(&self) -> ProducerIdentity {
        self.next_producer_id.map_or(self.producer, |id| (id, FIRST_EPOCH))
    }

    /// Decides about a request of a producer.
    ///
    /// # Errors
    /// The error code for the client. The state stays as it is.
    pub(super) fn decide(
        &self,
        request: &Request,
        now: TimestampMs,
    ) -> Result<Decision, ErrorCode> {
        match request {
            Request::Init(init) => self.init(init, now),
            Request::AddPartitions(add) => self.add_partitions(add, now),
            Request::End(end) => self.end(end, now),
        }
    }

    fn init(&self, init: &Init, now: TimestampMs) -> Result<Decision, ErrorCode> {
        let is_retry = init.expected.is_some() && init.expected == self.last_producer;
        if !is_retry && init.expected.is_some_and(|expected| expected != self.current_producer()) {
            return Err(ErrorCode::ProducerFenced);
        }
        if self.state.is_preparing() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if self.state == TransactionState::Ongoing {
            let mut aborted = self.aborted_by_coordinator(now);
            if init.expected.is_none() {
                // The former producer must not continue, or each retry of the new one could find
                // another ongoing transaction.
                aborted.last_producer = None;
            }
            return Ok(Decision::AbortFirst(aborted));
        }
        let (id, epoch) = self.producer;
        let keeps_epoch = is_retry || sabotage::is_on(Sabotage::KeepEpochAtInit);
        let producer = if keeps_epoch && epoch <= CLIENT_EPOCH_MAX {
            self.producer
        } else if epoch >= CLIENT_EPOCH_MAX {
            (init.fresh, FIRST_EPOCH)
        } else {
            (id, ProducerEpoch(epoch.0 + 1))
        };
        let last_producer = init.expected;
        Ok(Decision::Change(Self {
            producer,
            last_producer,
            ended_count: self.ended_count,
            ..Self::new(init, now)
        }))
    }

    fn add_partitions(&self, add: &AddPartitions, now: TimestampMs) -> Result<Decision, ErrorCode> {
        self.check_producer(add.producer)?;
        if self.state.is_preparing() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if add.partitions.iter().all(|(topic, index)| self.contains(topic, *index)) {
            return Ok(Decision::Done(self.producer));
        }
        // Empty unless the transaction is ongoing.
        let mut partitions = self.partitions.clone();
        for (topic, index) in &add.partitions {
            partitions.entry(topic.clone()).or_default().insert(*index);
        }
        let is_ongoing = self.state == TransactionState::Ongoing;
        Ok(Decision::Change(Self {
            last_producer: None,
            state: TransactionState::Ongoing,
            partitions,
            started_at: if is_ongoing { self.started_at } else { Some(now) },
            updated_at: now,
            ..*self
        }))
    }

    fn end(&self, end: &End, now: TimestampMs) -> Result<Decision, ErrorCode> {
        // A client whose epoch increases with each transaction retries with the epoch before.
        let retried_as =
            if end.bumps_epoch { self.last_producer } else { Some(self.current_producer()) };
        if let Some(is_commit) = self.state.is_commit()
            && retried_as == Some(end.producer)
        {
            return self.retry_end(is_commit == end.is_commit);
        }
        self.check_producer(end.producer)?;
        match self.state {
            TransactionState::Ongoing => Ok(self.prepared(end, now)),
            TransactionState::PrepareCommit | TransactionState::PrepareAbort => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            // After an error, such a client does not know whether it has added partitions. The new
            // epoch fences its late requests.
            _ if end.bumps_epoch && !end.is_commit => Ok(self.aborted_without_partitions(end, now)),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// The transaction of this request has ended already: by an earlier request, or because of its
    /// timeout.
    fn retry_end(&self, has_same_outcome: bool) -> Result<Decision, ErrorCode> {
        if self.state.is_preparing() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if !has_same_outcome {
            return Err(ErrorCode::InvalidTxnState);
        }
        // The coordinator has aborted a transaction with the last epoch. The client needs a new
        // producer ID.
        if self.producer.1 > CLIENT_EPOCH_MAX {
            return Err(ErrorCode::ProducerFenced);
        }
        // The request may be for a later transaction, which another coordinator has begun. Only an
        // append shows that there is none.
        Ok(Decision::Change(self.clone()))
    }

    fn prepared(&self, end: &End, now: TimestampMs) -> Decision {
        let state = if end.is_commit {
            TransactionState::PrepareCommit
        } else {
            TransactionState::PrepareAbort
        };
        if !end.bumps_epoch || sabotage::is_on(Sabotage::KeepEpochAtEnd) {
            let unchanged = self.clone();
            return Decision::Change(Self {
                state,
                updated_at: now,
                transaction_version: 0,
                ended_count: self.ended_count.saturating_add(1),
                ..unchanged
            });
        }
        let is_exhausted = self.producer.1 >= CLIENT_EPOCH_MAX;
        if is_exhausted && end.fresh.is_none() {
            return Decision::NeedsProducerId;
        }
        let next_producer_id = end.fresh.filter(|_| is_exhausted);
        Decision::Change(Self { state, next_producer_id, ..self.with_next_epoch(now) })
    }

    /// No partition needs a marker, so the transaction is complete at once.
    fn aborted_without_partitions(&self, end: &End, now: TimestampMs) -> Decision {
        let mut next = self.with_next_epoch(now);
        if next.producer.1 > CLIENT_EPOCH_MAX {
            let Some(fresh) = end.fresh else { return Decision::NeedsProducerId };
            next.producer = (fresh, FIRST_EPOCH);
        }
        next.state = TransactionState::CompleteAbort;
        next.started_at = Some(now);
        Decision::Change(next)
    }

    /// The coordinator aborts the ongoing transaction, and fences its producer.
    pub(super) fn aborted_by_coordinator(&self, now: TimestampMs) -> Self {
        assert_eq!(self.state, TransactionState::Ongoing, "only ongoing transactions are aborted");
        Self { state: TransactionState::PrepareAbort, ..self.with_next_epoch(now) }
    }

    fn with_next_epoch(&self, now: TimestampMs) -> Self {
        let (id, epoch) = self.producer;
        Self {
            producer: (id, ProducerEpoch(epoch.0.saturating_add(1))),
            last_producer: Some(self.producer),
            updated_at: now,
            transaction_version: EPOCH_BUMP_VERSION,
            ..self.clone()
        }
    }

    /// The state after all markers are written.
    pub(super) fn completed(&self, now: TimestampMs) -> Self {
        let state = match self.state {
            TransactionState::PrepareCommit => TransactionState::CompleteCommit,
            TransactionState::PrepareAbort => TransactionState::CompleteAbort,
            state => unreachable!("no markers are written in the state {state:?}"),
        };
        Self {
            producer: self.current_producer(),
            next_producer_id: None,
            state,
            partitions: TopicPartitions::new(),
            updated_at: now,
            ..*self
        }
    }

    /// What remains of an evicted transactional ID: its last transaction, if that was committed.
    pub(super) fn evicted(&self) -> Option<Self> {
        (self.state == TransactionState::CompleteCommit)
            .then(|| Self { state: TransactionState::Dead, ..self.clone() })
    }

    /// Checks that a request comes from the producer that owns the transactional ID now.
    ///
    /// # Errors
    /// INVALID_PRODUCER_ID_MAPPING or PRODUCER_FENCED.
    pub(super) fn check_producer(&self, (id, epoch): ProducerIdentity) -> Result<(), ErrorCode> {
        let current = self.current_producer();
        if id != current.0 {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if epoch != current.1 || epoch > CLIENT_EPOCH_MAX {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(())
    }

    pub(super) fn contains(&self, topic: &str, index: i32) -> bool {
        self.partitions.get(topic).is_some_and(|indexes| indexes.contains(&index))
    }

    /// The partitions as a list.
    pub(super) fn partition_names(&self) -> Vec<(String, i32)> {
        let topics = self.partitions.iter();
        topics
            .flat_map(|(topic, indexes)| indexes.iter().map(|index| (topic.clone(), *index)))
            .collect()
    }

    /// Whether the last transaction has ended, with all its markers, or there was none.
    pub(super) fn has_ended(&self) -> bool {
        self.partitions.is_empty() && !self.state.is_preparing()
    }
}
