//! WriteTxnMarkers (API 27): writes the markers that end transactions to the partitions that this
//! broker leads. Transaction coordinators send it, and administrators who abort a transaction that
//! no coordinator will end (KIP-664).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use varve_coordinator::TransactionMarker;
use varve_groups::coordinator::transactions::marker_writer::{MarkerWriter, PartitionName};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
};
use varve_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use varve_runtime::spawn;

use crate::broker::Broker;
use crate::handlers::admin_events::add_events;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The markers that are written at the same time.
const CONCURRENT_MAX: usize = 64;

impl Handler for WriteTxnMarkersRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let committed = self.markers.iter().filter(|marker| marker.transaction_result);
        let committed = committed.map(|marker| marker.producer_id).collect();
        let response = context.remotely(write(&broker.marker_writer, self)).await;
        context.remotely(add_events(broker, context, &events_of(&response, &committed))).await;
        let topics = response.markers.iter().flat_map(|marker| &marker.topics);
        let partitions = topics.flat_map(|topic| &topic.partitions);
        context.note_codes(partitions.map(|partition| partition.error_code));
        response
    }
}

/// Only administrators use this handler. `committed` are the producers whose markers are no aborts.
fn events_of(response: &WriteTxnMarkersResponse, committed: &BTreeSet<i64>) -> Vec<AdminEvent> {
    let mut events = Vec::new();
    for marker in &response.markers {
        let verb = if committed.contains(&marker.producer_id) { "committed" } else { "aborted" };
        let change = format!("transaction of producer {} {verb}", marker.producer_id);
        for topic in &marker.topics {
            let written = topic.partitions.iter().filter(|partition| partition.error_code == 0);
            events.extend(written.map(|partition| {
                let index = partition.partition_index;
                AdminEvent::new(Subject::Partition { topic: topic.name.clone(), index }, &change)
            }));
        }
    }
    events
}

/// Writes the markers of a request.
pub(crate) async fn write(
    writer: &MarkerWriter,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = request.markers.into_iter();
    let mut results = Vec::with_capacity(markers.len());
    while markers.len() > 0 {
        let started = markers.by_ref().take(CONCURRENT_MAX);
        let started = started.map(|marker| spawn::started(write_marker(writer.clone(), marker)));
        // Collected first, so that all of them have started before the first one is awaited.
        for written in started.collect::<Vec<_>>() {
            // A task that panicked has no result. The sender repeats its marker.
            results.extend(written.await);
        }
    }
    // As in Kafka, the response has no markers without partitions.
    results.retain(|marker| !marker.topics.is_empty());
    WriteTxnMarkersResponse { markers: results }
}

async fn write_marker(writer: MarkerWriter, marker: WritableTxnMarker) -> WritableTxnMarkerResult {
    let transaction_marker = TransactionMarker::read(&marker);
    let mut partitions: Vec<PartitionName> = Vec::new();
    for topic in marker.topics {
        let indexes = topic.partition_indexes.into_iter();
        partitions.extend(indexes.map(|index| (topic.name.clone(), index)));
    }
    let results = writer.write(transaction_marker, &marker.transactional_id, partitions).await;
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics: by_topic(results) }
}

fn by_topic(results: Vec<(PartitionName, ErrorCode)>) -> Vec<WritableTxnMarkerTopicResult> {
    let mut topics: BTreeMap<String, Vec<WritableTxnMarkerPartitionResult>> = BTreeMap::new();
    for ((topic, partition_index), error) in results {
        let result = WritableTxnMarkerPartitionResult { partition_index, error_code: error.code() };
        topics.entry(topic).or_default().push(result);
    }
    let topics = topics.into_iter();
    topics.map(|(name, partitions)| WritableTxnMarkerTopicResult { name, partitions }).collect()
}
