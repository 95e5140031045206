//! Failures of producing.

use super::{ErrorContext, RequestError};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;

/// A record was not acknowledged. Cheap to clone: all records of a batch share it.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ProduceError {
    /// The record alone is larger than any request may be.
    #[error(
        "the record needs {size} bytes, more than max.request.size of {size_max}{context}; send \
         smaller records, or raise max.request.size and the topic's max.message.bytes"
    )]
    RecordTooLarge {
        /// Bytes that the record needs in a batch.
        size: usize,
        /// The limit that the record exceeds, in bytes.
        size_max: usize,
        /// Names the topic, partition and broker, as far as they are known.
        context: Box<ErrorContext>,
    },
    /// The record can never fit into the buffer.
    #[error(
        "the record needs {size} bytes, more than buffer_memory of {size_max}; raise buffer_memory"
    )]
    BufferTooSmall {
        /// Bytes that the record needs.
        size: usize,
        /// The configured `buffer_memory`, in bytes.
        size_max: usize,
    },
    /// No room in the buffer within `max_block`: brokers take less than is produced.
    #[error(
        "the buffer was full for {waited:?}: records are produced faster than brokers accept \
         them; raise buffer_memory or max_block, or produce more slowly"
    )]
    BufferFull {
        /// How long was waited.
        waited: Duration,
    },
    /// The topic's partitions could not be fetched within `max_block`.
    #[error(
        "no metadata for topic `{topic}` after {waited:.0?}: {reason}; {}",
        missing_topic_advice(*code)
    )]
    TopicUnavailable {
        /// The name of the topic.
        topic: String,
        /// How long was waited.
        waited: Duration,
        /// The last error.
        reason: String,
        /// Kafka's code of the last response.
        code: Option<ErrorCode>,
    },
    /// The topic has no such partition.
    #[error("topic `{topic}` has {count} partitions, and no partition {partition}; use 0 to {}", count - 1)]
    NoSuchPartition {
        /// The name of the topic.
        topic: String,
        /// The partition asked for.
        partition: i32,
        /// How many there are.
        count: i32,
    },
    /// The broker rejected the batch, and retrying cannot help or did not.
    #[error("the broker rejected the record: {code:?}{}{context}; {}",
            message.as_ref().map(|m| format!(" ({m})")).unwrap_or_default(), advice(*code))]
    Rejected {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
        /// Whether an earlier attempt may have been written.
        possibly_written: bool,
        /// Where, and after how many attempts.
        context: Box<ErrorContext>,
    },
    /// The record was not acknowledged within `delivery_timeout`.
    #[error("not acknowledged within delivery_timeout: {reason}{context}; {}", if *possibly_written {
            "the record may have been written, so sending it again may duplicate it"
            } else { "the record was not written, so it can be sent again" })]
    TimedOut {
        /// Whether an attempt may have been written.
        possibly_written: bool,
        /// What went wrong last.
        reason: String,
        /// Where, and after how many attempts.
        context: Box<ErrorContext>,
    },
    /// Attempts ended in a failure of transport that is not retried.
    #[error("the request failed: {source}{context}; check the connection to the broker")]
    Transport {
        /// Why the request got no usable response.
        source: Arc<RequestError>,
        /// Whether an attempt may have been written.
        possibly_written: bool,
        /// Where, and after how many attempts.
        context: Box<ErrorContext>,
    },
    /// The batch could not be built.
    #[error(
        "failed to encode the record: {reason}{context}; check its size and the compression codec"
    )]
    Encode {
        /// What does not fit.
        reason: String,
        /// Names the topic, partition and broker, as far as they are known.
        context: Box<ErrorContext>,
    },
    /// A newer producer has taken this one's identity, or the broker denied it. This producer
    /// cannot continue.
    #[error("this producer is fenced: {code:?}{context}; build a new one")]
    Fenced {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// Whether an earlier attempt may have been written.
        possibly_written: bool,
        /// Names the topic, partition and broker, as far as they are known.
        context: Box<ErrorContext>,
    },
    /// The producer has a transactional id, and no transaction is open.
    #[error("the producer is transactional, and no transaction is open; call begin first")]
    NoTransaction,
    /// The transaction has failed, so the record was not sent, or will never be visible to
    /// `read_committed` consumers.
    #[error("the transaction has failed: {reason}; abort it, and repeat its work in a new one")]
    TransactionFailed {
        /// Kafka's code, if a broker gave one.
        code: Option<ErrorCode>,
        /// What failed first.
        reason: String,
    },
    /// The producer was closed before the record was acknowledged.
    #[error("the producer is closed; unsent records were dropped")]
    Closed {
        /// Whether an attempt may have been written.
        possibly_written: bool,
    },
}

impl ProduceError {
    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ProduceError::Rejected { code, .. } | ProduceError::Fenced { code, .. } => Some(*code),
            ProduceError::TopicUnavailable { code, .. }
            | ProduceError::TransactionFailed { code, .. } => *code,
            ProduceError::Transport { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Whether sending the record again may succeed. See
    /// [`possibly_written`](Self::possibly_written) first.
    pub fn is_retriable(&self) -> bool {
        match self {
            ProduceError::BufferFull { .. } | ProduceError::TimedOut { .. } => true,
            ProduceError::TopicUnavailable { code, .. } => {
                code.is_none_or(|code| code.is_retriable())
            }
            ProduceError::Rejected { code, .. } => code.is_retriable(),
            ProduceError::Transport { source, .. } => source.is_retriable(),
            _ => false,
        }
    }

    /// Whether the transaction that the record belongs to can only be aborted. Without a
    /// transaction, this has no meaning. Other errors mean that the record was never part of the
    /// transaction, which may go on without it.
    pub fn is_abortable(&self) -> bool {
        matches!(
            self,
            ProduceError::TransactionFailed { .. }
                | ProduceError::Rejected { .. }
                | ProduceError::TimedOut { .. }
                | ProduceError::Transport { .. }
        ) && !self.is_fatal()
    }

    /// Whether this producer can no longer send records.
    pub fn is_fatal(&self) -> bool {
        match self {
            ProduceError::Fenced { .. } | ProduceError::Closed { .. } => true,
            ProduceError::Transport { source, .. } => source.is_refused(),
            _ => false,
        }
    }

    /// Whether the record may be in the log although it was not acknowledged. When false, sending
    /// it again cannot duplicate it.
    pub fn possibly_written(&self) -> bool {
        match self {
            ProduceError::Rejected { possibly_written, .. }
            | ProduceError::TimedOut { possibly_written, .. }
            | ProduceError::Transport { possibly_written, .. }
            | ProduceError::Fenced { possibly_written, .. }
            | ProduceError::Closed { possibly_written } => *possibly_written,
            _ => false,
        }
    }

    /// The context, if the variant has one.
    pub fn context(&self) -> Option<&ErrorContext> {
        match self {
            ProduceError::RecordTooLarge { context, .. }
            | ProduceError::Rejected { context, .. }
            | ProduceError::TimedOut { context, .. }
            | ProduceError::Transport { context, .. }
            | ProduceError::Encode { context, .. }
            | ProduceError::Fenced { context, .. } => Some(context),
            _ => None,
        }
    }
}

/// What a user can do if a topic has no metadata.
fn missing_topic_advice(code: Option<ErrorCode>) -> &'static str {
    match code {
        Some(code @ (ErrorCode::InvalidTopicException | ErrorCode::TopicAuthorizationFailed)) => {
            advice(code)
        }
        _ => "create the topic, or check its name and this client's permissions",
    }
}

/// What a user can do about a rejection.
fn advice(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::MessageTooLarge => {
            "send smaller records, or raise the topic's max.message.bytes, and its segment.bytes if that is lower"
        }
        ErrorCode::InvalidRecord => "check that records of a compacted topic have keys",
        ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed => {
            "grant this client WRITE on the topic"
        }
        ErrorCode::InvalidTimestamp => {
            "check the record's timestamp against message.timestamp.before.max.ms and \
             message.timestamp.after.max.ms"
        }
        ErrorCode::UnsupportedCompressionType => "choose another compression type",
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "start the missing replicas, or lower min.insync.replicas"
        }
        ErrorCode::InvalidTopicException => {
            "topic names are 1 to 249 letters, digits, dots, _ and -"
        }
        _ => "see the broker's log",
    }
}

/// [`Producer::try_enqueue`](crate::Producer::try_enqueue) could not take the record, and gives it
/// back.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TryEnqueueError {
    /// The buffer has no room at present.
    #[error("the buffer is full; wait for a delivery, or use enqueue")]
    Full(crate::ProducerRecord),
    /// The topic's partitions are being fetched. Try again shortly.
    #[error("the topic's metadata is not loaded yet; try again shortly, or use enqueue")]
    TopicPending(crate::ProducerRecord),
    /// The record can never be taken.
    #[error("{error}")]
    Rejected {
        /// The record, which was not added to the buffer.
        record: crate::ProducerRecord,
        /// Why the producer rejected the record.
        error: ProduceError,
    },
}

impl TryEnqueueError {
    /// The record, to try again or to keep elsewhere.
    pub fn into_record(self) -> crate::ProducerRecord {
        match self {
            TryEnqueueError::Full(record)
            | TryEnqueueError::TopicPending(record)
            | TryEnqueueError::Rejected { record, .. } => record,
        }
    }

    /// Whether trying again later may succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            TryEnqueueError::Full(_) | TryEnqueueError::TopicPending(_) => true,
            TryEnqueueError::Rejected { error, .. } => error.is_retriable(),
        }
    }
}
