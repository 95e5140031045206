//! The batches of one partition: waiting batches, batches in flight, and their sequences.
//!
//! ```text
//! enqueue ──> waiting ───send───> in flight ──acknowledged──> done
//!                ^                    │
//!                └──────retry─────────┘   (in sequence order, before newer batches)
//! ```
//!
//! With idempotence, after a failure only the oldest unresolved batch is sent until it is acknowledged, so that
//! retries keep their order. When the result of a batch stays unknown, or the broker misses a sequence, the partition
//! waits until nothing is in flight. Then its sequences restart at 0 under a higher epoch (KIP-360). Batches that may
//! have been written under the old epoch fail, because a retry under the new one could duplicate them.

use super::batch::{Batch, OutgoingBatch, ProducerIdAndEpoch, Sequence, sequence_after};
use super::schedule::Entry;
use crate::clock::Instant;
use std::collections::VecDeque;
use std::time::Duration;
use varve_protocol::records::HEADER_BYTES;

/// One partition's batches. A value.
#[derive(Debug, Default)]
pub(super) struct PartitionQueue {
    /// Oldest first; those with a sequence come before those without; only the last may be open.
    pub(super) waiting: VecDeque<Batch>,
    /// Oldest first. Invariant: at most `in_flight_max` of the accumulator.
    pub(super) in_flight: Vec<Batch>,
    /// After a failure, no batch is sent before this.
    pub(super) retry_at: Option<Instant>,
    /// Its entry in the schedule. None while nothing waits, or while only a response can make it ready.
    pub(super) entry: Option<Entry>,
    /// The number of the last transaction that the partition was added to; 0 for none.
    pub(super) added_to: u64,
    /// Size of the last batch that was sent: the next one is likely to need as much memory.
    batch_bytes: usize,
    /// The identity of the next sequence. Older than the producer's while batches under it are unresolved.
    identity: Option<ProducerIdAndEpoch>,
    next_sequence: i32,
    /// The newest batch that was acknowledged under this identity.
    acknowledged: Option<u64>,
    /// The broker has acknowledged a batch under this identity. Until then one batch is in flight at a time: a
    /// broker without state of the producer accepts any first sequence, so a batch could overtake one that failed.
    is_established: bool,
    /// A batch failed that may have been written: no new batch is sent until all others are resolved.
    is_unresolved: bool,
    /// The sequences restart under the producer's identity once nothing is in flight.
    must_restart: bool,
}

impl PartitionQueue {
    /// Whether the newest batch is open and has room for a record.
    pub(super) fn has_room(&self, record_bytes: usize, batch_size: usize) -> bool {
        self.waiting.back().is_some_and(|batch| batch.fits(record_bytes, batch_size))
    }

    /// When the oldest waiting batch is due: at once if it is full or was sent before, otherwise after `linger`.
    pub(super) fn due_at(&self, linger: Duration, batch_size: usize) -> Option<Instant> {
        let front = self.waiting.front()?;
        let is_due = self.waiting.len() > 1 || front.attempts > 0 || front.is_full(batch_size);
        Some(if is_due { front.created } else { front.created + linger })
    }

    /// When the first record fails if there is no acknowledgement.
    pub(super) fn first_deadline(&self) -> Option<Instant> {
        let in_flight = self.in_flight.iter().filter(|batch| !batch.completion.is_complete());
        self.waiting.front().into_iter().chain(in_flight).map(|batch| batch.deadline).min()
    }

    /// Bytes of records to reserve for a new batch.
    pub(super) fn expected_bytes(&self, batch_size: usize) -> usize {
        self.batch_bytes.next_power_of_two().min(batch_size).saturating_sub(HEADER_BYTES)
    }

    /// Whether the oldest waiting batch may be sent to `broker` now. If not, the response to a batch in flight has to
    /// come first. Adopts the producer's identity if nothing binds the partition to the previous one.
    pub(super) fn is_ready_to_send(
        &mut self,
        broker: i32,
        identity: Option<ProducerIdAndEpoch>,
        in_flight_max: usize,
    ) -> bool {
        if self.in_flight.len() >= in_flight_max {
            return false;
        }
        let Some(identity) = identity else { return true };
        self.adopt_identity(identity);
        if !self.is_established && !self.in_flight.is_empty() {
            return false;
        }
        let Some(front) = self.waiting.front() else { return false };
        let is_next = match front.sequence {
            // A retry: only as the oldest of all that are unresolved.
            Some(_) => {
                let is_oldest = self.in_flight.iter().all(|batch| batch.id > front.id);
                self.in_flight.is_empty() || (is_oldest && !self.must_restart)
            }
            None if self.must_restart || self.is_unresolved || self.identity != Some(identity) => {
                false
            }
            // The broker may have written a batch that is being retried. It detects duplicates only among the last
            // five batches, so new batches must not overtake the retry.
            None => self.in_flight.iter().all(|batch| batch.attempts <= 1),
        };
        is_next && self.can_send_to(broker)
    }

    /// Counts from 0 under `identity`, if nothing binds the partition to the old one.
    fn adopt_identity(&mut self, identity: ProducerIdAndEpoch) {
        if self.identity == Some(identity) || !self.in_flight.is_empty() {
            return;
        }
        let has_retries = self.waiting.front().is_some_and(|batch| batch.sequence.is_some());
        if has_retries && !self.must_restart {
            return;
        }
        self.identity = Some(identity);
        self.next_sequence = 0;
        self.acknowledged = None;
        self.is_established = false;
        self.is_unresolved = false;
        self.must_restart = false;
        for batch in &mut self.waiting {
            if batch.sequence.is_some() {
                batch.sequence = Some(Sequence { identity, first: self.next_sequence });
                self.next_sequence = sequence_after(self.next_sequence, batch.record_count);
            }
        }
    }

    /// Whether the oldest waiting batch may go to this broker while others are in flight. A new batch never overtakes
    /// one that is in flight to a previous leader, because that leader may have written and replicated it. The new
    /// leader would then accept the later batches. After five of them, it would no longer detect the retry as a
    /// duplicate, and reject it as out of order.
    fn can_send_to(&self, broker: i32) -> bool {
        let is_new = self.waiting.front().is_some_and(|front| front.sequence.is_none());
        let binds = self.identity.is_some() && is_new;
        !binds || self.in_flight.iter().all(|batch| batch.sent_to == Some(broker))
    }

    /// Starts an attempt to send the oldest waiting batch.
    pub(super) fn begin_attempt(&mut self, broker: i32) -> Option<(u64, OutgoingBatch)> {
        let mut batch = self.waiting.pop_front()?;
        batch.sent_to = Some(broker);
        if let (None, Some(identity)) = (batch.sequence, self.identity) {
            batch.sequence = Some(Sequence { identity, first: self.next_sequence });
            self.next_sequence = sequence_after(self.next_sequence, batch.record_count);
        }
        self.batch_bytes = batch.size();
        let outgoing = batch.begin_attempt();
        let id = batch.id;
        self.in_flight.push(batch);
        Some((id, outgoing))
    }

    /// Removes a batch from those in flight.
    pub(super) fn remove_in_flight(&mut self, id: u64) -> Option<Batch> {
        let index = self.in_flight.iter().position(|batch| batch.id == id)?;
        Some(self.in_flight.remove(index))
    }

    /// Removes the oldest waiting batch that an earlier attempt may have written.
    pub(super) fn remove_possibly_written(&mut self) -> Option<Batch> {
        let index = self.waiting.iter().position(|batch| batch.possibly_written)?;
        self.waiting.remove(index)
    }

    /// Puts a batch back, in order, to be sent again at `retry_at`.
    pub(super) fn retry(&mut self, batch: Batch, retry_at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(retry_at, |other| other.max(retry_at)));
        self.put_back(batch);
    }

    /// Puts a batch back, in order.
    pub(super) fn put_back(&mut self, batch: Batch) {
        let index = self.waiting.partition_point(|other| other.id <= batch.id);
        self.waiting.insert(index, batch);
    }

    pub(super) fn on_acknowledged(&mut self, batch: &Batch) {
        if self.identity == batch.sequence.map(|sequence| sequence.identity) {
            self.is_established = true;
            self.acknowledged = self.acknowledged.max(Some(batch.id));
        }
    }

    /// Whether a newer batch under the same identity was acknowledged. Then a broker that rejects this one as out of
    /// order may have written it, and have forgotten its sequence.
    pub(super) fn was_overtaken(&self, batch: &Batch) -> bool {
        let identity = batch.sequence.map(|sequence| sequence.identity);
        self.identity == identity && self.acknowledged > Some(batch.id)
    }

    /// Whether no earlier batch is unresolved: then a missing sequence is a real gap, and waiting does not help.
    /// Responses come in order, so an earlier batch in flight would have its response already.
    pub(super) fn is_oldest(&self, batch: &Batch) -> bool {
        self.in_flight.iter().chain(&self.waiting).all(|other| other.id >= batch.id)
    }

    /// Restarts the sequences once nothing is in flight. Returns whether the caller has to raise the producer's epoch:
    /// only the first time.
    pub(super) fn restart(&mut self) -> bool {
        !std::mem::replace(&mut self.must_restart, true)
    }

    /// Restarts the sequences once nothing is in flight, even if the producer's next identity
    /// equals the current one. A new cluster may return the same producer ID.
    pub(super) fn forget_sequences(&mut self) {
        self.identity = None;
        self.must_restart = true;
    }

    /// A batch with a sequence has failed. Returns whether the producer's epoch has to rise.
    pub(super) fn on_failed(&mut self, batch: &Batch) -> bool {
        let Some(sequence) = batch.sequence else { return false };
        if self.identity != Some(sequence.identity) || batch.attempts == 0 {
            return false;
        }
        if batch.possibly_written {
            // Later batches may still be acknowledged, or fail because a sequence is missing.
            let is_first_time = !self.is_unresolved;
            self.is_unresolved = true;
            return is_first_time;
        }
        let end = sequence_after(sequence.first, batch.record_count);
        if end == self.next_sequence && !self.must_restart {
            // No later batch has a sequence, so the next batch can reuse this one.
            self.next_sequence = sequence.first;
            return false;
        }
        let is_first_time = !self.must_restart;
        self.must_restart = true;
        is_first_time
    }
}
