//! The batches of all partitions: adds records, returns due batches (`drain`), and processes
//! responses (`on_response`).
//!
//! A value without IO: time, leaders and random seeds are arguments. The sender drives it.

mod drain;
mod scheduling;
mod send_result;
mod transaction;
mod transaction_state;

pub(super) use drain::{DrainResult, ReadyBatch};
pub(super) use send_result::{SendFollowUp, SendResult};
pub(super) use transaction::PartitionsToAdd;

use super::batch::{Batch, BatchOptions, ID_SPAN, ProducerIdAndEpoch};
use super::delivery::{Completion, Delivery, Signal};
use super::partitioner::{Rng, StickyPartition, choose_by_key, draw_partition};
use super::queue::PartitionQueue;
use super::schedule::{QueueKey, Schedule};
use crate::clock::Instant;
use crate::config::{Partitioner, ProducerConfig};
use crate::error::{ErrorContext, ProduceError};
use crate::net::{MetadataCache, TopicMetadata};
use crate::record::ProducerRecord;
use crate::stats::ProducerStats;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use transaction_state::TransactionState;
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::TopicId;

/// The batches of one producer.
#[derive(Debug)]
pub(super) struct Accumulator {
    options: Options,
    /// The index in `topics` of each topic name.
    names: HashMap<Arc<str>, u32>,
    topics: Vec<Topic>,
    /// The topic of the last record. The next one is usually for the same.
    last_topic: u32,
    schedule: Schedule,
    /// Batches that wait or are in flight.
    batch_count: usize,
    /// No batch expires before this.
    next_expiry: Option<Instant>,
    /// When the sender drains next, unless an event wakes it earlier.
    next_drain_at: Option<Instant>,
    /// The identity of an idempotent producer; `None` until a broker has returned it.
    identity: Option<ProducerIdAndEpoch>,
    /// A new producer ID is needed: all epochs are used up, or a topic has a new ID.
    needs_producer_id: bool,
    /// Partitions of topics with a new ID, until their batches in flight have their results.
    recreated: Vec<QueueKey>,
    next_batch_id: u64,
    rng: Rng,
    signal: Arc<Signal>,
    /// The brokers whose connection has closed or failed, with the reason. Records without a key
    /// avoid their partitions.
    broker_errors: BTreeMap<i32, String>,
    /// The result of [`poll_sticky_leaders`](Self::poll_sticky_leaders) may have changed.
    has_new_sticky_leaders: bool,
    /// Fails all later records, and all batches that are not in flight. If the error is not fatal, it ends with the
    /// transaction.
    failure: Option<ProduceError>,
    transaction: TransactionState,
    flushes: usize,
    /// Increases whenever a partition gets another leader, or loses it.
    pub(super) leader_changes: u64,
    pub(super) stats: ProducerStats,
}

#[derive(Debug)]
struct Options {
    batch: BatchOptions,
    linger: Duration,
    request_size_max: usize,
    in_flight_max: usize,
    retries_max: u32,
    is_idempotent: bool,
    partitioner: Partitioner,
    is_adaptive: bool,
    retry_backoff: Backoff,
    /// Lanes to one broker. Each partition always uses the same one.
    lanes: u32,
}

#[derive(Debug)]
struct Topic {
    metadata: Arc<TopicMetadata>,
    sticky: StickyPartition,
    /// It has received a record that may go to any partition.
    is_sticky: bool,
    /// The index is the partition.
    queues: Vec<PartitionQueue>,
}

/// A record was added.
#[derive(Debug)]
pub(super) struct Appended {
    pub(super) delivery: Delivery,
    /// The sender has to drain earlier than it planned.
    pub(super) must_wake: bool,
}

/// Identifies a batch in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchReference {
    pub(super) key: QueueKey,
    pub(super) id: u64,
}

impl Accumulator {
    pub(super) fn new(
        config: &ProducerConfig,
        retry_backoff: Backoff,
        lanes: u32,
        signal: Arc<Signal>,
        seed: u64,
    ) -> Self {
        // One record may be larger than a batch, and a batch is never larger than a request.
        let batch_size = config.batch_size.min(config.max_request_size).max(1);
        let partitioner = if config.ignore_keys { Partitioner::Random } else { config.partitioner };
        Accumulator {
            options: Options {
                batch: BatchOptions {
                    compression: config.compression,
                    compression_level: config.compression_level,
                    batch_size,
                    delivery_timeout: config.delivery_timeout,
                    is_transactional: config.transactional_id.is_some(),
                },
                linger: config.linger,
                request_size_max: config.max_request_size,
                in_flight_max: config.max_in_flight,
                retries_max: config.retries,
                is_idempotent: config.idempotence,
                partitioner,
                is_adaptive: config.adaptive_partitioning,
                retry_backoff,
                lanes: lanes.max(1),
            },
            names: HashMap::new(),
            topics: Vec::new(),
            last_topic: 0,
            schedule: Schedule::default(),
            batch_count: 0,
            next_expiry: None,
            next_drain_at: None,
            identity: None,
            needs_producer_id: false,
            recreated: Vec::new(),
            next_batch_id: 0,
            rng: Rng::new(seed),
            signal,
            broker_errors: BTreeMap::new(),
            has_new_sticky_leaders: false,
            failure: None,
            transaction: TransactionState::new(config.transactional_id.is_some()),
            flushes: 0,
            leader_changes: 0,
            stats: ProducerStats::default(),
        }
    }

    /// Applies the metadata of all topics that records went to.
    pub(super) fn apply_metadata(&mut self, known: &MetadataCache) {
        for index in 0..self.topics.len() {
            if let Some(metadata) = known.topic(&self.topics[index].metadata.name) {
                self.update_topic(index, metadata);
            }
        }
    }

    /// Applies the metadata of a topic.
    pub(super) fn set_topic(&mut self, metadata: &Arc<TopicMetadata>) {
        if let Some(index) = self.find_topic(&metadata.name) {
            self.update_topic(index as usize, metadata);
        } else if metadata.is_ready() {
            let index =
                u32::try_from(self.topics.len()).expect("a producer writes to fewer topics");
            self.names.insert(Arc::clone(&metadata.name), index);
            let queues = metadata.partitions.iter().map(|_| PartitionQueue::default()).collect();
            let sticky = StickyPartition::default();
            self.topics.push(Topic {
                metadata: Arc::clone(metadata),
                sticky,
                is_sticky: false,
                queues,
            });
        }
    }

    fn update_topic(&mut self, index: usize, metadata: &Arc<TopicMetadata>) {
        let topic = &mut self.topics[index];
        // After a temporary error, the known partitions stay.
        if Arc::ptr_eq(metadata, &topic.metadata) || metadata.partitions.is_empty() {
            return;
        }
        let previous = std::mem::replace(&mut topic.metadata, Arc::clone(metadata));
        if topic.queues.len() < metadata.partitions.len() {
            topic.queues.resize_with(metadata.partitions.len(), PartitionQueue::default);
        }
        let mut moved = Vec::new();
        for (partition, queue) in (0..).zip(&mut topic.queues) {
            if leader_of(metadata, partition) != leader_of(&previous, partition) {
                // Batches that failed at the old leader are sent to the new one at once.
                queue.retry_at = None;
                moved.push(partition);
            }
        }
        if !moved.is_empty() {
            self.leader_changes += 1;
            self.has_new_sticky_leaders |= topic.is_sticky;
            topic.sticky = StickyPartition::default();
        }
        for partition in moved {
            self.reschedule((index as u32, partition));
        }
        if previous.id != metadata.id && ![previous.id, metadata.id].contains(&TopicId::ZERO) {
            self.on_recreated(index as u32);
        }
    }

    /// The topic was created again, so its logs do not know the producer's sequences. They restart
    /// under a new producer ID. If the whole cluster is new but has the same cluster ID, another
    /// producer may have the old one, and brokers would take new batches for its duplicates.
    ///
    /// A transactional producer needs none of this, because its coordinator checks the producer ID.
    fn on_recreated(&mut self, index: u32) {
        if !self.options.is_idempotent || self.transaction.is_transactional {
            return;
        }
        self.needs_producer_id = true;
        for (partition, queue) in (0..).zip(&mut self.topics[index as usize].queues) {
            queue.forget_sequences();
            self.recreated.push((index, partition));
        }
    }

    /// The metadata of a topic in the table.
    pub(super) fn topic(&self, index: u32) -> &Arc<TopicMetadata> {
        &self.topics[index as usize].metadata
    }

    /// The broker that leads a partition, as far as is known.
    pub(super) fn leader(&self, key: QueueKey) -> Option<i32> {
        leader_of(self.topic(key.0), key.1)
    }

    /// Number of partitions of a topic, if it is known.
    pub(super) fn partition_count(&mut self, topic: &str) -> Option<i32> {
        let index = self.find_topic(topic)?;
        Some(self.topic(index).partition_count())
    }

    fn find_topic(&mut self, name: &str) -> Option<u32> {
        let last = self.topics.get(self.last_topic as usize);
        if last.is_none_or(|topic| *topic.metadata.name != *name) {
            self.last_topic = *self.names.get(name)?;
        }
        Some(self.last_topic)
    }

    /// Names of the topics that records went to.
    pub(super) fn topic_names(&self) -> Vec<Arc<str>> {
        self.topics.iter().map(|topic| Arc::clone(&topic.metadata.name)).collect()
    }

    pub(super) fn set_identity(&mut self, identity: ProducerIdAndEpoch) {
        self.identity = Some(identity);
        self.needs_producer_id = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batch_count == 0
    }

    pub(super) fn begin_flush(&mut self) {
        self.flushes += 1;
    }

    pub(super) fn end_flush(&mut self) {
        self.flushes -= 1;
    }

    /// The completions of every batch that is not done.
    pub(super) fn completions(&self) -> Vec<Arc<Completion>> {
        let queues = self.topics.iter().flat_map(|topic| &topic.queues);
        queues
            .flat_map(|queue| queue.waiting.iter().chain(&queue.in_flight))
            .map(|batch| Arc::clone(&batch.completion))
            .collect()
    }

    /// Adds a record, whose topic has to be known. On success, its batch owns `record_bytes` of buffer memory.
    ///
    /// # Errors
    /// The record was not added.
    pub(super) fn append(
        &mut self,
        record: &ProducerRecord,
        record_bytes: usize,
        timestamp_ms: i64,
        now: Instant,
    ) -> Result<Appended, ProduceError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        if self.transaction.is_closed {
            return Err(ProduceError::NoTransaction);
        }
        let name = record.topic();
        let index = self.find_topic(name).expect("the caller has made the topic known");
        let (partition, is_sticky) = self.choose_partition(index, record, record_bytes)?;
        let batch_size = self.options.batch.batch_size;
        let topic = &mut self.topics[index as usize];
        let queue = &mut topic.queues[partition as usize];
        // It waits for the response to a batch in flight, which enters it in the schedule.
        let is_blocked = queue.entry.is_none() && !queue.waiting.is_empty();
        let fits = queue.has_room(record_bytes, batch_size);
        if !fits {
            let signal = Arc::clone(&self.signal);
            let completion = Completion::new(Arc::clone(&topic.metadata.name), partition, signal);
            let capacity = queue.expected_bytes(batch_size).max(record_bytes);
            let batch =
                Batch::open(self.next_batch_id, completion, self.options.batch, capacity, now);
            self.next_batch_id += ID_SPAN;
            queue.waiting.push_back(batch);
        }
        let batch = queue.waiting.back_mut().expect("a batch was just found or added");
        let delivery = match batch.push(record, timestamp_ms, record_bytes) {
            Ok(delivery) => delivery,
            Err(error) => {
                if batch.record_count == 0 {
                    queue.waiting.pop_back();
                }
                let context = Box::new(ErrorContext::partition(name, partition));
                return Err(ProduceError::Encode { reason: error.to_string(), context });
            }
        };
        let is_full = batch.is_full(batch_size);
        if is_sticky {
            topic.sticky.on_appended(record_bytes);
        }
        if !fits {
            self.batch_count += 1;
            // Every earlier batch expires earlier.
            self.next_expiry.get_or_insert(batch.deadline);
        }
        self.stats.records_enqueued += 1;
        self.signal.outstanding.fetch_add(1, Ordering::Relaxed);
        let has_changed = !is_blocked && (!fits || is_full);
        let must_wake = has_changed && self.schedule_appended((index, partition));
        Ok(Appended { delivery, must_wake })
    }

    /// The partition of a record, and whether it is the sticky one.
    fn choose_partition(
        &mut self,
        index: u32,
        record: &ProducerRecord,
        record_bytes: usize,
    ) -> Result<(i32, bool), ProduceError> {
        let Options { batch, partitioner, is_adaptive, .. } = &self.options;
        let Topic { metadata, sticky, is_sticky, queues } = &mut self.topics[index as usize];
        let metadata: &TopicMetadata = metadata;
        let count = metadata.partition_count();
        if let Some(partition) = record.partition {
            if (0..count).contains(&partition) {
                return Ok((partition, false));
            }
            let topic = record.topic().to_owned();
            return Err(ProduceError::NoSuchPartition { topic, partition, count });
        }
        if let Some(partition) = choose_by_key(*partitioner, record.key.as_deref(), count) {
            return Ok((partition, false));
        }
        let has_room =
            |partition: i32| queues[partition as usize].has_room(record_bytes, batch.batch_size);
        let current = sticky.current(metadata, record_bytes, batch.batch_size, has_room);
        let partition = current.unwrap_or_else(|| {
            let queued = |partition: i32| {
                if *is_adaptive { queues[partition as usize].waiting.len() } else { 0 }
            };
            let is_reachable = |broker: i32| !self.broker_errors.contains_key(&broker);
            let partition = draw_partition(metadata, is_reachable, queued, &mut self.rng);
            self.has_new_sticky_leaders |= !std::mem::replace(is_sticky, true);
            sticky.switch_to(partition);
            partition
        });
        Ok((partition, true))
    }

    fn queue(&mut self, key: QueueKey) -> &mut PartitionQueue {
        &mut self.topics[key.0 as usize].queues[key.1 as usize]
    }

    /// Stores why a broker cannot be reached, or that it can.
    pub(super) fn note_broker(&mut self, broker: i32, error: Option<String>) {
        let has_changed = match error {
            Some(error) => self.broker_errors.insert(broker, error).is_none(),
            None => self.broker_errors.remove(&broker).is_some(),
        };
        if has_changed {
            for topic in &mut self.topics {
                topic.sticky = StickyPartition::default();
            }
        }
    }

    /// The brokers that records without a key may go to, if they have changed since the last call.
    pub(super) fn poll_sticky_leaders(&mut self) -> Option<BTreeSet<i32>> {
        std::mem::take(&mut self.has_new_sticky_leaders).then(|| {
            let topics = self.topics.iter().filter(|topic| topic.is_sticky);
            let partitions = topics.flat_map(|topic| &topic.metadata.partitions);
            partitions.filter_map(|partition| partition.leader).collect()
        })
    }
}

fn leader_of(topic: &TopicMetadata, partition: i32) -> Option<i32> {
    topic.partition(partition)?.leader
}

#[cfg(test)]
mod tests;
