//! Errors of record batches.

use thiserror::Error;

use super::compression::Compression;
use crate::vocabulary::Offset;

/// Why a batch is invalid. The broker maps each variant to an error code of Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The batch is not complete.
    #[error("the batch is truncated: {needed} bytes needed, {found} found")]
    Incomplete {
        /// The number of bytes that exist.
        found: usize,
        /// The number of bytes that are needed, as far as it is known.
        needed: usize,
    },
    /// The batch length is too small for a header.
    #[error("the batch length {batch_length} is too small for a batch header")]
    TooSmall {
        /// The length field.
        batch_length: i32,
    },
    /// The batch has a message format from before Kafka 0.11.
    #[error("unsupported record format: magic {magic}, expected 2")]
    OldMagic {
        /// The magic byte, 0 or 1.
        magic: i8,
    },
    /// No known format has this magic byte.
    #[error("unknown record format: magic {magic}, expected 2")]
    UnknownMagic {
        /// The magic byte.
        magic: i8,
    },
    /// The CRC does not match, so the batch is corrupt.
    #[error("CRC-32C mismatch: the batch has {computed:08x}, its header says {stored:08x}")]
    Crc {
        /// The CRC in the header.
        stored: u32,
        /// The CRC of the bytes.
        computed: u32,
    },
    /// A second batch follows. A produce request may contain only one batch for each partition.
    #[error("only one batch is allowed, found a second one")]
    SecondBatch,
    /// A batch from a client has a base offset other than 0. The leader assigns offsets.
    #[error("the base offset of a produced batch must be 0, found {0}")]
    BaseOffset(Offset),
    /// A client sent control records, which only coordinators may write.
    #[error("clients cannot write control records")]
    ControlBatch,
    /// The batch has a producer id but no sequence.
    #[error("invalid base sequence {0} for a batch with a producer id")]
    BaseSequence(i32),
    /// The record count is not positive, or does not match the offsets.
    #[error(
        "the record count {record_count} does not match the last offset delta {last_offset_delta}"
    )]
    Count {
        /// The count field.
        record_count: i32,
        /// The last offset delta field.
        last_offset_delta: i32,
    },
    /// The batch has fewer records than its header says.
    #[error("the batch header says {stated} records, found {found}")]
    RecordCount {
        /// The count field.
        stated: i32,
        /// The number of records that the batch contains.
        found: i32,
    },
    /// The batch has more bytes than its number of records needs.
    #[error("{left} bytes remain after the last record")]
    TrailingBytes {
        /// At least this many bytes remain.
        left: usize,
    },
    /// A record has an unexpected offset delta.
    #[error("record {index} has the offset delta {found}, expected {index}")]
    OffsetDelta {
        /// The index of the record, from 0.
        index: i32,
        /// Its offset delta.
        found: i32,
    },
    /// A record is malformed.
    #[error("record {index}: {source}")]
    Record {
        /// The index of the record, from 0.
        index: i32,
        /// The error in the record.
        source: RecordError,
    },
    /// Kafka defines no codec with this number.
    #[error("unknown compression type {code}")]
    UnknownCompression {
        /// The number of the codec, 5 to 7.
        code: u8,
    },
    /// The batch would have 2 GiB or more.
    #[error("the batch would reach 2 GiB")]
    TooLarge,
    /// The records cannot be decompressed, or exceed the limits.
    #[error(transparent)]
    Decompress(#[from] DecompressError),
}

/// Why a record is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// The batch ends inside the record.
    #[error("the record is truncated: the batch has no more bytes")]
    EndsEarly,
    /// The length of the record is negative.
    #[error("invalid record length {0}")]
    NegativeLength(i32),
    /// A field extends past the end of the record, or a varint is too long.
    #[error("{0} extends past the record's length")]
    Field(&'static str),
    /// A length is negative where this is not allowed, or below −1 (null).
    #[error("{0} has the invalid length {1}")]
    FieldLength(&'static str, i32),
    /// Bytes remain after the last field of the record.
    #[error("{0} bytes remain after the record's last field")]
    TrailingBytes(usize),
    /// The header count is larger than the remaining bytes allow.
    #[error("invalid header count {0}")]
    HeaderCount(i32),
}

/// Why data could not be decompressed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecompressError {
    /// The data is not valid for the codec.
    #[error("invalid {compression} data: {reason}")]
    Malformed {
        /// The codec that the header names.
        compression: Compression,
        /// The error of the codec.
        reason: Box<str>,
    },
    /// The output exceeds [`DecompressLimits::output_max`](super::DecompressLimits::output_max).
    #[error("decompresses to more than the {output_max} bytes allowed")]
    TooLarge {
        /// The maximum size after decompression, in bytes.
        output_max: usize,
    },
}

impl DecompressError {
    pub(super) fn malformed(compression: Compression, reason: impl ToString) -> Self {
        Self::Malformed { compression, reason: reason.to_string().into_boxed_str() }
    }
}
