//! Validates a batch before it is appended to a log.
//!
//! Validation makes one pass over the bytes for the CRC, and one over the varints of the records.
//! It allocates nothing for an uncompressed batch. It decompresses a compressed batch through a
//! window of one chunk, or of one record if that is larger, and discards the result.
//!
//! It is as lenient as Kafka, with two exceptions that protect consumers. First, the offsets of
//! uncompressed records must count from 0, as Kafka requires for compressed records. Second, data
//! that does not match its codec is a specific error instead of an unknown server error.

use bytes::Bytes;

use super::batch::RecordBatch;
use super::codec::{DecompressLimits, Decompressor, compress, decompress};
use super::compression::Compression;
use super::error::{BatchError, RecordError};
use super::header::{BatchHeader, HEADER_BYTES, LOG_OVERHEAD_BYTES, computed_crc};
use super::skim::{RecordFacts, skim_common_record, skim_length, skim_record};
use crate::vocabulary::{LeaderEpoch, Offset, TimestampMs};

/// The indexes of invalid records in the response for one batch.
const RECORD_ERRORS_MAX: usize = 1_000;

/// The origin of a batch, which decides what it may contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum BatchOrigin {
    /// A produce request of a client: base offset 0, offsets without gaps, and no control records.
    #[default]
    Client,
    /// A coordinator of this broker: like a client, but control records are allowed, and batches
    /// need no sequence.
    Coordinator,
    /// The log of the leader: any base offset. Compaction may have left gaps, or no records at all.
    Leader,
}

/// The options of [`validate_batch`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValidationLimits {
    /// The limits for decompression.
    pub decompress: DecompressLimits,
    /// The origin of the batch.
    pub origin: BatchOrigin,
}

/// A batch that has passed [`validate_batch`] and may be appended to a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatedBatch {
    /// The bytes of the batch, without anything after it.
    pub bytes: Bytes,
    /// The header as it was received.
    pub header: BatchHeader,
    /// The earliest timestamp of a record, or the max timestamp of the header if there are no
    /// records.
    pub min_timestamp: TimestampMs,
    /// The latest timestamp of a record. The header may have another value.
    pub max_timestamp: TimestampMs,
    /// The offset of the first record with that timestamp. It is based on the base offset of the
    /// header.
    pub offset_of_max_timestamp: Offset,
    /// Whether a record has no key. Compacted topics reject such records.
    pub has_keyless: bool,
    /// The size of the records without compression.
    pub expanded_bytes: usize,
}

impl ValidatedBatch {
    /// A view for reading the records.
    pub fn batch(&self) -> RecordBatch {
        RecordBatch::parse(&self.bytes).expect("a validated batch is whole")
    }

    /// The codec with which the records are compressed.
    pub fn compression(&self) -> Compression {
        self.header.compression().expect("validation rejects unknown codecs")
    }

    /// The header to write before [`Self::records_bytes`] at this position of a log; see
    /// [`BatchHeader::stamped`].
    pub fn stamped_header(
        &self,
        base_offset: Offset,
        epoch: LeaderEpoch,
        append_time: Option<TimestampMs>,
    ) -> [u8; HEADER_BYTES] {
        self.header.stamped(base_offset, epoch, self.max_timestamp, append_time)
    }

    /// The bytes after the header.
    pub fn records_bytes(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// Returns this batch with another codec, for a topic whose `compression.type` is not
    /// `producer`. The uncompressed records stay the same, byte for byte.
    ///
    /// # Errors
    /// [`BatchError::Decompress`] if `limits` is stricter than the limits of the validation, and
    /// [`BatchError::TooLarge`] if the result is too large.
    pub fn recompressed(
        &self,
        compression: Compression,
        level: Option<i32>,
        limits: &DecompressLimits,
    ) -> Result<Self, BatchError> {
        let plain = decompress(self.compression(), &self.records_bytes(), limits)?;
        let records = match compression {
            Compression::None => plain,
            _ => compress(compression, level, &plain).into(),
        };
        let size = HEADER_BYTES - LOG_OVERHEAD_BYTES + records.len();
        let mut header = BatchHeader {
            batch_length: i32::try_from(size).map_err(|_| BatchError::TooLarge)?,
            attributes: self.header.attributes.with_compression(compression),
            ..self.header
        };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + records.len());
        bytes.extend_from_slice(&header.encode());
        bytes.extend_from_slice(&records);
        header.crc = computed_crc(&bytes);
        bytes[..HEADER_BYTES].copy_from_slice(&header.encode());
        Ok(Self { bytes: bytes.into(), header, ..self.clone() })
    }

    /// The first indexes of records without a key, for the `record_errors` of a produce response.
    pub fn keyless_indexes(&self, limits: &DecompressLimits) -> Vec<i32> {
        self.indexes_where(limits, |_, is_keyless| is_keyless)
    }

    /// The first indexes of records whose timestamp is outside `least..=most`, for the
    /// `record_errors` of a produce response. The value −1 (no timestamp) is always allowed.
    pub fn indexes_outside(
        &self,
        limits: &DecompressLimits,
        least: TimestampMs,
        most: TimestampMs,
    ) -> Vec<i32> {
        self.indexes_where(limits, |timestamp, _| {
            timestamp.0 != -1 && (timestamp < least || timestamp > most)
        })
    }

    fn indexes_where(
        &self,
        limits: &DecompressLimits,
        is_wanted: impl Fn(TimestampMs, bool) -> bool,
    ) -> Vec<i32> {
        let batch = self.batch();
        let Ok(records) = batch.records(limits) else { return Vec::new() };
        let base = self.header.base_timestamp.0;
        (0..)
            .zip(records.headers_max(0).map_while(Result::ok))
            .filter(|(_, record)| {
                let timestamp = TimestampMs(base.wrapping_add(record.timestamp_delta));
                is_wanted(timestamp, record.key.is_none())
            })
            .map(|(index, _)| index)
            .take(RECORD_ERRORS_MAX)
            .collect()
    }
}

/// Validates `bytes` as one batch of magic 2. Checks everything that does not depend on the log:
/// the length, the CRC, the count, the offsets, the structure of the records, and whether
/// compressed records decompress within the limits.
///
/// An incomplete batch after the first one is discarded, as in Kafka. A complete one is an error.
///
/// # Errors
/// The first [`BatchError`] that was found, in the order of the variants.
pub fn validate_batch(
    bytes: Bytes,
    limits: &ValidationLimits,
) -> Result<ValidatedBatch, BatchError> {
    let header = BatchHeader::parse(&bytes)?;
    if bytes.len() < header.size() {
        return Err(BatchError::Incomplete { found: bytes.len(), needed: header.size() });
    }
    if bytes.len() > header.size() {
        check_tail(&bytes[header.size()..])?;
    }
    let bytes = bytes.slice(..header.size());
    let computed = computed_crc(&bytes);
    if computed != header.crc {
        return Err(BatchError::Crc { stored: header.crc, computed });
    }
    check_header(&header, limits.origin)?;
    let code = header.attributes.compression_code();
    let compression =
        Compression::from_code(code).ok_or(BatchError::UnknownCompression { code })?;
    let mut seen = Seen::new(&header, limits.origin);
    let records = &bytes[HEADER_BYTES..];
    let expanded_bytes = match compression {
        Compression::None => check_plain(records, &mut seen).map(|()| records.len())?,
        // After compaction has removed all records, there is no compressed stream.
        _ if records.is_empty() && header.record_count == 0 => 0,
        _ => check_compressed(compression, records, &mut seen, &limits.decompress)?,
    };
    let Seen { min_timestamp, max_timestamp, offset_delta_of_max, has_keyless, .. } = seen;
    let is_empty = header.record_count == 0;
    let timestamp = |found| if is_empty { header.max_timestamp } else { TimestampMs(found) };
    Ok(ValidatedBatch {
        min_timestamp: timestamp(min_timestamp),
        max_timestamp: timestamp(max_timestamp),
        offset_of_max_timestamp: Offset(
            header.base_offset.0.saturating_add(i64::from(offset_delta_of_max)),
        ),
        has_keyless,
        expanded_bytes,
        bytes,
        header,
    })
}

/// Checks the bytes after the first batch. They may be empty or an incomplete batch.
fn check_tail(tail: &[u8]) -> Result<(), BatchError> {
    match BatchHeader::parse(tail) {
        Ok(second) if second.size() <= tail.len() => Err(BatchError::SecondBatch),
        Ok(_) | Err(BatchError::Incomplete { .. }) => Ok(()),
        Err(BatchError::OldMagic { .. }) => Err(BatchError::SecondBatch),
        Err(error) => Err(error),
    }
}

fn check_header(header: &BatchHeader, origin: BatchOrigin) -> Result<(), BatchError> {
    let BatchHeader { record_count, last_offset_delta, .. } = *header;
    let count_error = || BatchError::Count { record_count, last_offset_delta };
    if origin == BatchOrigin::Leader {
        let fits = record_count >= 0
            && last_offset_delta >= 0
            && i64::from(record_count) <= i64::from(last_offset_delta) + 1;
        return if fits { Ok(()) } else { Err(count_error()) };
    }
    if origin == BatchOrigin::Client {
        if header.base_offset.0 != 0 {
            return Err(BatchError::BaseOffset(header.base_offset));
        }
        if header.attributes.is_control() {
            return Err(BatchError::ControlBatch);
        }
    }
    if record_count <= 0 || i64::from(last_offset_delta) + 1 != i64::from(record_count) {
        return Err(count_error());
    }
    // Batches of coordinators have a producer but no sequence.
    if origin == BatchOrigin::Client && header.has_producer() && header.base_sequence < 0 {
        return Err(BatchError::BaseSequence(header.base_sequence));
    }
    Ok(())
}

/// What the pass over the records collects.
struct Seen {
    origin: BatchOrigin,
    record_count: i32,
    last_offset_delta: i32,
    base_timestamp: i64,
    min_timestamp: i64,
    max_timestamp: i64,
    offset_delta_of_max: i32,
    previous_offset_delta: i32,
    has_keyless: bool,
}

impl Seen {
    fn new(header: &BatchHeader, origin: BatchOrigin) -> Self {
        Self {
            origin,
            record_count: header.record_count,
            last_offset_delta: header.last_offset_delta,
            base_timestamp: header.base_timestamp.0,
            min_timestamp: i64::MAX,
            max_timestamp: i64::MIN,
            offset_delta_of_max: 0,
            previous_offset_delta: -1,
            has_keyless: false,
        }
    }

    #[inline(always)]
    fn on_record(&mut self, index: i32, record: RecordFacts) -> Result<(), BatchError> {
        let found = record.offset_delta;
        // Producers must send offsets without gaps. After compaction, offsets must increase and
        // stay within the batch.
        let is_in_line = found == index
            || (self.origin == BatchOrigin::Leader
                && found > self.previous_offset_delta
                && found <= self.last_offset_delta);
        if !is_in_line {
            return Err(BatchError::OffsetDelta { index, found });
        }
        self.previous_offset_delta = found;
        let timestamp = self.base_timestamp.wrapping_add(record.timestamp_delta);
        self.min_timestamp = self.min_timestamp.min(timestamp);
        if timestamp > self.max_timestamp || index == 0 {
            self.max_timestamp = timestamp;
            self.offset_delta_of_max = found;
        }
        self.has_keyless |= !record.has_key;
        Ok(())
    }
}

fn check_plain(records: &[u8], seen: &mut Seen) -> Result<(), BatchError> {
    let mut position = 0;
    for index in 0..seen.record_count {
        if position == records.len() {
            return Err(BatchError::RecordCount { stated: seen.record_count, found: index });
        }
        let record = skim(records, position, index)?;
        seen.on_record(index, record)?;
        position = record.end;
    }
    if position != records.len() {
        return Err(BatchError::TrailingBytes { left: records.len() - position });
    }
    Ok(())
}

/// Returns the size of the decompressed records.
fn check_compressed(
    compression: Compression,
    records: &[u8],
    seen: &mut Seen,
    limits: &DecompressLimits,
) -> Result<usize, BatchError> {
    let mut stream = Decompressor::new(compression, records, limits)?;
    let mut window = Vec::new();
    let mut position = 0;
    for index in 0..seen.record_count {
        // Decompress chunks until the window contains the complete record.
        loop {
            let length = skim_length(&window, position)
                .map_err(|source| BatchError::Record { index, source })?;
            if length.is_some_and(|(_, end)| end <= window.len()) {
                break;
            }
            window.drain(..position);
            position = 0;
            if !stream.read_chunk(&mut window)? {
                if window.is_empty() {
                    return Err(BatchError::RecordCount {
                        stated: seen.record_count,
                        found: index,
                    });
                }
                return Err(BatchError::Record { index, source: RecordError::EndsEarly });
            }
        }
        let record = skim(&window, position, index)?;
        seen.on_record(index, record)?;
        position = record.end;
    }
    // Codecs detect a truncated stream only at its end.
    loop {
        if window.len() > position {
            return Err(BatchError::TrailingBytes { left: window.len() - position });
        }
        if !stream.read_chunk(&mut window)? {
            return Ok(stream.output_bytes());
        }
    }
}

#[inline(always)]
fn skim(records: &[u8], position: usize, index: i32) -> Result<RecordFacts, BatchError> {
    match skim_common_record(records, position) {
        Some(record) => Ok(record),
        None => skim_uncommon(records, position, index),
    }
}

#[cold]
fn skim_uncommon(records: &[u8], position: usize, index: i32) -> Result<RecordFacts, BatchError> {
    match skim_record(records, position) {
        Ok(span) => Ok(span.facts()),
        Err(source) => Err(BatchError::Record { index, source }),
    }
}
