//! Writes the markers that end transactions.
//!
//! The outcome of a transaction is durable before this module receives it. One task for each
//! transaction sends the markers to the leaders of its partitions and repeats them until each
//! partition has one. Then the coordinator completes the transaction. If the coordinator moves to
//! another broker, the task ends, and the new coordinator starts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use varve_cluster::controller_client::ControllerClient;
use varve_coordinator::TransactionMarker;
use varve_coordinator::transactions::MarkerWork;
use varve_metadata::MetadataImage;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{AdminOperation, DropReason};
use varve_protocol::messages::WriteTxnMarkersRequest;
use varve_protocol::messages::alter_history::HistoryEdit;
use varve_protocol::messages::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_runtime::clock;
use varve_runtime::spawn::{self, Tasks};
use varve_sabotage::{self as sabotage, Sabotage};

use super::kind::Transactions;
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::coordinator::transactions::marker_writer::{
    MarkerWriter, PartitionName, address_of, find_topic, group_by_topic, until_moved,
};

/// How long another broker may take to write markers. It waits for the in-sync replicas.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// After this many attempts, a warning names the partitions.
const WARNING_ATTEMPTS: u32 = 12;
/// A deleted topic that delays a transaction this long is dropped. Kafka's producers wait as long.
const DELETED_TOPIC_WAIT: Duration = Duration::from_secs(60);

/// Sends markers to the leaders of partitions, which may be this broker. Clones share the same
/// connections.
#[derive(Clone, Debug)]
pub struct MarkerSender {
    writer: MarkerWriter,
    controller: ControllerClient,
}

impl MarkerSender {
    pub fn new(writer: MarkerWriter, controller: ControllerClient) -> Self {
        Self { writer, controller }
    }

    /// Returns the partitions that need another attempt.
    async fn write(
        self,
        leader: BrokerId,
        work: MarkerWork,
        mut partitions: Vec<PartitionName>,
    ) -> Vec<PartitionName> {
        let results = if leader == self.writer.metadata.broker_id() {
            let marker = TransactionMarker {
                producer_id: work.producer_id,
                producer_epoch: work.producer_epoch,
                coordinator_epoch: work.coordinator_epoch,
                is_commit: work.is_commit,
                transaction_version: work.transaction_version,
                number: work.number,
            };
            self.writer.write(marker, &work.id, partitions.clone()).await
        } else {
            let moved = until_moved(&self.writer.metadata, |image| {
                let found = Destinations::find(image, partitions.clone());
                found.leaders.keys().any(|other| *other != leader)
            });
            let request = request(&work, &partitions);
            tokio::select! {
                biased;
                results = self.send(leader, &request) => results,
                () = moved => Vec::new(),
            }
        };
        let written = results.into_iter().filter(|(_, code)| is_written(*code));
        let written: BTreeSet<PartitionName> = written.map(|(name, _)| name).collect();
        partitions.retain(|name| !written.contains(name));
        partitions
    }

    /// Gives up the deleted topics among these partitions. Clients expect that nothing waits for them.
    async fn drop_deleted_topics(&self, partitions: &[PartitionName]) {
        let metadata = &self.writer.metadata;
        let image = metadata.image();
        let deletions =
            partitions.iter().filter_map(|(name, _)| find_topic(&image, name)?.deleted_by);
        let operations = Vec::from_iter(deletions.collect::<BTreeSet<_>>());
        if !operations.is_empty() {
            let edit = HistoryEdit::Drop { operations, reason: DropReason::Unavailable };
            // After an error, the next attempt tries again.
            let _ = self.controller.edit_history(edit).await;
        }
    }

    /// Returns no results if the broker does not respond.
    async fn send(
        &self,
        leader: BrokerId,
        request: &WriteTxnMarkersRequest,
    ) -> Vec<(PartitionName, ErrorCode)> {
        let Some(peers) = self.controller.peers() else { return Vec::new() };
        let markers = match peers.request(leader, request, WRITE_TIMEOUT).await {
            Ok(response) => response.markers,
            Err(error) => {
                tracing::debug!(%leader, %error, "failed to send transaction markers");
                return Vec::new();
            }
        };
        let mut results = Vec::new();
        for topic in markers.into_iter().flat_map(|marker| marker.topics) {
            results.extend(topic.partitions.into_iter().map(|partition| {
                let name = (topic.name.clone(), partition.partition_index);
                (name, ErrorCode::from_code(partition.error_code))
            }));
        }
        results
    }
}

/// Whether a partition needs no further marker.
pub(crate) fn is_written(code: ErrorCode) -> bool {
    match code {
        ErrorCode::None => true,
        // The partition already has the marker: since then, the producer has written with a later
        // epoch, or has begun its next transaction in the epoch of the marker.
        ErrorCode::InvalidProducerEpoch => true,
        _ => sabotage::is_on(Sabotage::CountFailedMarkers),
    }
}

pub(crate) fn request(work: &MarkerWork, partitions: &[PartitionName]) -> WriteTxnMarkersRequest {
    let topic = |(name, partition_indexes): (&str, Vec<i32>)| WritableTxnMarkerTopic {
        name: name.to_owned(),
        partition_indexes,
    };
    let marker = WritableTxnMarker {
        producer_id: work.producer_id.0,
        producer_epoch: work.producer_epoch.0,
        transaction_result: work.is_commit,
        topics: group_by_topic(partitions).into_iter().map(topic).collect(),
        coordinator_epoch: work.coordinator_epoch,
        transaction_version: work.transaction_version,
        transactional_id: work.id.to_string(),
        transaction_number: work.number.map_or(0, u64::from),
    };
    WriteTxnMarkersRequest { markers: vec![marker] }
}

/// Where to send the markers of partitions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Destinations {
    pub leaders: BTreeMap<BrokerId, Vec<PartitionName>>,
    /// Partitions without a leader.
    pub leaderless: Vec<PartitionName>,
}

impl Destinations {
    pub(crate) fn find(image: &MetadataImage, partitions: Vec<PartitionName>) -> Self {
        let mut found = Self::default();
        for name in partitions {
            let topic = find_topic(image, &name.0);
            let partition = topic.and_then(|topic| topic.partition(PartitionIndex(name.1)));
            match partition.map(|partition| partition.leader) {
                Some(Some(leader)) => found.leaders.entry(leader).or_default().push(name),
                Some(None) => found.leaderless.push(name),
                // The topic is gone for good, because a partition joins a transaction only if the
                // coordinator's metadata has it.
                None => {}
            }
        }
        found
    }
}

/// Starts a task for each transaction that ends.
pub(super) async fn run(
    runtime: CoordinatorRuntime<Transactions>,
    sender: MarkerSender,
    mut works: mpsc::UnboundedReceiver<MarkerWork>,
) {
    let mut tasks = Tasks::new();
    while let Some(work) = works.recv().await {
        let task = write_markers(runtime.clone(), sender.clone(), work);
        tasks.spawn_critical("transaction markers", task);
    }
}

/// Writes all markers of a transaction, and completes it.
async fn write_markers(
    runtime: CoordinatorRuntime<Transactions>,
    sender: MarkerSender,
    work: MarkerWork,
) {
    let metadata = &sender.writer.metadata;
    let mut partitions = addressed_partitions(&metadata.image(), &work);
    let mut checked_at = clock::now();
    let mut blocked_for = Duration::ZERO;
    let mut backoff = BACKOFF;
    loop {
        partitions = attempt(&sender, &work, partitions).await;
        if partitions.is_empty() {
            // An error means that this broker is no longer the coordinator.
            let _ =
                runtime.step(&work.id, |machine, now| machine.on_markers_written(now, &work)).await;
            return;
        }
        let delay = backoff.next(Jitter::NONE);
        // The time counts only while the cluster works, and nothing else delays the transaction.
        let is_deleted = |(name, _): &PartitionName| {
            find_topic(&metadata.load(), name).is_none_or(|topic| topic.deleted_by.is_some())
        };
        let elapsed = clock::since(std::mem::replace(&mut checked_at, clock::now()));
        if metadata.lease().holds(clock::monotonic()) && partitions.iter().all(is_deleted) {
            blocked_for += elapsed;
            if blocked_for >= DELETED_TOPIC_WAIT {
                sender.drop_deleted_topics(&partitions).await;
            }
        }
        if backoff.failures() == WARNING_ATTEMPTS {
            let image = metadata.image();
            let name = |(topic, partition): &PartitionName| {
                let topic = find_topic(&image, topic).map_or(topic.as_str(), |topic| &topic.name);
                format!("{topic}/{partition}")
            };
            let names: Vec<_> = partitions.iter().map(name).collect();
            tracing::warn!(
                transactional_id = %work.id, partitions = names.join(" "),
                "failed to write transaction markers, retrying; consumers with read_committed \
                 wait for them"
            );
        }
        tokio::time::sleep(delay).await;
        let is_needed = runtime.step(&work.id, |machine, _| machine.is_writing(&work)).await;
        if is_needed != Ok(true) {
            return;
        }
    }
}

/// The partitions that may have records of a transaction, which knows only the names of their topics.
///
/// A deleted topic gets its markers too. Otherwise the transaction would be open after an undo, and a
/// later marker of its producer could commit aborted records.
fn addressed_partitions(image: &MetadataImage, work: &MarkerWork) -> Vec<PartitionName> {
    let may_have_records = |deletion: &&Arc<AdminOperation>| {
        deletion.id >= work.next_operation && !sabotage::is_on(Sabotage::SkipMarkersOfDeletedTopics)
    };
    let mut addressed = Vec::with_capacity(work.partitions.len());
    for (name, mut indexes) in group_by_topic(&work.partitions) {
        indexes.sort_unstable();
        let deletions = image.history().deletions_of(name).filter(may_have_records);
        let deleted = deletions.filter_map(|deletion| deletion.action.topic_id());
        let ids: BTreeSet<_> = deleted.chain(image.topic_id(name)).collect();
        for topic in ids.into_iter().filter_map(|id| image.stored_topic(id)) {
            let address = if topic.is_internal { name.to_owned() } else { address_of(topic.id) };
            let own = indexes.iter().take_while(|index| **index < topic.partition_count());
            addressed.extend(own.map(|index| (address.clone(), *index)));
        }
    }
    addressed
}

/// Sends markers to all leaders at the same time. Returns the partitions that need another attempt.
async fn attempt(
    sender: &MarkerSender,
    work: &MarkerWork,
    partitions: Vec<PartitionName>,
) -> Vec<PartitionName> {
    let found = Destinations::find(&sender.writer.metadata.image(), partitions);
    let mut remaining = found.leaderless;
    let mut writing = Vec::with_capacity(found.leaders.len());
    for (leader, partitions) in found.leaders {
        let failed = sender.clone().write(leader, work.clone(), partitions.clone());
        writing.push((partitions, spawn::started(failed)));
    }
    for (partitions, failed) in writing {
        remaining.extend(failed.await.unwrap_or(partitions));
    }
    remaining
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

    use super::*;

    fn name(topic: &str, index: i32) -> PartitionName {
        (topic.to_owned(), index)
    }

    #[test]
    fn one_request_has_all_partitions_of_a_leader() {
        let partitions = vec![name("b", 1), name("a", 2), name("b", 0)];
        let work = MarkerWork {
            next_operation: varve_protocol::history::OperationId(0),
            number: None,
            id: "id".into(),
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(3),
            coordinator_epoch: 5,
            is_commit: true,
            transaction_version: 2,
            partitions: partitions.clone(),
        };
        let markers = request(&work, &partitions).markers;
        let [marker] = markers.as_slice() else { panic!("{markers:?}") };
        assert_eq!((marker.producer_id, marker.producer_epoch), (7, 3));
        assert_eq!((marker.coordinator_epoch, marker.transaction_version), (5, 2));
        assert!(marker.transaction_result);
        let topics = marker.topics.iter().map(|topic| (&*topic.name, &*topic.partition_indexes));
        assert_eq!(topics.collect::<Vec<_>>(), [("a", &[2][..]), ("b", &[1, 0][..])]);
    }

    #[test]
    fn deleted_partitions_need_no_marker() {
        let found = Destinations::find(&MetadataImage::default(), vec![name("a", 0)]);
        assert_eq!(found, Destinations::default());
    }

    #[test]
    fn later_epochs_end_the_wait_for_a_partition() {
        assert!(is_written(ErrorCode::None));
        assert!(is_written(ErrorCode::InvalidProducerEpoch));
        assert!(!is_written(ErrorCode::TransactionCoordinatorFenced));
        assert!(!is_written(ErrorCode::NotLeaderOrFollower));
    }
}
