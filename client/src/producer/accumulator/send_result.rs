//! Processes the result of sending a batch: completes, retries, splits or fails the batch.

use super::super::batch::Batch;
use super::super::delivery::Outcome;
use super::super::schedule::QueueKey;
use super::{Accumulator, BatchReference};
use crate::clock::Instant;
use crate::error::{ProduceError, RequestError};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::error_code::ErrorCode;
use varve_sabotage::{self as sabotage, Sabotage};

/// The first wait before a retry if the cause ends soon: the leader may have changed, or another
/// transaction is completing. Once a new leader is known, the batch is sent immediately.
const SHORT_BACKOFF: Duration = Duration::from_millis(10);

/// Why a batch is sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryReason {
    /// The partition's leader may be another broker by now.
    LeaderMoved,
    /// The producer's previous transaction is still completing, usually for a few milliseconds.
    PreviousTransaction,
    Other,
}

/// The result of sending a batch.
#[derive(Debug)]
pub(in crate::producer) enum SendResult {
    Acknowledged {
        base_offset: i64,
        append_time_ms: Option<i64>,
        size: usize,
    },
    Rejected {
        code: ErrorCode,
        message: Option<String>,
        bytes: Bytes,
    },
    Failed {
        error: Arc<RequestError>,
        bytes: Option<Bytes>,
    },
    /// The batch could not be encoded.
    EncodeFailed {
        reason: String,
    },
}

/// What the sender has to do after a result.
#[derive(Debug, Default)]
pub(in crate::producer) struct SendFollowUp {
    /// The bytes of buffer memory to release.
    pub(in crate::producer) released_bytes: usize,
    /// The metadata of the topic has to be refreshed.
    pub(in crate::producer) must_refresh: bool,
}

impl Accumulator {
    /// Processes the result of sending a batch.
    pub(in crate::producer) fn on_response(
        &mut self,
        reference: &BatchReference,
        response: SendResult,
        jitter: Jitter,
        now: Instant,
    ) -> SendFollowUp {
        let key = reference.key;
        let topic = &mut self.topics[key.0 as usize];
        let queue = &mut topic.queues[key.1 as usize];
        let Some(mut batch) = queue.remove_in_flight(reference.id) else {
            return SendFollowUp::default();
        };
        let mut follow_up = match response {
            SendResult::Acknowledged { base_offset, append_time_ms, size } => {
                queue.on_acknowledged(&batch);
                self.acknowledge(batch, base_offset, append_time_ms, size)
            }
            SendResult::EncodeFailed { reason } => {
                let context = batch.context(&topic.metadata.name, key.1, now);
                let error = ProduceError::Encode { reason, context };
                SendFollowUp {
                    released_bytes: self.fail_batch(key, batch, error),
                    must_refresh: false,
                }
            }
            SendResult::Failed { error, bytes } => {
                let is_forgotten = sabotage::is_on(Sabotage::ForgetAttempts);
                batch.possibly_written |= error.possibly_written() && !is_forgotten;
                batch.error = Some(error.to_string());
                if let Some(bytes) = bytes {
                    batch.restore_body(bytes);
                }
                if error.is_retriable() && batch.attempts <= self.options.retries_max {
                    let reason = RetryReason::LeaderMoved;
                    let released_bytes = self.retry(key, batch, reason, jitter, now);
                    SendFollowUp { released_bytes, must_refresh: true }
                } else {
                    let context = batch.context(&topic.metadata.name, key.1, now);
                    let possibly_written = batch.possibly_written;
                    let error =
                        ProduceError::Transport { source: error, possibly_written, context };
                    SendFollowUp {
                        released_bytes: self.fail_batch(key, batch, error),
                        must_refresh: true,
                    }
                }
            }
            SendResult::Rejected { code, message, bytes } => {
                batch.restore_body(bytes);
                self.on_rejected(key, batch, code, message, jitter, now)
            }
        };
        self.reschedule(key);
        if let Some(error) = self.failure.clone()
            && !self.queue(key).waiting.is_empty()
        {
            // A batch that would be retried.
            follow_up.released_bytes += self.fail_all(error);
        }
        follow_up
    }

    fn acknowledge(
        &mut self,
        batch: Batch,
        base_offset: i64,
        append_time_ms: Option<i64>,
        size: usize,
    ) -> SendFollowUp {
        self.batch_count -= 1;
        self.stats.batches_acknowledged += 1;
        self.stats.bytes_acknowledged += size as u64;
        // Updates the counters before it wakes the callers, because they may read the counters.
        let count = batch.record_count;
        if !batch.completion.is_complete() {
            self.signal.outstanding.fetch_sub(count as usize, Ordering::Relaxed);
            self.stats.records_acknowledged += u64::from(count);
        }
        batch.completion.complete(Outcome::Acknowledged { base_offset, append_time_ms });
        SendFollowUp { released_bytes: batch.memory_bytes, must_refresh: false }
    }

    fn on_rejected(
        &mut self,
        key: QueueKey,
        batch: Batch,
        code: ErrorCode,
        message: Option<String>,
        jitter: Jitter,
        now: Instant,
    ) -> SendFollowUp {
        let mut batch = batch;
        let topic = &mut self.topics[key.0 as usize];
        let name = Arc::clone(&topic.metadata.name);
        let queue = &mut topic.queues[key.1 as usize];
        let may_retry = batch.attempts <= self.options.retries_max && batch.deadline > now;
        batch.error = Some(match &message {
            Some(message) => format!("{code}: {message}"),
            None => code.to_string(),
        });
        match code {
            // The broker has already written this batch, but does not return its offset.
            ErrorCode::DuplicateSequenceNumber => {
                queue.on_acknowledged(&batch);
                let size = batch.size();
                return self.acknowledge(batch, -1, None, size);
            }
            // This also applies after a lost response. varve recognises a written batch before it
            // checks the size. Kafka can write a record twice if the limit was lowered between the
            // attempts. The records of an expired batch have failed already.
            ErrorCode::MessageTooLarge
                if batch.record_count > 1 && !batch.completion.is_complete() =>
            {
                self.stats.batches_split += 1;
                return match batch.split(&name, key.1, self.options.batch, &self.signal, now) {
                    Ok([low, high]) => {
                        self.batch_count += 1;
                        let queue = self.queue(key);
                        queue.put_back(low);
                        queue.put_back(high);
                        SendFollowUp::default()
                    }
                    Err((batch, error)) => SendFollowUp {
                        released_bytes: self.fail_batch(key, *batch, error),
                        must_refresh: false,
                    },
                };
            }
            // A gap before this batch is expected while an earlier batch is being retried.
            ErrorCode::OutOfOrderSequenceNumber
                if self.options.is_idempotent && may_retry && !queue.is_oldest(&batch) =>
            {
                let released_bytes = self.retry(key, batch, RetryReason::Other, jitter, now);
                return SendFollowUp { released_bytes, must_refresh: false };
            }
            // The broker has not written this batch, and rejects its sequence numbers. The retry
            // uses new ones.
            ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId
                if self.options.is_idempotent
                    && !self.transaction.is_transactional
                    && may_retry
                    && (!batch.possibly_written && !queue.was_overtaken(&batch)
                        || sabotage::is_on(Sabotage::RenumberWhatMayBeWritten)) =>
            {
                if queue.restart() {
                    self.bump_epoch();
                }
                let released_bytes = self.retry(key, batch, RetryReason::Other, jitter, now);
                return SendFollowUp { released_bytes, must_refresh: false };
            }
            // The broker may have written an earlier attempt and forgotten it, or may still read it from a closed
            // connection, after the missing batch. With new sequence numbers, this batch could be written twice.
            ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId => {
                batch.possibly_written |= queue.was_overtaken(&batch);
            }
            _ if sabotage::is_on(Sabotage::TakeRefusalsForUnwritten) => {}
            _ => batch.possibly_written |= !is_surely_not_written(code),
        }
        if code.is_retriable() && may_retry {
            let must_refresh = is_invalid_metadata_error(code);
            let reason = match code {
                _ if must_refresh => RetryReason::LeaderMoved,
                ErrorCode::ConcurrentTransactions => RetryReason::PreviousTransaction,
                _ => RetryReason::Other,
            };
            let released_bytes = self.retry(key, batch, reason, jitter, now);
            return SendFollowUp { released_bytes, must_refresh };
        }
        let context = batch.context(&name, key.1, now);
        let possibly_written = batch.possibly_written;
        let error = match code {
            ErrorCode::ProducerFenced | ErrorCode::ClusterAuthorizationFailed => {
                ProduceError::Fenced { code, possibly_written, context }
            }
            code => ProduceError::Rejected { code, message, possibly_written, context },
        };
        let is_fatal = error.is_fatal();
        let mut released_bytes = self.fail_batch(key, batch, error.clone());
        if is_fatal {
            released_bytes += self.fail_all(error);
        }
        // A topic that was renamed is read-only, and another topic can have its former name.
        let must_refresh = is_invalid_metadata_error(code) || code == ErrorCode::PolicyViolation;
        SendFollowUp { released_bytes, must_refresh }
    }

    /// Sends a batch again later. If it fails instead, returns the buffer memory to release.
    fn retry(
        &mut self,
        key: QueueKey,
        mut batch: Batch,
        reason: RetryReason,
        jitter: Jitter,
        now: Instant,
    ) -> usize {
        if batch.completion.is_complete() {
            // It expired while it was in flight, so whether it was written stays unknown.
            batch.possibly_written = true;
            return self.fail_batch(key, batch, ProduceError::Closed { possibly_written: true });
        }
        self.stats.batches_retried += 1;
        let leader = self.leader(key);
        if reason == RetryReason::LeaderMoved && leader.is_some() && leader != batch.sent_to {
            // The new leader is known, and has not failed.
            self.queue(key).put_back(batch);
            return 0;
        }
        let configured = &self.options.retry_backoff;
        let initial = match reason {
            RetryReason::LeaderMoved | RetryReason::PreviousTransaction => {
                SHORT_BACKOFF.min(configured.initial())
            }
            RetryReason::Other => configured.initial(),
        };
        let retry_at =
            now + Backoff::new(initial, configured.max()).delay_after(batch.attempts, jitter);
        self.queue(key).retry(batch, retry_at);
        0
    }

    /// Fails a batch. Returns the buffer memory to release.
    pub(super) fn fail_batch(&mut self, key: QueueKey, batch: Batch, error: ProduceError) -> usize {
        if self.options.is_idempotent && self.queue(key).on_failed(&batch) {
            self.bump_epoch();
        }
        if self.transaction.is_transactional {
            self.on_transactional_failure(&batch, &error);
        }
        if !batch.completion.is_complete() {
            self.stats.records_failed += u64::from(batch.record_count);
            self.signal.outstanding.fetch_sub(batch.record_count as usize, Ordering::Relaxed);
        }
        batch.completion.complete(Outcome::Failed(error));
        self.batch_count -= 1;
        self.reschedule(key);
        batch.memory_bytes
    }

    /// Raises the epoch (KIP-360). A partition adopts it when no batch depends on the old one.
    fn bump_epoch(&mut self) {
        if self.transaction.is_transactional {
            return self.request_epoch();
        }
        self.stats.epoch_bumps += 1;
        match &mut self.identity {
            Some(identity) if identity.epoch < i16::MAX => identity.epoch += 1,
            _ => self.needs_producer_id = true,
        }
    }

    /// Fails all waiting and future batches. Batches in flight still receive their own results.
    pub(in crate::producer) fn fail_all(&mut self, error: ProduceError) -> usize {
        if self.failure.as_ref().is_none_or(|known| !known.is_fatal()) {
            self.failure = Some(error);
        }
        let mut released = 0;
        for key in self.queues_with_batches() {
            while let Some(batch) = self.queue(key).waiting.pop_front() {
                let error = match self.failure.as_ref().expect("it was just set") {
                    ProduceError::Fenced { code, context, .. } => ProduceError::Fenced {
                        code: *code,
                        possibly_written: batch.possibly_written,
                        context: context.clone(),
                    },
                    ProduceError::Transport { source, context, .. } => ProduceError::Transport {
                        source: Arc::clone(source),
                        possibly_written: batch.possibly_written,
                        context: context.clone(),
                    },
                    ProduceError::Closed { .. } => {
                        ProduceError::Closed { possibly_written: batch.possibly_written }
                    }
                    other => other.clone(),
                };
                released += self.fail_batch(key, batch, error);
            }
        }
        released
    }
}

/// Whether this error code proves that the broker has not appended the batch. A broker can return other codes after it
/// has appended the batch, for example because it no longer leads or its disk failed. Then no other batch may get the
/// same sequence numbers: the broker would treat it as a duplicate, and acknowledge it without writing it.
fn is_surely_not_written(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::InvalidTopicException
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::CorruptMessage
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::InvalidRequiredAcks
            | ErrorCode::InvalidRequest
            | ErrorCode::UnsupportedVersion
            | ErrorCode::UnsupportedForMessageFormat
            | ErrorCode::UnsupportedCompressionType
            | ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::UnknownProducerId
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::ProducerFenced
            | ErrorCode::InvalidTxnState
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::TransactionAbortable
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
            | ErrorCode::SaslAuthenticationFailed
            | ErrorCode::PolicyViolation
    )
}

/// Whether the error code means that the leader may have changed.
fn is_invalid_metadata_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::KafkaStorageError
            | ErrorCode::ReplicaNotAvailable
    )
}
