//! AddPartitionsToTxn (API 24): adds partitions to the ongoing transaction. Brokers also use it to
//! verify that a partition belongs to a transaction.

use std::sync::Arc;

use varve_coordinator::transactions::AddPartitions;
use varve_groups::coordinator::transactions::marker_writer::PartitionName;
use varve_metadata::{MetadataImage, is_internal_topic};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
};
use varve_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use varve_protocol::vocabulary::{PartitionIndex, ProducerEpoch, ProducerId};

use super::partition_check::{check_locally, names, results_by_topic, with_code};
use super::{FENCED_VERSION_MIN, close_if_late, fencing_error};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AddPartitionsToTxnRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    /// Handles a client's request, which has one transaction.
    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let empty = empty_topics(&self.v3_and_below_topics);
        let partitions = names(self.v3_and_below_topics);
        let results = match reject(&broker.metadata.image(), &partitions) {
            Some(rejected) => rejected,
            None => {
                let id = &self.v3_and_below_transactional_id;
                let producer = (
                    ProducerId(self.v3_and_below_producer_id),
                    ProducerEpoch(self.v3_and_below_producer_epoch),
                );
                let add = AddPartitions {
                    producer,
                    partitions: partitions.clone(),
                    connection: context.connection_order(),
                    owner: context.gate.caller.owner(),
                };
                let added = broker.transactions.add_partitions(id, add);
                let error = context.remotely(added).await.err().unwrap_or(ErrorCode::None);
                close_if_late(context, id, error);
                let error = broker.redirect_without_lease(id, error);
                with_code(partitions, client_error(error, context.api_version))
            }
        };
        context.note_codes(results.iter().map(|(_, error)| error.code()));
        let mut topics = results_by_topic(results);
        topics.extend(empty);
        AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: topics,
            ..AddPartitionsToTxnResponse::default()
        }
    }
}

/// As in Kafka, the response also has the topics without partitions.
fn empty_topics(topics: &[AddPartitionsToTxnTopic]) -> Vec<AddPartitionsToTxnTopicResult> {
    let empty = topics.iter().filter(|topic| topic.partitions.is_empty());
    empty
        .map(|topic| AddPartitionsToTxnTopicResult {
            name: topic.name.clone(),
            results_by_partition: Vec::new(),
        })
        .collect()
}

/// Handles a request of another broker, which can have several transactions.
pub(crate) async fn handle_broker(
    broker: &Broker,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut results = Vec::with_capacity(request.transactions.len());
    for transaction in request.transactions {
        results.push(check_locally(broker, transaction).await);
    }
    AddPartitionsToTxnResponse {
        results_by_transaction: results,
        ..AddPartitionsToTxnResponse::default()
    }
}

/// The versions for clients have no TRANSACTION_ABORTABLE. Clients also abort the transaction after
/// OPERATION_NOT_ATTEMPTED.
fn client_error(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::TransactionAbortable => ErrorCode::OperationNotAttempted,
        error => fencing_error(error, version, FENCED_VERSION_MIN),
    }
}

/// Returns the errors of all partitions if one of them cannot be in a transaction. The request then
/// changes nothing.
fn reject(
    image: &MetadataImage,
    partitions: &[PartitionName],
) -> Option<Vec<(PartitionName, ErrorCode)>> {
    let error = |(topic, index): &PartitionName| {
        if is_internal_topic(topic) {
            return ErrorCode::TopicAuthorizationFailed;
        }
        let found = image.topic(topic).and_then(|topic| topic.partition(PartitionIndex(*index)));
        found.map_or(ErrorCode::UnknownTopicOrPartition, |_| ErrorCode::OperationNotAttempted)
    };
    let errors: Vec<_> = partitions.iter().map(|name| (name.clone(), error(name))).collect();
    errors.iter().any(|(_, error)| *error != ErrorCode::OperationNotAttempted).then_some(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_without_partitions_are_repeated() {
        let topic = |name: &str, partitions: &[i32]| AddPartitionsToTxnTopic {
            name: name.to_owned(),
            partitions: partitions.to_vec(),
        };
        let empty = empty_topics(&[topic("a", &[]), topic("b", &[0])]);
        let names: Vec<&str> = empty.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names, ["a"]);
    }

    #[test]
    fn clients_get_codes_that_they_know() {
        use ErrorCode::*;
        assert_eq!(client_error(TransactionAbortable, 0), OperationNotAttempted);
        assert_eq!(client_error(TransactionAbortable, 3), OperationNotAttempted);
        assert_eq!(client_error(ProducerFenced, 1), InvalidProducerEpoch);
        assert_eq!(client_error(ProducerFenced, 2), ProducerFenced);
        assert_eq!(client_error(ConcurrentTransactions, 3), ConcurrentTransactions);
    }
}
