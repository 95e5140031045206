//! Transactions: open ones, their producers, and how to end them.

use super::call::{ResponseOutcome, check};
use super::{Admin, is_target_unavailable};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use crate::record::TopicPartition;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest,
    ListTransactionsRequest, WriteTxnMarkersRequest,
    describe_producers::{ProducerState, TopicRequest},
    describe_transactions::TransactionState,
    write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic},
};

/// One line of a list of transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionListing {
    /// The transactional ID.
    pub transactional_id: String,
    /// The producer that uses it.
    pub producer_id: i64,
    /// The state in Kafka's terms, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// The broker that coordinates it.
    pub coordinator: i32,
}

/// The last transaction of a transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional ID.
    pub transactional_id: String,
    /// The producer that uses it.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// The state in Kafka's terms, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// How long a transaction may be open, in milliseconds.
    pub timeout_ms: i32,
    /// When it began, in milliseconds since 1970; `None` if there is no open transaction.
    pub start_ms: Option<i64>,
    /// The partitions that take part in it.
    pub partitions: Vec<TopicPartition>,
    /// The broker that coordinates it.
    pub coordinator: i32,
}

/// An idempotent or transactional producer that has written to a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerDescription {
    /// The ID that the cluster assigned to the producer.
    pub producer_id: i64,
    /// A higher epoch fences earlier producers with the same ID.
    pub producer_epoch: i32,
    /// The sequence of its last record.
    pub last_sequence: i32,
    /// The timestamp of its last batch, in milliseconds since 1970.
    pub last_timestamp_ms: i64,
    /// The epoch of the coordinator that ended its last transaction; -1 if there is none.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction, if there is one.
    pub transaction_start: Option<i64>,
}

impl Admin {
    /// Lists the transactional IDs of the cluster. `states` filters by Kafka's terms, and
    /// `producer_ids` by producer; empty means all.
    ///
    /// # Errors
    /// A broker's rejection, or a failed request.
    pub async fn list_transactions(
        &self,
        states: &[&str],
        producer_ids: &[i64],
    ) -> Result<Vec<TransactionListing>, AdminError> {
        const WHAT: &str = "listing transactions";
        let state_filters: Vec<String> = states.iter().map(|state| (*state).to_owned()).collect();
        let mut transactions = Vec::new();
        for broker in self.describe_cluster().await?.brokers {
            let request = |_version| ListTransactionsRequest {
                state_filters: state_filters.clone(),
                producer_id_filters: producer_ids.to_vec(),
                ..Default::default()
            };
            let listed = self
                .call(WHAT, Target::Broker(broker.id), request, |response, _| {
                    let context = ErrorContext { broker: Some(broker.id), ..Default::default() };
                    if let Some(state) = response.unknown_state_filters.first() {
                        let reason = format!("transactions have no state `{state}`");
                        return Err(AdminError::Argument { what: WHAT, reason });
                    }
                    match check(WHAT, response.error_code, None, context) {
                        Ok(()) => Ok(ResponseOutcome::Done(response.transaction_states)),
                        Err(error) => retry_or(error, response.error_code),
                    }
                })
                .await;
            let listed = match listed {
                Err(_) if !self.is_registered(broker.id) => continue,
                listed => listed?,
            };
            transactions.extend(listed.into_iter().map(|listed| TransactionListing {
                transactional_id: listed.transactional_id,
                producer_id: listed.producer_id,
                state: listed.transaction_state,
                coordinator: broker.id,
            }));
        }
        transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Ok(transactions)
    }

    /// The last transaction of a transactional ID.
    ///
    /// # Errors
    /// The coordinator's rejection, or a failed request.
    pub async fn describe_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<TransactionDescription, AdminError> {
        const WHAT: &str = "describing a transaction";
        let target = Target::TransactionCoordinator(transactional_id);
        let request = |_version| DescribeTransactionsRequest {
            transactional_ids: vec![transactional_id.to_owned()],
            ..Default::default()
        };
        self.call(WHAT, target, request, |mut response, attempt| {
            let subject = transactional_id.to_owned();
            let missing = AdminError::Missing { what: WHAT, subject };
            let described = response.transaction_states.pop().ok_or(missing)?;
            let context = ErrorContext::transactional_id(transactional_id);
            match check(WHAT, described.error_code, None, context) {
                Ok(()) => {
                    let coordinator = attempt.connection.broker().unwrap_or(-1);
                    let described = TransactionDescription::from_wire(described, coordinator);
                    Ok(ResponseOutcome::Done(described))
                }
                Err(error) => retry_or(error, described.error_code),
            }
        })
        .await
    }

    /// Aborts the open transaction of a transactional ID, if there is one, and fences its producer.
    /// Returns when the abort is complete.
    ///
    /// # Errors
    /// The coordinator's rejection, or a failed request.
    pub async fn fence_producer(&self, transactional_id: &str) -> Result<(), AdminError> {
        const WHAT: &str = "fencing a producer";
        let target = Target::TransactionCoordinator(transactional_id);
        let timeout_ms = self.client.cluster().timeout_ms();
        let request = |version| InitProducerIdRequest {
            transactional_id: Some(transactional_id.to_owned()),
            // Of the transactions of this producer, which begins none.
            transaction_timeout_ms: timeout_ms,
            // Earlier versions have no tagged fields.
            is_fencing: version >= 2,
            ..Default::default()
        };
        self.call(WHAT, target, request, |response, _| {
            let context = ErrorContext::transactional_id(transactional_id);
            match check(WHAT, response.error_code, None, context) {
                Ok(()) => Ok(ResponseOutcome::Done(())),
                Err(error) => retry_or(error, response.error_code),
            }
        })
        .await
    }

    /// The producers that have written to a partition lately, from its leader.
    ///
    /// # Errors
    /// The leader's rejection, or a failed request.
    pub async fn describe_producers(
        &self,
        partition: &TopicPartition,
    ) -> Result<Vec<ProducerDescription>, AdminError> {
        const WHAT: &str = "describing producers";
        let request = |_version| DescribeProducersRequest {
            topics: vec![TopicRequest {
                name: partition.topic.to_string(),
                partition_indexes: vec![partition.partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.call(WHAT, leader(partition), request, |response, _| {
            let mut partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
            let missing = || AdminError::Missing { what: WHAT, subject: partition.to_string() };
            let described = partitions.next().ok_or_else(missing)?;
            let context = ErrorContext::partition(&partition.topic, partition.partition);
            let message = described.error_message.as_deref();
            match check(WHAT, described.error_code, message, context) {
                Ok(()) => {
                    let producers = described.active_producers.into_iter();
                    let producers = producers.map(ProducerDescription::from_wire).collect();
                    Ok(ResponseOutcome::Done(producers))
                }
                Err(error) => retry_or(error, described.error_code),
            }
        })
        .await
    }

    /// Writes an abort marker for the open transaction of a producer in one partition. Only for
    /// transactions that their coordinator has forgotten: otherwise the partition may differ from
    /// the others of the transaction. Use [`fence_producer`](Self::fence_producer) for all others.
    ///
    /// # Errors
    /// The leader's rejection, or a failed request.
    pub async fn abort_hanging_transaction(
        &self,
        partition: &TopicPartition,
        producer: &ProducerDescription,
    ) -> Result<(), AdminError> {
        const WHAT: &str = "aborting a transaction";
        let producer_epoch = i16::try_from(producer.producer_epoch).map_err(|_| {
            let reason = format!("{} is no producer epoch", producer.producer_epoch);
            AdminError::Argument { what: WHAT, reason }
        })?;
        let marker = WritableTxnMarker {
            producer_id: producer.producer_id,
            producer_epoch,
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: partition.topic.to_string(),
                partition_indexes: vec![partition.partition],
                ..Default::default()
            }],
            // A producer without an earlier transaction has -1, which no coordinator has.
            coordinator_epoch: producer.coordinator_epoch.max(0),
            ..Default::default()
        };
        let request = |_version| WriteTxnMarkersRequest {
            markers: vec![marker.clone()],
            ..Default::default()
        };
        self.call(WHAT, leader(partition), request, |response, _| {
            let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
            let mut partitions = topics.flat_map(|topic| topic.partitions);
            let missing = || AdminError::Missing { what: WHAT, subject: partition.to_string() };
            let code = partitions.next().ok_or_else(missing)?.error_code;
            let context = ErrorContext::partition(&partition.topic, partition.partition);
            match check(WHAT, code, None, context) {
                Ok(()) => Ok(ResponseOutcome::Done(())),
                Err(error) => retry_or(error, code),
            }
        })
        .await
    }
}

fn leader(partition: &TopicPartition) -> Target<'_> {
    Target::Leader { topic: &partition.topic, partition: partition.partition }
}

/// Repeats the call if the coordinator or leader has moved, or is still completing a transaction.
fn retry_or<T>(error: AdminError, code: i16) -> Result<ResponseOutcome<T>, AdminError> {
    if is_target_unavailable(code) || code == ErrorCode::ConcurrentTransactions.code() {
        Ok(ResponseOutcome::Retry(error))
    } else {
        Err(error)
    }
}

impl TransactionDescription {
    fn from_wire(transaction: TransactionState, coordinator: i32) -> Self {
        let partitions = transaction.topics.into_iter().flat_map(|topic| {
            let name: Arc<str> = topic.topic.into();
            let partitions = topic.partitions.into_iter();
            partitions.map(move |partition| TopicPartition { topic: Arc::clone(&name), partition })
        });
        TransactionDescription {
            transactional_id: transaction.transactional_id,
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            state: transaction.transaction_state,
            timeout_ms: transaction.transaction_timeout_ms,
            start_ms: Some(transaction.transaction_start_time_ms).filter(|start| *start >= 0),
            partitions: partitions.collect(),
            coordinator,
        }
    }
}

impl ProducerDescription {
    fn from_wire(producer: ProducerState) -> Self {
        ProducerDescription {
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            last_sequence: producer.last_sequence,
            last_timestamp_ms: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_start: Some(producer.current_txn_start_offset).filter(|start| *start >= 0),
        }
    }
}
