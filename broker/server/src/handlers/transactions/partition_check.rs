//! Asks the coordinator of a transaction whether partitions belong to it (KIP-890). The coordinator
//! runs on this broker or on another one.

use std::collections::BTreeSet;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::time::Instant;
use varve_budget::Owner;
use varve_coordinator::transactions::AddPartitions;
use varve_groups::coordinator::transactions::marker_writer::{
    PartitionName, coordinator_partition, group_by_topic, until_moved,
};
use varve_metadata::MetadataImage;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::AddPartitionsToTxnRequest;
use varve_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use varve_runtime::clock;

use crate::broker::Broker;

/// How long a coordinator on another broker may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request is repeated while the coordinator is not ready. Often, it is still writing
/// the markers of the producer's previous transaction, which takes milliseconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(64));

/// A producer in its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransactionalProducer {
    pub(crate) transactional_id: String,
    pub(crate) producer: (ProducerId, ProducerEpoch),
}

/// What the coordinator does with partitions that do not belong to the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionCheck {
    /// It reports an error. Older clients add their partitions themselves.
    Verify,
    /// It adds them (`transaction.version` 2).
    Add,
}

impl TransactionalProducer {
    /// Checks partitions at the coordinator. Returns one code for each partition, in their order.
    /// `topic_ids` are the IDs of their topics, if these can be deleted.
    pub(crate) async fn check(
        &self,
        broker: &Broker,
        check: PartitionCheck,
        partitions: &[PartitionName],
        topic_ids: &[TopicId],
    ) -> Vec<ErrorCode> {
        let request = AddPartitionsToTxnTransaction {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.producer.0.0,
            producer_epoch: self.producer.1.0,
            verify_only: check == PartitionCheck::Verify,
            topics: by_topic(partitions),
            topic_ids: topic_ids.to_vec(),
        };
        let leader_in = |image: &MetadataImage| {
            coordinator_partition(image, &self.transactional_id)
                .and_then(|partition| partition.leader)
        };
        let leader = leader_in(&broker.metadata.load());
        let found = match leader.ok_or(ErrorCode::CoordinatorNotAvailable) {
            Ok(leader) if leader == broker.metadata.broker_id() => {
                Ok(check_locally(broker, request).await)
            }
            Ok(asked) => tokio::select! {
                biased;
                found = ask(broker, asked, request) => found,
                () = until_moved(&broker.metadata, |image| leader_in(image) != leader) => {
                    Err(ErrorCode::CoordinatorNotAvailable)
                }
            },
            Err(error) => Err(error),
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => return vec![error; partitions.len()],
        };
        let mut codes = HashMap::new();
        for topic in found.topic_results {
            for partition in topic.results_by_partition {
                let code = ErrorCode::from_code(partition.partition_error_code);
                codes.insert((topic.name.clone(), partition.partition_index), code);
            }
        }
        let code = |name: &PartitionName| {
            codes.get(name).copied().unwrap_or(ErrorCode::UnknownServerError)
        };
        partitions.iter().map(code).collect()
    }
}

/// Calls the coordinator on this broker. All its errors are in the results of the partitions.
pub(crate) async fn check_locally(
    broker: &Broker,
    request: AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnResult {
    let id = request.transactional_id;
    let producer = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    let partitions = names(request.topics);
    let results = if !has_partitions(&broker.metadata.image(), &partitions, &request.topic_ids) {
        // One of the two brokers has old metadata. The sender repeats the request.
        Err(ErrorCode::CoordinatorNotAvailable)
    } else if request.verify_only {
        broker.transactions.verify_partitions(&id, producer, partitions.clone()).await
    } else {
        let add = AddPartitions {
            producer,
            partitions: partitions.clone(),
            connection: None,
            owner: Owner::Unknown,
        };
        let added = broker.transactions.try_add_partitions(&id, add).await;
        added.map(|()| with_code(partitions.clone(), ErrorCode::None))
    };
    // A topic that was deleted before the transaction began gets no marker.
    let results = results.and_then(|results| {
        let is_live = has_partitions(&broker.metadata.committed(), &partitions, &request.topic_ids);
        is_live.then_some(results).ok_or(ErrorCode::CoordinatorNotAvailable)
    });
    let mut results = results.unwrap_or_else(|error| with_code(partitions, error));
    for (_, code) in &mut results {
        *code = broker.redirect_without_lease(&id, *code);
    }
    AddPartitionsToTxnResult { transactional_id: id, topic_results: results_by_topic(results) }
}

/// Whether the metadata has these partitions, in the topics with these IDs.
///
/// A coordinator confirms only such partitions. Its metadata never goes back, and that of a later
/// coordinator is newer. So if a partition is missing when its marker is due, its topic was deleted.
pub(crate) fn has_partitions(
    image: &MetadataImage,
    partitions: &[PartitionName],
    topic_ids: &[TopicId],
) -> bool {
    let exists = |(topic, index): &PartitionName| {
        image.topic(topic).is_some_and(|topic| topic.partition(PartitionIndex(*index)).is_some())
    };
    // A deleted topic can return under another name.
    let named: BTreeSet<_> =
        partitions.iter().filter_map(|(topic, _)| image.topic_id(topic)).collect();
    partitions.iter().all(exists) && topic_ids.iter().all(|id| named.contains(id))
}

async fn ask(
    broker: &Broker,
    leader: BrokerId,
    request: AddPartitionsToTxnTransaction,
) -> Result<AddPartitionsToTxnResult, ErrorCode> {
    let forwarder = broker.forwarder.as_ref().ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let request = AddPartitionsToTxnRequest {
        transactions: vec![request],
        ..AddPartitionsToTxnRequest::default()
    };
    let asked = forwarder.peers().request(leader, &request, RESPONSE_TIMEOUT).await;
    let response = asked.map_err(|error| {
        tracing::debug!(%leader, %error, "failed to reach a transaction coordinator");
        ErrorCode::CoordinatorNotAvailable
    })?;
    match ErrorCode::from_code(response.error_code) {
        ErrorCode::None => {}
        error => return Err(error),
    }
    response.results_by_transaction.into_iter().next().ok_or(ErrorCode::UnknownServerError)
}

/// Repeats a check while the coordinator is not ready.
#[derive(Debug)]
pub(crate) struct CheckRetries {
    deadline: Instant,
    backoff: Backoff,
}

impl CheckRetries {
    pub(crate) fn start() -> CheckRetries {
        let deadline = Instant::from(clock::now()) + RETRY_TIMEOUT;
        CheckRetries { deadline, backoff: BACKOFF }
    }

    /// Waits until the next attempt. Returns whether there is one: not if all codes are final, or
    /// if the time is over.
    pub(crate) async fn next(&mut self, codes: &[ErrorCode]) -> bool {
        let next = Instant::from(clock::now()) + self.backoff.next(Jitter::NONE);
        if !codes.iter().any(|code| is_not_ready(*code)) || next >= self.deadline {
            return false;
        }
        tokio::time::sleep_until(next).await;
        true
    }
}

/// Whether the coordinator may give another response soon.
pub(crate) fn is_not_ready(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
    )
}

pub(crate) fn with_code(
    partitions: Vec<PartitionName>,
    code: ErrorCode,
) -> Vec<(PartitionName, ErrorCode)> {
    partitions.into_iter().map(|name| (name, code)).collect()
}

/// The partitions of the request, in its order.
pub(crate) fn names(topics: Vec<AddPartitionsToTxnTopic>) -> Vec<PartitionName> {
    let mut names = Vec::new();
    for topic in topics {
        names.extend(topic.partitions.into_iter().map(|index| (topic.name.clone(), index)));
    }
    names
}

fn by_topic(partitions: &[PartitionName]) -> Vec<AddPartitionsToTxnTopic> {
    group_by_topic(partitions)
        .into_iter()
        .map(|(name, partitions)| AddPartitionsToTxnTopic { name: name.to_owned(), partitions })
        .collect()
}

pub(crate) fn results_by_topic(
    results: Vec<(PartitionName, ErrorCode)>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut topics: BTreeMap<String, Vec<AddPartitionsToTxnPartitionResult>> = BTreeMap::new();
    for ((topic, partition_index), code) in results {
        let result = AddPartitionsToTxnPartitionResult {
            partition_index,
            partition_error_code: code.code(),
        };
        topics.entry(topic).or_default().push(result);
    }
    topics
        .into_iter()
        .map(|(name, results_by_partition)| AddPartitionsToTxnTopicResult {
            name,
            results_by_partition,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_grouped_by_topic() {
        let name = |topic: &str, index| (topic.to_owned(), index);
        let topics = by_topic(&[name("b", 1), name("a", 2), name("b", 0)]);
        assert_eq!(names(topics), [name("a", 2), name("b", 1), name("b", 0)]);
    }

    /// Regression: a coordinator with old metadata added a partition that it did not know. It then
    /// took the topic for deleted, and dropped the marker.
    #[test]
    fn a_coordinator_confirms_only_partitions_in_its_metadata() {
        let image = varve_cluster::metadata_log::testing::image_with(1, &[("a", 2)]);
        let check = |topic: &str, index, id| {
            has_partitions(&image, &[(topic.to_owned(), index)], &[TopicId(id)])
        };
        assert!(check("a", 1, 1));
        assert!(!check("new", 0, 2));
        assert!(!check("a", 2, 1), "the partition was added");
        assert!(!check("a", 1, 2), "the topic was deleted and created again");
    }

    #[tokio::test]
    async fn only_unready_coordinators_are_asked_again() {
        let mut retries = CheckRetries::start();
        assert!(!retries.next(&[ErrorCode::None, ErrorCode::InvalidTxnState]).await);
        assert!(retries.next(&[ErrorCode::None, ErrorCode::ConcurrentTransactions]).await);
    }
}
