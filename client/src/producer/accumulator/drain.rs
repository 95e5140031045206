//! Due batches: full ones, those whose linger time has passed, and expired ones.

use super::super::batch::{Batch, OutgoingBatch, ProducerIdAndEpoch};
use super::super::delivery::Outcome;
use super::super::schedule::{BrokerLane, QueueKey};
use super::{Accumulator, BatchReference, PartitionsToAdd};
use crate::clock::Instant;
use crate::error::ProduceError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use varve_protocol::error_code::ErrorCode;

/// A batch to send.
#[derive(Debug)]
pub(in crate::producer) struct ReadyBatch {
    pub(in crate::producer) reference: BatchReference,
    pub(in crate::producer) outgoing: OutgoingBatch,
}

/// The result of [`Accumulator::drain`].
#[derive(Debug, Default)]
pub(in crate::producer) struct DrainResult {
    /// The batches of one request for each lane, at most one for each partition. After a request there may be more to
    /// send at once.
    pub(in crate::producer) requests: BTreeMap<BrokerLane, Vec<ReadyBatch>>,
    /// Lanes that have due batches but cannot take a request.
    pub(in crate::producer) wanted: BTreeSet<BrokerLane>,
    /// Topics with waiting batches for partitions without a known leader.
    pub(in crate::producer) leaderless: BTreeSet<Arc<str>>,
    /// The next time that something becomes due.
    pub(in crate::producer) next_at: Option<Instant>,
    /// Bytes of buffer memory to release, of expired batches.
    pub(in crate::producer) released_bytes: usize,
    /// A new producer ID is needed before any batch can be sent.
    pub(in crate::producer) needs_producer_id: bool,
    /// Partitions with waiting batches that have to be added to the transaction first.
    pub(in crate::producer) partitions_to_add: PartitionsToAdd,
}

impl Accumulator {
    /// Returns the batches to send. `can_take` returns whether a request can be sent to a broker now.
    /// With `must_flush`, no batch lingers, because the buffer is full or the producer is closing.
    ///
    /// As in Kafka's Java client, a request for a due batch also contains the waiting batches of the lane's other
    /// partitions, up to the size limit: a request costs more than a batch.
    pub(in crate::producer) fn drain(
        &mut self,
        must_flush: bool,
        mut can_take: impl FnMut(BrokerLane) -> bool,
        now: Instant,
    ) -> DrainResult {
        let mut released_bytes = self.expire(now) + self.fail_unresolved_of_recreated(now);
        if std::mem::take(&mut self.transaction.must_fail_waiting)
            && let Some(error) = self.failure.clone()
        {
            released_bytes += self.fail_all(error);
        }
        let needs_producer_id = self.needs_producer_id && self.failure.is_none();
        let mut drained =
            DrainResult { released_bytes, needs_producer_id, ..DrainResult::default() };
        while let Some(key) = self.schedule.first_retry(now) {
            self.queue(key).retry_at = None;
            self.reschedule(key);
        }
        let identity = self.identity.filter(|_| self.options.is_idempotent);
        let can_send =
            !self.options.is_idempotent || (identity.is_some() && !self.needs_producer_id);
        let is_linger_skipped = self.signal.is_linger_skipped.load(Ordering::Acquire);
        let must_flush = must_flush || is_linger_skipped || self.flushes > 0;
        let lanes = if can_send { self.schedule.due_lanes(must_flush, now) } else { Vec::new() };
        for lane in lanes {
            if !can_take(lane) {
                self.schedule.block(lane);
                drained.wanted.insert(lane);
                continue;
            }
            let batches = self.drain_lane(lane, identity, must_flush, now);
            if !batches.is_empty() {
                drained.requests.insert(lane, batches);
            }
        }
        for topic in self.schedule.leaderless_topics() {
            drained.leaderless.insert(Arc::clone(&self.topic(topic).name));
        }
        drained.partitions_to_add = self.partitions_to_add();
        if !drained.requests.is_empty() || self.schedule.is_empty() {
            // Until a request is sent, the linger stays skipped: the connection may have to be made first.
            self.signal.is_linger_skipped.store(false, Ordering::Release);
        }
        if self.batch_count == 0 {
            self.next_expiry = None;
        }
        drained.next_at = self.schedule.next_at(now).into_iter().chain(self.next_expiry).min();
        self.next_drain_at = drained.next_at;
        drained
    }

    /// The batches of one request, those that are due first.
    fn drain_lane(
        &mut self,
        lane: BrokerLane,
        identity: Option<ProducerIdAndEpoch>,
        must_flush: bool,
        now: Instant,
    ) -> Vec<ReadyBatch> {
        let mut batches = Vec::new();
        let mut room = self.options.request_size_max;
        // A request has at most one batch for each partition, so these are entered again only after it.
        let mut remaining = Vec::new();
        while let Some((due_at, key)) = self.schedule.first_in(lane) {
            if batches.is_empty() && due_at > now && !must_flush {
                break;
            }
            let queue = &mut self.topics[key.0 as usize].queues[key.1 as usize];
            if !queue.is_ready_to_send(lane.broker, identity, self.options.in_flight_max) {
                assert!(!queue.in_flight.is_empty(), "only a response can make the queue ready");
                self.schedule.set(key, &mut queue.entry, None);
                continue;
            }
            let size = queue.waiting.front().map_or(0, Batch::size);
            // A single batch is sent even if it is larger than a request should be.
            if !batches.is_empty() && size > room {
                break;
            }
            room = room.saturating_sub(size);
            self.schedule.set(key, &mut queue.entry, None);
            if let Some((id, outgoing)) = queue.begin_attempt(lane.broker) {
                batches.push(ReadyBatch { reference: BatchReference { key, id }, outgoing });
            }
            if !queue.waiting.is_empty() {
                remaining.push(key);
            }
        }
        for key in remaining {
            self.reschedule(key);
        }
        batches
    }

    /// Fails the batches of recreated topics that may have been written. An attempt may have
    /// reached the new topic, so a retry with new sequences could duplicate them. Returns the
    /// buffer memory to release.
    fn fail_unresolved_of_recreated(&mut self, now: Instant) -> usize {
        let mut released = 0;
        for key in std::mem::take(&mut self.recreated) {
            while let Some(batch) = self.queue(key).remove_possibly_written() {
                let error = ProduceError::Rejected {
                    code: ErrorCode::UnknownTopicId,
                    message: Some("the topic was deleted and created again".to_owned()),
                    possibly_written: true,
                    context: batch.context(&self.topic(key.0).name, key.1, now),
                };
                released += self.fail_batch(key, batch, error);
            }
            if !self.queue(key).in_flight.is_empty() {
                self.recreated.push(key);
            }
        }
        released
    }

    /// Fails expired batches. Those in flight stay until their response, which no longer changes their result.
    /// Returns the buffer memory to release.
    fn expire(&mut self, now: Instant) -> usize {
        if self.next_expiry.is_none_or(|at| now < at) {
            return 0;
        }
        let mut released = 0;
        let mut next_expiry = None;
        for key in self.queues_with_batches() {
            released += self.expire_waiting(key, now);
            self.expire_in_flight(key, now);
            next_expiry = self.queue(key).first_deadline().into_iter().chain(next_expiry).min();
        }
        self.next_expiry = next_expiry;
        released
    }

    fn expire_waiting(&mut self, key: QueueKey, now: Instant) -> usize {
        let mut released = 0;
        while let Some(batch) = self.queue(key).waiting.pop_front_if(|batch| batch.deadline <= now)
        {
            let reason =
                batch.error.clone().unwrap_or_else(|| match self.leader(key) {
                    Some(leader) => self.broker_errors.get(&leader).cloned().unwrap_or_else(|| {
                        format!("broker {leader} did not accept the batch in time")
                    }),
                    None => "the partition has no leader".to_owned(),
                });
            let context = batch.context(&self.topic(key.0).name, key.1, now);
            let possibly_written = batch.possibly_written;
            let error = ProduceError::TimedOut { possibly_written, reason, context };
            released += self.fail_batch(key, batch, error);
        }
        released
    }

    fn expire_in_flight(&mut self, key: QueueKey, now: Instant) {
        let topic = &self.topics[key.0 as usize];
        let mut has_failed = false;
        for batch in &topic.queues[key.1 as usize].in_flight {
            if batch.deadline > now {
                continue;
            }
            let context = batch.context(&topic.metadata.name, key.1, now);
            let reason = "the broker has not responded yet".to_owned();
            let error = ProduceError::TimedOut { possibly_written: true, reason, context };
            if batch.completion.complete(Outcome::Failed(error)) {
                has_failed = true;
                self.stats.records_failed += u64::from(batch.record_count);
                self.signal.outstanding.fetch_sub(batch.record_count as usize, Ordering::Relaxed);
            }
        }
        if has_failed {
            let reason = "a record was not acknowledged within delivery_timeout";
            self.fail_transaction(None, reason.to_owned());
        }
    }

    /// The partitions with batches that wait or are in flight.
    pub(super) fn queues_with_batches(&self) -> Vec<QueueKey> {
        let mut keys = Vec::new();
        for (index, topic) in (0..).zip(&self.topics) {
            for (partition, queue) in (0..).zip(&topic.queues) {
                if !queue.waiting.is_empty() || !queue.in_flight.is_empty() {
                    keys.push((index, partition));
                }
            }
        }
        keys
    }
}
