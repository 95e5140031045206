//! Writes the markers that end transactions. The tasks here do the same as those in
//! `coordinator::transactions::markers` and [`crate::transaction_markers`].

use tokio::sync::oneshot;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::WriteTxnMarkersRequest;
use varve_protocol::messages::write_txn_markers::WritableTxnMarker;
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};

use super::super::coordinator_set::coordinator_now;
use super::super::tasks::{AppendResult, BrokerRef};
use super::super::wire::Packet;
use super::SimulatedBroker;
use super::pending_call::CallFor;
use crate::coordinator::TransactionMarker;
use crate::coordinator::transactions::{
    Destinations, MarkerWork, PartitionCodes, is_written, marker_request,
};
use crate::metadata::CONSUMER_OFFSETS;
use crate::shard::AppendItem;
use crate::shard::error_codes::produce_error;
use crate::transaction_markers::{PartitionName, check_coordinator};

/// How long an append of markers waits for the in-sync replicas.
const APPEND_MS_MAX: i64 = 10_000;
const RETRY_PAUSE_MS_MIN: i64 = 20;
const RETRY_PAUSE_MS_MAX: i64 = 1_000;

type Broker = BrokerRef<SimulatedBroker>;

/// Partitions whose leader was asked to write markers, and its response.
type RequestedMarkers = (Vec<PartitionName>, oneshot::Receiver<PartitionCodes>);

/// A marker that is being appended.
struct StartedMarker {
    name: PartitionName,
    partition: TopicIdPartition,
    appended: oneshot::Receiver<AppendResult>,
}

impl SimulatedBroker {
    /// Starts to write the markers of a transaction that this broker coordinates.
    pub(super) fn end_transaction(&mut self, work: MarkerWork) {
        let broker = self.tasks.broker();
        self.start_task(async move { write_all_markers(&broker, work).await });
    }

    /// Handles a request of a transaction coordinator on another broker.
    pub(super) fn on_write_markers(
        &mut self,
        to: CallFor,
        number: u64,
        request: WriteTxnMarkersRequest,
    ) {
        let broker = self.tasks.broker();
        self.call(to, async move {
            Packet::PartitionCodes(number, write_locally(&broker, request).await)
        });
    }

    /// Sends markers to the leaders of partitions. Also returns the partitions without a leader.
    fn request_markers(
        &mut self,
        work: &MarkerWork,
        partitions: Vec<PartitionName>,
    ) -> (Vec<RequestedMarkers>, Vec<PartitionName>) {
        let Destinations { leaders, leaderless } = Destinations::find(&self.image, partitions);
        let mut requested = Vec::with_capacity(leaders.len());
        for (leader, partitions) in leaders {
            let request = marker_request(work, &partitions);
            let answered = if leader == self.options.id {
                let (answer, answered) = oneshot::channel();
                let broker = self.tasks.broker();
                self.start_task(async move {
                    // The coordinator may have stopped to wait.
                    let _ = answer.send(write_locally(&broker, request).await);
                });
                answered
            } else {
                self.request_codes(leader, |number| Packet::WriteMarkers(number, request))
            };
            requested.push((partitions, answered));
        }
        (requested, leaderless)
    }

    /// Starts to append a marker to each partition whose topic exists.
    fn append_markers(
        &mut self,
        marker: TransactionMarker,
        names: Vec<PartitionName>,
    ) -> Vec<StartedMarker> {
        let batch = marker.to_batch(self.now.wall).expect("a marker is a valid batch");
        let mut started = Vec::with_capacity(names.len());
        for name in names {
            let Some(topic_id) = self.image.topic_id(&name.0) else { continue };
            let partition = TopicIdPartition { topic_id, partition: PartitionIndex(name.1) };
            let batch = batch.clone();
            let item = AppendItem { partition, batch, epoch: None, transaction: None };
            let appended = self.start_append(item, marker.origin(), APPEND_MS_MAX);
            started.push(StartedMarker { name, partition, appended });
        }
        started
    }
}

/// Writes all markers of a transaction, and completes it.
async fn write_all_markers(broker: &Broker, work: MarkerWork) {
    let mut partitions = work.partitions.clone();
    let mut pause_ms = RETRY_PAUSE_MS_MIN;
    loop {
        partitions = attempt(broker, &work, partitions).await;
        if partitions.is_empty() {
            let completing = broker.with(move |broker| {
                let now = coordinator_now(broker.now);
                // An error means that this broker is no longer the coordinator.
                if let Ok(machine) = broker.transactions.machine(&work.id) {
                    machine.on_markers_written(now, &work);
                }
            });
            return completing.await;
        }
        // The timer exists as long as the broker.
        let _ = broker.with(move |broker| broker.sleep(pause_ms)).await.await;
        pause_ms = (pause_ms * 2).min(RETRY_PAUSE_MS_MAX);
        let current = work.clone();
        let is_needed = broker.with(move |broker| {
            let machine = broker.transactions.machine(&current.id);
            machine.is_ok_and(|machine| machine.is_writing(&current))
        });
        if !is_needed.await {
            return;
        }
    }
}

/// Sends markers to all leaders. Returns the partitions that need another attempt.
async fn attempt(
    broker: &Broker,
    work: &MarkerWork,
    partitions: Vec<PartitionName>,
) -> Vec<PartitionName> {
    let work = work.clone();
    let requesting = broker.with(move |broker| broker.request_markers(&work, partitions));
    let (requested, mut remaining) = requesting.await;
    for (mut partitions, answered) in requested {
        let codes = answered.await.unwrap_or_default();
        let has_marker = |name: &PartitionName| {
            codes.iter().any(|(written, code)| written == name && is_written(*code))
        };
        partitions.retain(|name| !has_marker(name));
        remaining.extend(partitions);
    }
    remaining
}

/// Writes markers to partitions that this broker leads.
async fn write_locally(broker: &Broker, request: WriteTxnMarkersRequest) -> PartitionCodes {
    let mut codes = Vec::new();
    for marker in request.markers {
        codes.extend(write_marker(broker, marker).await);
    }
    codes
}

async fn write_marker(broker: &Broker, marker: WritableTxnMarker) -> PartitionCodes {
    let end = TransactionMarker::read(&marker);
    let mut names: Vec<PartitionName> = Vec::new();
    for topic in marker.topics {
        let indexes = topic.partition_indexes.into_iter();
        names.extend(indexes.map(|index| (topic.name.clone(), index)));
    }
    let id = marker.transactional_id;
    if let Err(code) = broker.with(move |broker| check_coordinator(&broker.image, &id, end)).await {
        return names.into_iter().map(|name| (name, code)).collect();
    }
    let (offsets, records): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|(topic, _)| topic == CONSUMER_OFFSETS);
    let started = broker.with(move |broker| broker.append_markers(end, records)).await;
    let mut codes = Vec::new();
    for name in offsets {
        let code = complete_offsets(broker, end, PartitionIndex(name.1)).await;
        codes.push((name, code));
    }
    for StartedMarker { name, partition, appended } in started {
        let code = match appended.await {
            Ok(Ok(_)) => ErrorCode::None,
            Ok(Err(error)) => produce_error(&error),
            Err(_) => ErrorCode::NotLeaderOrFollower,
        };
        broker.with(move |broker| broker.verified.remove(&partition, end.producer_id)).await;
        codes.push((name, code));
    }
    codes
}

/// Commits or drops the offsets of a transaction in one partition of the offsets topic.
async fn complete_offsets(
    broker: &Broker,
    marker: TransactionMarker,
    partition: PartitionIndex,
) -> ErrorCode {
    let ending = broker.with(move |broker| {
        let now = coordinator_now(broker.now);
        broker.coordinators.end_transaction(partition, marker, now)
    });
    match ending.await {
        Ok(ended) => ended.await.unwrap_or(ErrorCode::NotCoordinator),
        Err(error) => error,
    }
}
