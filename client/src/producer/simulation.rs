//! A producer without I/O. Batches, retries and sequences are those of the real producer. The caller simulates the
//! connections, the network and the clock, and takes the place of the sender.

use super::accumulator::{Accumulator, BatchReference, SendFollowUp, SendResult};
use super::batch::ProducerIdAndEpoch;
use super::delivery::Delivery;
use crate::clock::{self, Instant};
use crate::config::ProducerConfig;
use crate::error::{ProduceError, RequestError};
use crate::net::{PartitionMetadata, TopicMetadata};
use crate::record::ProducerRecord;
use bytes::Bytes;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::TopicId;

/// An idempotent producer to the partitions of one topic. Times are microseconds since it was made.
#[derive(Debug)]
pub struct SteppedProducer {
    accumulator: Accumulator,
    topic: Arc<str>,
    partitions: Vec<PartitionMetadata>,
    /// The time at microsecond zero.
    begun: Instant,
    /// Records without an outcome, with the numbers that the caller gave them.
    open: Vec<(u64, Delivery)>,
}

/// A batch to send.
#[derive(Debug)]
pub struct ReadyBatch {
    /// The broker that it is sent to.
    pub broker: i32,
    /// Of the topic.
    pub partition: i32,
    /// The encoded batch.
    pub bytes: Bytes,
    /// Identifies the batch.
    pub name: BatchId,
}

/// Identifies a batch until its result is known.
#[derive(Clone, Debug)]
pub struct BatchId(BatchReference);

/// The result of [`SteppedProducer::drain`].
#[derive(Debug, Default)]
pub struct DrainResult {
    /// The batches to send. If there are any, more may be ready at once.
    pub ready_batches: Vec<ReadyBatch>,
    /// A partition with due batches has no known leader, or its leader accepts no request.
    pub wants_leaders: bool,
    /// No batch can be sent before [`SteppedProducer::on_identity`].
    pub needs_producer_id: bool,
    /// When something is due next.
    pub next_us: Option<u64>,
}

/// The result of sending a batch.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// Written: the offset of its first record.
    Written(i64),
    /// The broker rejected it.
    Refused(ErrorCode),
    /// The connection closed before the response. The batch may have been written.
    Broken,
}

/// The result of a record.
#[derive(Debug)]
pub struct Outcome {
    /// Its number.
    pub record: u64,
    /// Its offset (-1 if the offset is unknown), or the error.
    pub result: Result<i64, ProduceError>,
}

impl SteppedProducer {
    /// Returns a producer without metadata of the topic and without a producer id.
    #[must_use]
    pub fn new(
        topic: &str,
        config: &ProducerConfig,
        backoff: (Duration, Duration),
        seed: u64,
    ) -> Self {
        SteppedProducer {
            accumulator: Accumulator::new(
                config,
                Backoff::new(backoff.0, backoff.1),
                1,
                Arc::default(),
                seed,
            ),
            topic: topic.into(),
            partitions: Vec::new(),
            begun: clock::now(),
            open: Vec::new(),
        }
    }

    /// Applies the leader and its epoch for each partition. Ignores leaders with an older epoch.
    pub fn on_leaders(&mut self, leaders: &[(Option<i32>, i32)], now_us: u64) {
        for (index, (leader, leader_epoch)) in leaders.iter().copied().enumerate() {
            let next = PartitionMetadata { leader, leader_epoch, replicas: Vec::new() };
            match self.partitions.get_mut(index) {
                Some(known) if known.leader_epoch <= leader_epoch => *known = next,
                Some(_) => {}
                None => self.partitions.push(next),
            }
        }
        let topic = TopicMetadata {
            name: Arc::clone(&self.topic),
            id: TopicId::ZERO,
            error: None,
            partitions: self.partitions.clone(),
            fetched_at: self.at(now_us),
            generation: 0,
            is_stale: false,
        };
        self.accumulator.set_topic(&Arc::new(topic));
    }

    /// Whether it knows the topic's partitions, which [`enqueue`](Self::enqueue) needs.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// The last known leader of a partition.
    #[must_use]
    pub fn leader(&self, partition: i32) -> Option<i32> {
        self.partitions.get(usize::try_from(partition).ok()?)?.leader
    }

    /// Sets the producer id.
    pub fn on_identity(&mut self, id: i64) {
        self.accumulator.set_identity(ProducerIdAndEpoch { id, epoch: 0 });
    }

    /// Adds a record.
    ///
    /// # Errors
    /// The record was not added.
    ///
    /// # Panics
    /// If it does not know the topic yet.
    pub fn enqueue(
        &mut self,
        record: u64,
        partition: i32,
        value: String,
        timestamp_ms: i64,
        now_us: u64,
    ) -> Result<(), ProduceError> {
        let bytes = value.len() + 100;
        let wanted = ProducerRecord::new(&self.topic, value).partition(partition);
        let now = self.at(now_us);
        let appended = self.accumulator.append(&wanted, bytes, timestamp_ms, now)?;
        self.open.push((record, appended.delivery));
        Ok(())
    }

    /// Returns the due batches. `can_take` returns whether a request can be sent to a broker now.
    pub fn drain(&mut self, mut can_take: impl FnMut(i32) -> bool, now_us: u64) -> DrainResult {
        let now = self.at(now_us);
        let drained =
            self.accumulator.drain(false, |broker_lane| can_take(broker_lane.broker), now);
        let mut ready_batches = Vec::new();
        for (broker_lane, due) in drained.requests {
            for due in due {
                let bytes = due.outgoing.build().expect("a batch of plain records can be built");
                let (broker, partition) = (broker_lane.broker, due.reference.key.1);
                let name = BatchId(due.reference);
                ready_batches.push(ReadyBatch { broker, partition, bytes, name });
            }
        }
        let next_us = drained.next_at.map(|at| {
            let after = at.saturating_duration_since(self.begun).as_micros();
            u64::try_from(after).unwrap_or(u64::MAX)
        });
        DrainResult {
            ready_batches,
            wants_leaders: !drained.leaderless.is_empty() || !drained.wanted.is_empty(),
            needs_producer_id: drained.needs_producer_id,
            next_us,
        }
    }

    /// Processes the result of a batch, and takes its bytes back. `jitter` is between 0 and 1. Returns whether
    /// the metadata must be refreshed.
    pub fn on_reply(
        &mut self,
        name: &BatchId,
        (reply, bytes): (Reply, Bytes),
        jitter: f64,
        now_us: u64,
    ) -> bool {
        let answer = match reply {
            Reply::Written(base_offset) => {
                SendResult::Acknowledged { base_offset, append_time_ms: None, size: bytes.len() }
            }
            Reply::Refused(code) => {
                SendResult::Rejected { code, message: None, names_leader: false, bytes }
            }
            Reply::Broken => {
                let (address, reason) = ("simulated".to_owned(), "it broke".to_owned());
                let error = Arc::new(RequestError::Disconnected { address, reason });
                SendResult::Failed { error, bytes: Some(bytes) }
            }
        };
        let now = self.at(now_us);
        let SendFollowUp { must_refresh, .. } =
            self.accumulator.on_response(&name.0, answer, Jitter(jitter), now);
        must_refresh
    }

    /// The outcomes of records since the last call, in the order of [`enqueue`](Self::enqueue).
    pub fn take_outcomes(&mut self) -> Vec<Outcome> {
        let mut context = Context::from_waker(Waker::noop());
        let mut outcomes = Vec::new();
        self.open.retain_mut(|(record, delivery)| {
            // Polling would skip the linger time of the only record.
            if !delivery.is_complete() {
                return true;
            }
            let Poll::Ready(result) = Pin::new(delivery).poll(&mut context) else { return true };
            let result = result.map(|written| written.offset);
            outcomes.push(Outcome { record: *record, result });
            false
        });
        outcomes
    }

    /// Whether no batch waits or is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.accumulator.is_empty()
    }

    /// How often it retried a batch, and how often it raised its epoch.
    #[must_use]
    pub fn repairs(&self) -> (u64, u64) {
        (self.accumulator.stats.batches_retried, self.accumulator.stats.epoch_bumps)
    }

    fn at(&self, now_us: u64) -> Instant {
        self.begun + Duration::from_micros(now_us)
    }
}
