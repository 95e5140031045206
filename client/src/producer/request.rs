//! Produce requests and their responses.

use super::accumulator::{BatchReference, SendResult};
use super::shared::ProducerInner;
use crate::error::RequestError;
use crate::net::{Cluster, Connection, LeaderHint, PendingResponse, PendingWrite, TopicMetadata};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    ProduceRequest, ProduceResponse,
    produce::{
        PartitionProduceData, PartitionProduceResponse, TopicProduceData, TopicProduceResponse,
    },
};
use varve_protocol::records::Compression;
use varve_protocol::vocabulary::{Acks, TopicId};
use varve_protocol::wire::ApiKey;

/// The first version of Produce with topic ids.
const TOPIC_IDS_VERSION: i16 = 13;
/// From this version of Produce on, brokers add partitions to transactions themselves (KIP-890).
const ADDS_PARTITIONS_VERSION: i16 = 12;

/// A request in flight.
#[derive(Debug)]
pub(super) struct Submitted {
    pub(super) sent: Sent,
    pub(super) pending: Pending,
}

/// The wait for the end of a request.
#[derive(Debug)]
pub(super) enum Pending {
    /// For a response of this version.
    Response(i16, PendingResponse),
    /// With `acks=0`: until the socket has accepted all bytes.
    Write(PendingWrite),
}

impl Pending {
    /// The response; none with `acks=0`.
    pub(super) async fn result(
        self,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<Option<ProduceResponse>, RequestError> {
        match self {
            Self::Response(version, pending) => {
                connection.answer::<ProduceRequest>(version, pending, timeout).await.map(Some)
            }
            Self::Write(pending) => {
                connection.written(ApiKey::Produce, pending, timeout).await.map(|()| None)
            }
        }
    }
}

/// The batches of a request in flight.
#[derive(Debug)]
pub(super) struct Sent {
    topics: Vec<SentTopic>,
    /// By topic and partition, at most one for each.
    pub(super) batches: Vec<(BatchReference, Bytes)>,
}

#[derive(Debug)]
struct SentTopic {
    metadata: Arc<TopicMetadata>,
    /// The indexes of its batches in [`Sent::batches`].
    batches: Range<usize>,
}

impl Sent {
    /// Queues a request with these batches on a connection.
    pub(super) fn submit(
        shared: &ProducerInner,
        connection: &Connection,
        mut batches: Vec<(BatchReference, Bytes)>,
    ) -> Result<Submitted, (Vec<(BatchReference, Bytes)>, RequestError)> {
        batches.sort_unstable_by_key(|(reference, _)| reference.key);
        let sent = Sent { topics: topics_of(shared, &batches), batches };
        match sent.encode(shared, connection) {
            Ok(pending) => Ok(Submitted { sent, pending }),
            Err(error) => Err((sent.batches, error)),
        }
    }

    fn encode(
        &self,
        shared: &ProducerInner,
        connection: &Connection,
    ) -> Result<Pending, RequestError> {
        let config = &shared.config;
        let has_ids = self.topics.iter().all(|topic| topic.metadata.id != TopicId::ZERO);
        let mut highest = if has_ids { TOPIC_IDS_VERSION } else { TOPIC_IDS_VERSION - 1 };
        let transactions = shared.transactions.as_ref();
        if transactions.is_some_and(|transactions| !transactions.has_version_2()) {
            highest = ADDS_PARTITIONS_VERSION - 1;
        }
        let version = connection.version_up_to::<ProduceRequest>(highest)?;
        if version < 7 && config.compression == Compression::Zstd {
            return Err(RequestError::Unwritable {
                api: "Produce".to_owned(),
                version,
                reason: "the broker does not support zstd; choose another compression type"
                    .to_owned(),
            });
        }
        let request = ProduceRequest {
            transactional_id: transactions.map(|transactions| transactions.id.clone()),
            acks: config.acks.to_wire(),
            timeout_ms: i32::try_from(config.request_timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: self.topics.iter().map(|topic| self.topic_data(topic, version)).collect(),
            ..Default::default()
        };
        if config.acks == Acks::None {
            return connection.submit_without_response(version, &request).map(Pending::Write);
        }
        let pending = connection.submit(version, &request)?;
        Ok(Pending::Response(version, pending))
    }

    fn topic_data(&self, topic: &SentTopic, version: i16) -> TopicProduceData {
        let batches = self.batches[topic.batches.clone()].iter();
        let partition_data = batches.map(|(reference, bytes)| PartitionProduceData {
            index: reference.key.1,
            records: Some(bytes.clone()),
            ..Default::default()
        });
        let mut data =
            TopicProduceData { partition_data: partition_data.collect(), ..Default::default() };
        if version >= TOPIC_IDS_VERSION {
            data.topic_id = topic.metadata.id;
        } else {
            data.name = topic.metadata.name.to_string();
        }
        data
    }

    /// With `acks=0`, each batch counts as written, at an unknown offset.
    pub(super) fn assume_written(self) -> Vec<(BatchReference, SendResult)> {
        let written = |(reference, bytes): (BatchReference, Bytes)| {
            let size = bytes.len();
            (reference, SendResult::Acknowledged { base_offset: -1, append_time_ms: None, size })
        };
        self.batches.into_iter().map(written).collect()
    }

    /// Returns one result for each batch of a request.
    pub(super) fn read(
        self,
        cluster: &Cluster,
        response: ProduceResponse,
    ) -> Vec<(BatchReference, SendResult)> {
        let Sent { topics, mut batches } = self;
        let mut hints = Vec::new();
        let mut results = Vec::with_capacity(batches.len());
        for (position, topic) in response.responses.into_iter().enumerate() {
            let Some(sent) = sent_topic(&topics, position, &topic) else { continue };
            let batches = &mut batches[sent.batches.clone()];
            for partition in topic.partition_responses {
                let leader = &partition.current_leader;
                if leader.leader_id >= 0 {
                    let endpoint =
                        response.node_endpoints.iter().find(|n| n.node_id == leader.leader_id);
                    hints.push(LeaderHint {
                        topic: Arc::clone(&sent.metadata.name),
                        partition: partition.index,
                        leader: leader.leader_id,
                        leader_epoch: leader.leader_epoch,
                        endpoint: endpoint.map(|n| (n.host.clone(), n.port, n.rack.clone())),
                    });
                }
                let found = batches
                    .binary_search_by_key(&partition.index, |(reference, _)| reference.key.1);
                let Ok(index) = found else { continue };
                let (reference, bytes) = &mut batches[index];
                // Empty bytes mark a batch that has a result.
                let bytes = std::mem::take(bytes);
                if !bytes.is_empty() {
                    results.push((*reference, partition_result(partition, bytes)));
                }
            }
        }
        cluster.apply_hints(&hints);
        for (reference, bytes) in batches.into_iter().filter(|(_, bytes)| !bytes.is_empty()) {
            let result = SendResult::Rejected {
                code: ErrorCode::UnknownServerError,
                message: Some("the response does not contain the partition".to_owned()),
                bytes,
            };
            results.push((reference, result));
        }
        results
    }
}

/// Groups batches by topic.
fn topics_of(shared: &ProducerInner, batches: &[(BatchReference, Bytes)]) -> Vec<SentTopic> {
    let accumulator = shared.accumulator.lock();
    let mut topics = Vec::new();
    let mut start = 0;
    for group in batches.chunk_by(|(one, _), (next, _)| one.key.0 == next.key.0) {
        let end = start + group.len();
        let metadata = Arc::clone(accumulator.topic(group[0].0.key.0));
        topics.push(SentTopic { metadata, batches: start..end });
        start = end;
    }
    topics
}

/// The topic that a part of a response is about. Brokers usually keep the order of the request.
fn sent_topic<'a>(
    topics: &'a [SentTopic],
    position: usize,
    response: &TopicProduceResponse,
) -> Option<&'a SentTopic> {
    let is_same = |topic: &&SentTopic| {
        if response.topic_id == TopicId::ZERO {
            *topic.metadata.name == *response.name
        } else {
            topic.metadata.id == response.topic_id
        }
    };
    topics.get(position).filter(is_same).or_else(|| topics.iter().find(is_same))
}

fn partition_result(response: PartitionProduceResponse, bytes: Bytes) -> SendResult {
    match ErrorCode::from_code(response.error_code) {
        ErrorCode::None => SendResult::Acknowledged {
            base_offset: response.base_offset,
            append_time_ms: Some(response.log_append_time_ms).filter(|ms| *ms >= 0),
            size: bytes.len(),
        },
        code => {
            let first = response.record_errors.into_iter().next();
            let of_record = first.and_then(|first| first.batch_index_error_message);
            SendResult::Rejected { code, message: of_record.or(response.error_message), bytes }
        }
    }
}
