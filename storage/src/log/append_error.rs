//! Why a batch was not appended.

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

use crate::disk::DirectoryFailed;
use crate::producers::TransactionError;

/// Why a batch was not appended. Nothing has changed, unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The shard has no such log.
    #[error("this shard has no log for the partition")]
    UnknownPartition,
    /// The log was recovered, but the broker has not set its configuration yet.
    #[error("the partition's configuration is not loaded yet")]
    NotConfigured,
    /// There is a gap in the producer's sequences, or the batch repeats one that is no longer
    /// remembered.
    #[error("out-of-order sequence number {found}, expected {expected}")]
    OutOfOrderSequence {
        /// The expected sequence.
        expected: i32,
        /// The sequence of the batch.
        found: i32,
    },
    /// The producer needs a new epoch. The log has never had a batch of it, and this one cannot be
    /// the first; or the sequence belongs to a transaction that has ended.
    #[error("out-of-order sequence number {found}, expected 0 in a new producer epoch")]
    UnknownProducer {
        /// The sequence of the batch.
        found: i32,
    },
    /// A newer epoch of the producer has already written.
    #[error("stale producer epoch {found}, the current one is {current}")]
    InvalidProducerEpoch {
        /// The newest epoch.
        current: i16,
        /// The epoch of the batch.
        found: i16,
    },
    /// A newer transaction coordinator has already written a marker for the producer.
    #[error("stale coordinator epoch {found}, the current one is {current}")]
    CoordinatorFenced {
        /// The coordinator epoch of the producer's last marker.
        current: i32,
        /// The coordinator epoch of the marker.
        found: i32,
    },
    /// It is not known that the transactional batch belongs to an ongoing transaction; see
    /// [`TransactionCheck`](crate::TransactionCheck). The caller can verify the partition again.
    #[error("the batch does not belong to a verified transaction")]
    TransactionNotVerified,
    /// The producer has an open transaction, but the batch is not transactional.
    #[error("the producer has an open transaction, but the batch is not transactional")]
    TransactionMismatch,
    /// The batch is larger than `max.message.bytes` or a segment allows.
    #[error("the batch has {size} bytes, more than the maximum of {size_max}")]
    TooLarge {
        /// Bytes of the batch.
        size: usize,
        /// The limit in bytes.
        size_max: usize,
    },
    /// A record's timestamp is too far from the current time.
    #[error("the record timestamp {timestamp} is too far from the broker's time {now}")]
    InvalidTimestamp {
        /// The record's timestamp.
        timestamp: TimestampMs,
        /// The broker's time.
        now: TimestampMs,
    },
    /// The topic is compacted, and a record has no key.
    #[error("a record without a key cannot be written to a compacted topic")]
    KeylessRecord,
    /// The leader epoch is older than the newest one in the log.
    #[error("stale leader epoch {found}, the log has epoch {latest}")]
    StaleLeaderEpoch {
        /// The newest epoch of the log.
        latest: LeaderEpoch,
        /// The epoch of the append.
        found: LeaderEpoch,
    },
    /// A fetched batch starts below the log end, or too far above it for one segment.
    #[error("the batch begins at offset {found}, but the log ends at {expected}")]
    OffsetGap {
        /// The log's end.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// The disk is full. The caller can retry once there is space.
    #[error("the disk is full")]
    DiskFull,
    /// The free space is below the configured minimum. The caller can retry once there is more
    /// space.
    #[error("the disk has too little free space; delete topics or records, or lower retention")]
    SpaceLow,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

impl From<TransactionError> for AppendError {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::NotVerified => Self::TransactionNotVerified,
            TransactionError::Mismatch => Self::TransactionMismatch,
            TransactionError::CoordinatorFenced { current, found } => {
                Self::CoordinatorFenced { current, found }
            }
            TransactionError::OldMarker { current, found } => {
                Self::InvalidProducerEpoch { current, found }
            }
        }
    }
}
