//! Writes the markers that end transactions in the partitions that this broker leads.
//!
//! A marker is a control batch in the log of a partition. In the offsets topic, the group coordinator
//! appends it, because it must apply it in the order of the log. The transaction coordinator decides
//! which partitions get a marker, and repeats the call until each has one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_coordinator::TransactionMarker;
use varve_coordinator::groups::partition_of;
use varve_metadata::{
    CONSUMER_OFFSETS, MetadataImage, PartitionImage, TRANSACTION_STATE, TopicImage,
};
use varve_partition::leadership::leader_partition;
use varve_partition::shard::error_codes::produce_error;
use varve_partition::shard::{
    AppendOptions, PartitionHandle, Partitions, ProduceError, start_append,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Acks, PartitionIndex, TopicId, TopicIdPartition};

use crate::coordinator::groups::GroupCoordinator;
use crate::coordinator::transactions::verified_partitions::VerifiedPartitions;

/// How long an append of markers waits for the in-sync replicas. The transaction coordinator
/// repeats a marker that timed out, which has no further effect.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The name or the address (`address_of`) of a topic, and the index of a partition.
pub type PartitionName = (String, i32);

const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// No name of a topic has a colon.
const ADDRESS_PREFIX: &str = "id:";

/// Names a topic in a marker between brokers, whether it is deleted or has another name by then.
pub(crate) fn address_of(id: TopicId) -> String {
    format!("{ADDRESS_PREFIX}{:x}", id.0)
}

/// Finds a topic by its name or its address.
pub fn find_topic<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a Arc<TopicImage>> {
    match name.strip_prefix(ADDRESS_PREFIX) {
        Some(id) => image.stored_topic(TopicId(u128::from_str_radix(id, 16).ok()?)),
        None => image.topic(name),
    }
}

/// Groups the indexes of partitions by topic.
pub fn group_by_topic(partitions: &[PartitionName]) -> BTreeMap<&str, Vec<i32>> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic).or_default().push(*index);
    }
    topics
}

/// The state of the partition whose leader coordinates a transactional ID.
pub fn coordinator_partition<'a>(
    image: &'a MetadataImage,
    transactional_id: &str,
) -> Option<&'a PartitionImage> {
    let topic = image.topic(TRANSACTION_STATE).filter(|topic| topic.partition_count() > 0)?;
    topic.partition(PartitionIndex(partition_of(transactional_id, topic.partition_count())))
}

/// Returns once `has_moved` is true. Until then, a request to the leader of a partition may wait.
/// A former leader whose disk hangs never responds.
pub async fn until_moved(metadata: &MetadataHandle, has_moved: impl Fn(&MetadataImage) -> bool) {
    loop {
        // Most requests end much earlier, and pay only for a timer.
        tokio::time::sleep(MOVE_CHECK_INTERVAL).await;
        if has_moved(&metadata.load()) {
            return;
        }
    }
}

/// The epoch of the coordinator of a transactional ID; −1 if there is none.
pub fn coordinator_epoch(image: &MetadataImage, transactional_id: &str) -> i32 {
    coordinator_partition(image, transactional_id).map_or(-1, |partition| partition.leader_epoch.0)
}

/// Rejects the marker of a coordinator that has been replaced. It could end the producer's next
/// transaction. The log rejects it too, but only until it forgets the producer.
///
/// The markers of administrators have no transactional ID.
pub(crate) fn check_coordinator(
    image: &MetadataImage,
    transactional_id: &str,
    marker: TransactionMarker,
) -> Result<(), ErrorCode> {
    let is_replaced = !transactional_id.is_empty()
        && marker.coordinator_epoch < coordinator_epoch(image, transactional_id);
    if is_replaced { Err(ErrorCode::TransactionCoordinatorFenced) } else { Ok(()) }
}

/// Writes markers to the partitions of this broker. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MarkerWriter {
    pub metadata: MetadataHandle,
    pub partitions: Partitions,
    pub groups: GroupCoordinator,
    pub verified: Arc<VerifiedPartitions>,
}

impl MarkerWriter {
    /// Ends a transaction in some of its partitions. Returns a result for each of them, in any
    /// order, once the successful ones are as durable as `acks=all` requires.
    pub async fn write(
        &self,
        marker: TransactionMarker,
        transactional_id: &str,
        partitions: Vec<PartitionName>,
    ) -> Vec<(PartitionName, ErrorCode)> {
        if !marker.has_producer() {
            let rejected = partitions.into_iter();
            return rejected.map(|name| (name, ErrorCode::UnknownServerError)).collect();
        }
        let (offsets, records): (Vec<_>, Vec<_>) =
            partitions.into_iter().partition(|(topic, _)| topic == CONSUMER_OFFSETS);
        // Both start at once, because each waits for replicas.
        let (mut results, completed) = tokio::join!(
            self.append(marker, transactional_id, records),
            self.complete_offsets(marker, transactional_id, offsets)
        );
        results.extend(completed);
        results
    }

    /// Appends the control batch to each partition.
    async fn append(
        &self,
        marker: TransactionMarker,
        transactional_id: &str,
        names: Vec<PartitionName>,
    ) -> Vec<(PartitionName, ErrorCode)> {
        let Ok(batch) = marker.to_batch(self.metadata.now().wall) else {
            return names.into_iter().map(|name| (name, ErrorCode::UnknownServerError)).collect();
        };
        let image = self.metadata.image();
        let checked = check_coordinator(&self.metadata.committed(), transactional_id, marker);
        let mut results = Vec::with_capacity(names.len());
        let mut appending = Vec::new();
        let mut batches = Vec::new();
        for name in names {
            match checked.and_then(|()| self.leader(&image, &name)) {
                Ok(handle) => {
                    appending.push((name, handle.partition()));
                    batches.push((handle, batch.clone(), None));
                }
                Err(error) => results.push((name, error)),
            }
        }
        let options = AppendOptions {
            origin: marker.origin(),
            epoch: None,
            acks: Acks::All,
            timeout: APPEND_TIMEOUT,
            is_relayable: false,
        };
        let started = start_append(batches, &Owner::Unknown, options);
        for ((name, partition), result) in appending.into_iter().zip(started.wait().await) {
            self.verified.remove(&partition, marker.producer_id);
            let error = match result {
                Ok(_) => ErrorCode::None,
                Err(ProduceError::Mirror) if transactional_id.is_empty() => {
                    ErrorCode::PolicyViolation
                }
                // The transaction has no record there.
                Err(ProduceError::Mirror) => ErrorCode::None,
                Err(error) => produce_error(&error),
            };
            results.push((name, error));
        }
        results
    }

    fn leader(
        &self,
        image: &MetadataImage,
        (topic, index): &PartitionName,
    ) -> Result<PartitionHandle, ErrorCode> {
        let topic_id = find_topic(image, topic).ok_or(ErrorCode::UnknownTopicOrPartition)?.id;
        let partition = TopicIdPartition { topic_id, partition: PartitionIndex(*index) };
        leader_partition(image, &self.partitions, &partition, -1)
    }

    async fn complete_offsets(
        &self,
        marker: TransactionMarker,
        transactional_id: &str,
        names: Vec<PartitionName>,
    ) -> Vec<(PartitionName, ErrorCode)> {
        let mut results = Vec::with_capacity(names.len());
        for name in names {
            let completed = async {
                check_coordinator(&self.metadata.committed(), transactional_id, marker)?;
                self.groups.complete_transaction(name.1, marker).await
            };
            let error = match completed.await {
                Ok(()) => ErrorCode::None,
                // Transaction coordinators know this code from partitions of other topics.
                Err(
                    ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::CoordinatorLoadInProgress
                    | ErrorCode::NotCoordinator,
                ) => ErrorCode::NotLeaderOrFollower,
                Err(error) => error,
            };
            results.push((name, error));
        }
        results
    }
}
