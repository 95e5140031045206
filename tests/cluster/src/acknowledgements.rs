//! Shows the acknowledgements of a scripted test to the invariants. The simulator's clients report
//! their own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_protocol::ApiKey;
use varve_protocol::messages::produce::{ProduceRequest, ProduceResponse};
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{BrokerId, Offset, PartitionIndex, TopicId, TopicIdPartition};
use varve_protocol::wire::{Message, Reader, RequestHeader, ResponseHeader};

use crate::handle::{ClusterHandle, id_of};
use crate::invariants::{Demand, Invariants, Newest, Sent};
use crate::machine::Machine;
use crate::tap::{Tap, Verdict};

/// The batches with `acks=all` that brokers have acknowledged since the last step.
#[derive(Debug, Default)]
pub(crate) struct Acknowledgements {
    unchecked: BTreeMap<BrokerId, Vec<(Sent, Offset)>>,
    /// The time of the last step. A tap runs under the lock of the clock, so it cannot read it.
    now_us: u64,
    metadata_index: u64,
    /// All topics that have had each name.
    topic_ids: BTreeMap<String, BTreeSet<TopicId>>,
    /// The lowest `min.insync.replicas` so far, because a leader may act on older metadata.
    min_in_sync: BTreeMap<TopicIdPartition, usize>,
}

impl Acknowledgements {
    /// Call this after each step of a machine. [`Invariants::take_violations`] has the result.
    pub(crate) fn check(
        &mut self,
        machine: &Machine,
        cluster: &ClusterHandle,
        invariants: &mut Invariants,
        now_us: u64,
    ) {
        self.now_us = now_us;
        if self.metadata_index != invariants.newest.index {
            self.on_metadata(&invariants.newest);
        }
        for (sent, offset) in self.unchecked.remove(&machine.id).unwrap_or_default() {
            let Some(&min_insync) = self.min_in_sync.get(&sent.tp) else { continue };
            let brokers = cluster.brokers();
            let is_behind = machine.is_behind(sent, &invariants.newest);
            let demand = Demand { brokers: &brokers, min_insync, is_behind, has_same_crc: false };
            invariants.on_acknowledged(sent, offset, &demand);
        }
    }

    fn on_metadata(&mut self, newest: &Newest) {
        self.metadata_index = newest.index;
        for topic in newest.image.topics() {
            self.topic_ids.entry(String::from(&*topic.name)).or_default().insert(topic.id);
            for tp in topic.topic_id_partitions() {
                let Some(min) = newest.min_in_sync(tp) else { continue };
                let lowest = self.min_in_sync.entry(tp).or_insert(min);
                *lowest = min.min(*lowest);
            }
        }
    }

    fn on_response(&mut self, machine: usize, pending: &Pending, response: &ProduceResponse) {
        // A request can repeat a partition. Its results then have the same order.
        let mut results = BTreeMap::<_, VecDeque<_>>::new();
        for topic in &response.responses {
            for result in &topic.partition_responses {
                let key = (&topic.name, topic.topic_id, result.index);
                results.entry(key).or_default().push_back(result);
            }
        }
        for topic in &pending.request.topic_data {
            let Some(topic_id) = self.resolve(&topic.name, topic.topic_id) else { continue };
            for data in &topic.partition_data {
                let key = (&topic.name, topic.topic_id, data.index);
                let result = results.get_mut(&key).and_then(VecDeque::pop_front);
                let Some(result) = result.filter(|result| result.error_code == 0) else { continue };
                let header = BatchHeader::parse(data.records.as_deref().unwrap_or_default())
                    .expect("a broker acknowledges only valid batches");
                let tp = TopicIdPartition { topic_id, partition: PartitionIndex(data.index) };
                let sent = Sent::of(tp, &header, pending.sent_us);
                self.unchecked
                    .entry(id_of(machine))
                    .or_default()
                    .push((sent, Offset(result.base_offset)));
            }
        }
    }

    /// `None` if a request has only a name, and several topics have had that name.
    fn resolve(&self, name: &str, id: TopicId) -> Option<TopicId> {
        if id != TopicId::ZERO {
            return Some(id);
        }
        self.topic_ids.get(name).filter(|ids| ids.len() == 1)?.first().copied()
    }
}

/// Reports the acknowledgements on one connection.
#[derive(Debug)]
pub(crate) struct ProduceTap {
    machine: usize,
    acknowledgements: Arc<Mutex<Acknowledgements>>,
    /// By correlation ID.
    pending: BTreeMap<i32, Pending>,
}

impl ProduceTap {
    pub(crate) fn new(machine: usize, acknowledgements: &Arc<Mutex<Acknowledgements>>) -> Self {
        Self { machine, acknowledgements: Arc::clone(acknowledgements), pending: BTreeMap::new() }
    }
}

impl Tap for ProduceTap {
    fn on_request(&mut self, frame: Bytes) -> Verdict {
        let is_produce = frame.starts_with(&ApiKey::Produce.code().to_be_bytes());
        let mut reader = Reader::new(frame);
        if is_produce
            && let Ok(header) = RequestHeader::decode(&mut reader)
            && let Ok(request) =
                <ProduceRequest as Message>::decode(&mut reader, header.api_version)
            && request.acks == -1
        {
            let sent_us = self.acknowledgements.lock().now_us;
            let pending = Pending { request, version: header.api_version, sent_us };
            self.pending.insert(header.correlation_id, pending);
        }
        Verdict::Pass
    }

    fn on_response(&mut self, frame: Bytes) -> Verdict {
        let correlation_id = frame.first_chunk().map(|id| i32::from_be_bytes(*id));
        if let Some(pending) = correlation_id.and_then(|id| self.pending.remove(&id)) {
            let mut reader = Reader::new(frame);
            ResponseHeader::decode(&mut reader, ApiKey::Produce, pending.version)
                .expect("a response has a header");
            let response: ProduceResponse = Message::decode(&mut reader, pending.version)
                .expect("a broker sends valid responses");
            self.acknowledgements.lock().on_response(self.machine, &pending, &response);
        }
        Verdict::Pass
    }
}

/// A request that has no response yet.
#[derive(Debug)]
struct Pending {
    request: ProduceRequest,
    version: i16,
    sent_us: u64,
}
