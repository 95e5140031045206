//! Brokers choose some ids themselves. The replay replaces Kafka's ids in the requests with those
//! of this broker. Brokers 2 and 3 do not exist here, so topics get one replica on broker 1.
//! Unlike Kafka 4.3, varve requires sequence 0 in the first batch of a producer.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use varve_harness::clock::wall_ms;
use varve_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, FetchResponse, InitProducerIdResponse,
    JoinGroupResponse, MetadataResponse, ProduceRequest,
};
use varve_protocol::records::{BatchHeader, HEADER_BYTES, patch_producer};
use varve_protocol::vocabulary::{ProducerId, TimestampMs};
use varve_protocol::wire::{
    ApiKey, Message, Reader, Request, RequestHeader, ResponseHeader, encode_request,
};

use super::corpus::frames;

/// When the requests were recorded, in milliseconds since 1970.
const RECORDED_MS: i64 = 1_795_184_811_477;
/// The end of the CRC field, where the data that it covers starts.
const CRC_END: usize = 21;

/// The ids that are known so far.
#[derive(Default)]
pub(super) struct Translation {
    /// Pairs of byte strings with equal length: topic ids, member ids and fetch sessions.
    strings: Vec<(Vec<u8>, Vec<u8>)>,
    producer_ids: HashMap<i64, i64>,
    /// The topic, the partition and the producer of each batch so far.
    written: HashSet<(String, i32, ProducerId)>,
}

impl Translation {
    /// Converts a request for this broker.
    pub(super) fn apply(&mut self, request: &Bytes) -> Vec<u8> {
        let mut bytes = request.to_vec();
        for (theirs, ours) in &self.strings {
            let mut from = 0;
            while let Some(index) = find(&bytes[from..], theirs) {
                let at = from + index;
                bytes[at..at + theirs.len()].copy_from_slice(ours);
                from = at + theirs.len();
            }
        }
        let rewritten = match frames(&Bytes::from(bytes.clone())).as_deref() {
            Some([frame]) => self.rewrite(frame),
            _ => None,
        };
        rewritten.unwrap_or(bytes)
    }

    /// Changes the fields of a request. Returns `None` if no change is necessary.
    fn rewrite(&mut self, frame: &Bytes) -> Option<Vec<u8>> {
        let mut reader = Reader::new(frame.clone());
        let header = RequestHeader::decode(&mut reader).ok()?;
        match ApiKey::from_code(header.api_key)? {
            ApiKey::CreateTopics => {
                let mut request = whole::<CreateTopicsRequest>(&mut reader, &header)?;
                for topic in &mut request.topics {
                    if matches!(topic.replication_factor, 2 | 3) {
                        topic.replication_factor = 1;
                    }
                    for assignment in &mut topic.assignments {
                        assignment.broker_ids.retain(|id| !matches!(id, 2 | 3));
                    }
                }
                encoded(&header, &request)
            }
            ApiKey::Produce => {
                let mut request = whole::<ProduceRequest>(&mut reader, &header)?;
                let mut is_changed = false;
                for topic in &mut request.topic_data {
                    for partition in &mut topic.partition_data {
                        let batch = partition.records.as_ref()?;
                        if let Some(batch) = in_our_time(batch)
                            .or_else(|| self.with_producer(&topic.name, partition.index, batch))
                        {
                            partition.records = Some(batch);
                            is_changed = true;
                        }
                    }
                }
                is_changed.then(|| encoded(&header, &request))?
            }
            _ => None,
        }
    }

    fn with_producer(&mut self, topic: &str, index: i32, batch: &Bytes) -> Option<Bytes> {
        let header = BatchHeader::parse(batch.get(..HEADER_BYTES)?).ok()?;
        let is_first = self.written.insert((topic.to_owned(), index, header.producer_id));
        let sequence = if is_first { header.base_sequence.min(0) } else { header.base_sequence };
        let ours = self.producer_ids.get(&header.producer_id.0).copied().map(ProducerId);
        if ours.is_none() && sequence == header.base_sequence {
            return None;
        }
        let mut bytes = batch.to_vec();
        let id = ours.unwrap_or(header.producer_id);
        patch_producer(&mut bytes, id, header.producer_epoch, sequence).ok()?;
        Some(bytes.into())
    }

    /// Records the ids that both brokers chose in their responses to `request`.
    pub(super) fn learn(&mut self, request: &Bytes, theirs: &Bytes, ours: &Bytes) {
        let Ok(header) = RequestHeader::decode(&mut Reader::new(request.clone())) else { return };
        match ApiKey::from_code(header.api_key) {
            Some(ApiKey::CreateTopics) => {
                self.learn_topics::<CreateTopicsResponse>(&header, theirs, ours, |response| {
                    let topics = response.topics.into_iter();
                    topics.map(|topic| (topic.name, topic.topic_id.0)).collect()
                });
            }
            Some(ApiKey::Metadata) => {
                self.learn_topics::<MetadataResponse>(&header, theirs, ours, |response| {
                    let topics = response.topics.into_iter();
                    topics.map(|topic| (topic.name.unwrap_or_default(), topic.topic_id.0)).collect()
                });
            }
            Some(ApiKey::JoinGroup) => {
                let read = |frame| response::<JoinGroupResponse>(&header, frame);
                let (Some(theirs), Some(ours)) = (read(theirs), read(ours)) else { return };
                self.learn_bytes(theirs.member_id.as_bytes(), ours.member_id.as_bytes());
            }
            Some(ApiKey::Fetch) => {
                let read = |frame| response::<FetchResponse>(&header, frame);
                let (Some(theirs), Some(ours)) = (read(theirs), read(ours)) else { return };
                self.learn_bytes(&theirs.session_id.to_be_bytes(), &ours.session_id.to_be_bytes());
            }
            Some(ApiKey::InitProducerId) => {
                let read = |frame| response::<InitProducerIdResponse>(&header, frame);
                let (Some(theirs), Some(ours)) = (read(theirs), read(ours)) else { return };
                if theirs.producer_id >= 0 && ours.producer_id >= 0 {
                    self.producer_ids.insert(theirs.producer_id, ours.producer_id);
                }
            }
            _ => {}
        }
    }

    fn learn_topics<M: Message>(
        &mut self,
        header: &RequestHeader,
        theirs: &Bytes,
        ours: &Bytes,
        ids: fn(M) -> Vec<(String, u128)>,
    ) {
        let read = |frame| response::<M>(header, frame).map(ids);
        let (Some(theirs), Some(ours)) = (read(theirs), read(ours)) else { return };
        for (name, id) in &theirs {
            if let Some((_, own)) = ours.iter().find(|(own_name, _)| own_name == name) {
                self.learn_bytes(&id.to_be_bytes(), &own.to_be_bytes());
            }
        }
    }

    fn learn_bytes(&mut self, theirs: &[u8], ours: &[u8]) {
        // Zero means that there is no id, for example after an error.
        let is_none = |bytes: &[u8]| bytes.iter().all(|&byte| byte == 0);
        if theirs == ours || is_none(theirs) || is_none(ours) {
            return;
        }
        assert_eq!(theirs.len(), ours.len(), "ids of another length cannot be put in place");
        if !self.strings.iter().any(|(known, _)| known == theirs) {
            self.strings.push((theirs.to_vec(), ours.to_vec()));
        }
    }
}

fn response<M: Message>(header: &RequestHeader, frame: &Bytes) -> Option<M> {
    let api = ApiKey::from_code(header.api_key)?;
    let mut reader = Reader::new(frame.clone());
    ResponseHeader::decode(&mut reader, api, header.api_version).ok()?;
    <M as Message>::decode(&mut reader, header.api_version).ok()
}

/// If the records of a batch were in the future when Kafka received them, moves them equally far
/// into the future now.
fn in_our_time(batch: &Bytes) -> Option<Bytes> {
    let header = BatchHeader::parse(batch.get(..HEADER_BYTES)?).ok()?;
    if header.max_timestamp.0 <= RECORDED_MS || header.max_timestamp.0 == i64::MAX {
        return None;
    }
    let later = |time: TimestampMs| TimestampMs(time.0 - RECORDED_MS + wall_ms());
    let base_timestamp = later(header.base_timestamp);
    let moved =
        BatchHeader { base_timestamp, max_timestamp: later(header.max_timestamp), ..header };
    let mut bytes = batch.to_vec();
    bytes[..HEADER_BYTES].copy_from_slice(&moved.encode());
    let crc = crc32c::crc32c(&bytes[CRC_END..]);
    bytes[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
    Some(bytes.into())
}

fn whole<R: Request>(reader: &mut Reader, header: &RequestHeader) -> Option<R> {
    let request = <R as Message>::decode(reader, header.api_version).ok()?;
    (reader.remaining() == 0).then_some(request)
}

fn encoded<R: Request>(header: &RequestHeader, request: &R) -> Option<Vec<u8>> {
    Some(encode_request(header, request).ok()?.to_bytes().ok()?.to_vec())
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}
