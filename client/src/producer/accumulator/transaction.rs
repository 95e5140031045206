//! The transaction that records belong to: when it accepts them, which partitions have to be added to it, and what a
//! failed batch means for it.

use super::super::batch::{Batch, ProducerIdAndEpoch};
use super::super::delivery::Outcome;
use super::super::schedule::QueueKey;
use super::Accumulator;
use super::transaction_state::TransactionState;
use crate::error::ProduceError;
use std::sync::atomic::Ordering;
use varve_protocol::error_code::ErrorCode;

/// Partitions that a producer has to add to a transaction before it sends their batches.
#[derive(Debug, Default)]
pub(in crate::producer) struct PartitionsToAdd {
    /// The number of the transaction.
    pub(in crate::producer) transaction: u64,
    pub(in crate::producer) keys: Vec<QueueKey>,
}

impl Accumulator {
    pub(in crate::producer) fn identity(&self) -> Option<ProducerIdAndEpoch> {
        self.identity
    }

    /// Accepts records for a new transaction. Returns its number.
    pub(in crate::producer) fn begin_transaction(&mut self, adds_partitions: bool) -> u64 {
        let number = self.transaction.number + 1;
        self.transaction = TransactionState {
            is_closed: false,
            adds_partitions,
            number,
            first_batch_id: self.next_batch_id,
            ..TransactionState::new(true)
        };
        number
    }

    /// Accepts no more records. The accepted ones are still sent.
    pub(in crate::producer) fn close_transaction(&mut self) {
        self.transaction.is_closed = true;
    }

    /// Whether the transaction with this number is the current one, and has not failed.
    pub(in crate::producer) fn is_transaction_sound(&self, number: u64) -> bool {
        self.transaction.number == number && self.failure.is_none()
    }

    /// Why the transaction can only be aborted.
    pub(in crate::producer) fn transaction_failure(&self) -> Option<&ProduceError> {
        self.failure.as_ref()
    }

    /// The transaction contains offsets of a consumer group.
    pub(in crate::producer) fn add_offsets(&mut self) {
        self.transaction.has_offsets = true;
    }

    /// Whether the coordinator cannot know the transaction.
    pub(in crate::producer) fn is_transaction_empty(&self) -> bool {
        self.next_batch_id == self.transaction.first_batch_id && !self.transaction.has_offsets
    }

    /// Whether the next transaction needs another epoch: the sequences of some partition are unknown, or a batch is
    /// still in flight.
    pub(in crate::producer) fn needs_epoch(&self) -> bool {
        self.transaction.needs_epoch || self.batch_count > 0
    }

    pub(super) fn partitions_to_add(&self) -> PartitionsToAdd {
        let keys = self.schedule.not_in_transaction();
        PartitionsToAdd { transaction: self.transaction.number, keys }
    }

    /// These partitions are part of the transaction, so their batches can be sent.
    pub(in crate::producer) fn on_partitions_added(&mut self, added: &PartitionsToAdd) {
        for key in &added.keys {
            self.queue(*key).added_to = added.transaction;
            self.reschedule(*key);
        }
    }

    /// The transaction can only be aborted. Without a transactional ID, this does nothing.
    pub(in crate::producer) fn fail_transaction(
        &mut self,
        code: Option<ErrorCode>,
        reason: String,
    ) {
        if self.transaction.is_transactional && self.failure.is_none() {
            self.failure = Some(ProduceError::TransactionFailed { code, reason });
            self.transaction.must_fail_waiting = true;
        }
    }

    /// A batch of a transactional producer has failed. Late failures of earlier transactions do not matter.
    pub(super) fn on_transactional_failure(&mut self, batch: &Batch, error: &ProduceError) {
        let identity = batch.sequence.map(|sequence| sequence.identity);
        if self.failure.is_none() && (identity.is_none() || identity == self.identity) {
            self.fail_transaction(error.code(), error.to_string());
        }
    }

    /// The epoch cannot be raised by the producer itself: that is up to the coordinator.
    pub(super) fn request_epoch(&mut self) {
        self.transaction.needs_epoch = true;
    }

    /// Fails the waiting batches, and accepts no more records. Returns the buffer memory to release.
    pub(in crate::producer) fn abort_waiting(&mut self) -> usize {
        self.close_transaction();
        let aborted = || {
            let reason = "it was aborted".to_owned();
            ProduceError::TransactionFailed { code: None, reason }
        };
        let error = self.failure.clone().unwrap_or_else(aborted);
        self.fail_all(error)
    }

    /// Fails the records in flight. Their batches stay until the responses, but are not sent again.
    pub(in crate::producer) fn abort_in_flight(&mut self) {
        let Some(error) = &self.failure else { return };
        for queue in self.topics.iter().flat_map(|topic| &topic.queues) {
            for batch in &queue.in_flight {
                if batch.completion.complete(Outcome::Failed(error.clone())) {
                    let count = batch.record_count;
                    self.stats.records_failed += u64::from(count);
                    self.signal.outstanding.fetch_sub(count as usize, Ordering::Relaxed);
                }
            }
        }
    }

    /// The transaction has ended, and the next one uses `identity`.
    pub(in crate::producer) fn finish_transaction(&mut self, identity: ProducerIdAndEpoch) {
        if self.failure.as_ref().is_some_and(|failure| !failure.is_fatal()) {
            self.failure = None;
        }
        let number = self.transaction.number + 1;
        self.transaction = TransactionState { number, ..TransactionState::new(true) };
        self.set_identity(identity);
    }
}
