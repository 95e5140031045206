//! Builds one batch from single records.

use bytes::Bytes;
use thiserror::Error;

use super::codec::compress;
use super::compression::Compression;
use super::header::{
    Attributes, BatchHeader, HEADER_BYTES, LOG_OVERHEAD_BYTES, MAGIC, TimestampType, computed_crc,
};
use super::record::{Header, RawRecord};
use super::varint;
use crate::vocabulary::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

/// A record to be added to a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewRecord<'a> {
    /// The timestamp; −1 for none.
    pub timestamp: TimestampMs,
    /// The key; `None` is null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is null.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: &'a [Header],
}

/// Why a batch cannot be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BuildError {
    /// A record or the batch does not fit into 31 bits.
    #[error("the batch would reach 2 GiB")]
    TooLarge,
    /// The offset deltas do not increase.
    #[error("the offset delta {next} is not above the previous one, {last}")]
    OffsetDelta {
        /// The offset delta of the previous record.
        last: i32,
        /// The rejected offset delta.
        next: i32,
    },
    /// There are no records. Only compaction writes such a batch, and it must call
    /// [`BatchBuilder::set_last_offset_delta`].
    #[error("the batch has no records")]
    Empty,
}

/// Collects records and writes a batch. By default, the base offset is 0, the leader epoch is −1,
/// and there is no producer.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    header: BatchHeader,
    compression: Compression,
    level: Option<i32>,
    /// Space for the header, and then the uncompressed records.
    bytes: Vec<u8>,
    last_offset_delta_least: i32,
}

impl BatchBuilder {
    /// Creates an empty batch with this compression.
    pub fn new(compression: Compression) -> Self {
        Self {
            header: BatchHeader {
                base_offset: Offset(0),
                batch_length: 0,
                partition_leader_epoch: LeaderEpoch(-1),
                magic: MAGIC,
                crc: 0,
                attributes: Attributes::default().with_compression(compression),
                last_offset_delta: -1,
                base_timestamp: TimestampMs(-1),
                max_timestamp: TimestampMs(-1),
                producer_id: ProducerId(-1),
                producer_epoch: ProducerEpoch(-1),
                base_sequence: -1,
                record_count: 0,
            },
            compression,
            level: None,
            bytes: vec![0; HEADER_BYTES],
            last_offset_delta_least: -1,
        }
    }

    /// Sets the compression level of the codec; see [`compress`].
    #[must_use]
    pub fn with_level(mut self, level: Option<i32>) -> Self {
        self.level = level;
        self
    }

    /// Reserves memory for this many bytes of records.
    #[must_use]
    pub fn with_capacity(mut self, records_bytes: usize) -> Self {
        self.bytes.reserve(records_bytes);
        self
    }

    /// Sets the offset of the first record.
    pub fn set_base_offset(&mut self, base_offset: Offset) -> &mut Self {
        self.header.base_offset = base_offset;
        self
    }

    /// Sets the leader epoch of the partition.
    pub fn set_leader_epoch(&mut self, epoch: LeaderEpoch) -> &mut Self {
        self.header.partition_leader_epoch = epoch;
        self
    }

    /// Sets the idempotent producer and the sequence of the first record (−1 in a transaction
    /// marker).
    pub fn set_producer(
        &mut self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        base_sequence: i32,
    ) -> &mut Self {
        self.header.producer_id = producer_id;
        self.header.producer_epoch = producer_epoch;
        self.header.base_sequence = base_sequence;
        self
    }

    /// Sets whether the batch belongs to a transaction.
    pub fn set_transactional(&mut self, is_transactional: bool) -> &mut Self {
        self.header.attributes = self.header.attributes.with_transactional(is_transactional);
        self
    }

    /// Sets whether the batch contains control records.
    pub fn set_control(&mut self, is_control: bool) -> &mut Self {
        self.header.attributes = self.header.attributes.with_control(is_control);
        self
    }

    /// Sets the minimum for the last offset delta. Compaction uses it to keep the offset range of
    /// the original batch, even if the last records are removed.
    pub fn set_last_offset_delta(&mut self, last_offset_delta: i32) -> &mut Self {
        self.last_offset_delta_least = last_offset_delta;
        self
    }

    /// Uses the timestamp type LogAppendTime: all records have this timestamp.
    pub fn set_append_time(&mut self, append_time: TimestampMs) -> &mut Self {
        self.header.attributes =
            self.header.attributes.with_timestamp_type(TimestampType::LogAppendTime);
        self.header.max_timestamp = append_time;
        self
    }

    /// Sets the base for the timestamps of the records. Call it before adding records. With
    /// `is_delete_horizon`, it is also the time until which tombstones are kept (KIP-534).
    pub fn set_base_timestamp(
        &mut self,
        base_timestamp: TimestampMs,
        is_delete_horizon: bool,
    ) -> &mut Self {
        assert!(self.header.record_count == 0, "the base timestamp comes before the records");
        self.header.base_timestamp = base_timestamp;
        self.header.attributes = self.header.attributes.with_delete_horizon(is_delete_horizon);
        self
    }

    /// Adds a record with the next offset and returns its offset delta.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`]. The batch is then unchanged.
    pub fn push(&mut self, record: NewRecord<'_>) -> Result<i32, BuildError> {
        let next = self.header.last_offset_delta.checked_add(1).ok_or(BuildError::TooLarge)?;
        self.push_at(next, record)?;
        Ok(next)
    }

    /// Adds a record with a given offset delta, which must be higher than the last one.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`] and [`BuildError::OffsetDelta`]. The batch is then unchanged.
    pub fn push_at(&mut self, offset_delta: i32, record: NewRecord<'_>) -> Result<(), BuildError> {
        self.push_parts(offset_delta, &record, headers_size(record.headers))?;
        write_headers(&mut self.bytes, record.headers.len(), header_parts(record.headers));
        Ok(())
    }

    /// Adds a record of another batch, with its offset delta. The result is the same as that of
    /// [`Self::push_at`], but the headers need no memory apart from their bytes.
    ///
    /// # Errors
    /// Those of [`Self::push_at`].
    pub fn push_raw(&mut self, raw: &RawRecord, timestamp: TimestampMs) -> Result<(), BuildError> {
        let parts = raw.without_headers();
        let key = parts.key.as_deref();
        let value = parts.value.as_deref();
        let record = NewRecord { timestamp, key, value, headers: &[] };
        let headers_size = encoded_size(raw.header_count(), raw.headers());
        self.push_parts(parts.offset_delta, &record, headers_size)?;
        write_headers(&mut self.bytes, raw.header_count(), raw.headers());
        Ok(())
    }

    /// Writes a record up to its header count. The caller must add `headers_size` bytes.
    #[inline]
    fn push_parts(
        &mut self,
        offset_delta: i32,
        record: &NewRecord<'_>,
        headers_size: usize,
    ) -> Result<(), BuildError> {
        let last = self.header.last_offset_delta;
        if offset_delta <= last {
            return Err(BuildError::OffsetDelta { last, next: offset_delta });
        }
        let is_first = self.header.record_count == 0;
        let base = match self.header.base_timestamp {
            TimestampMs(-1) if is_first => record.timestamp,
            base => base,
        };
        let timestamp_delta = record.timestamp.0.wrapping_sub(base.0);
        let size = parts_size(timestamp_delta, offset_delta, record) + headers_size;
        let length = i32::try_from(size).map_err(|_| BuildError::TooLarge)?;
        if self.bytes.len() + size + 5 > i32::MAX as usize {
            return Err(BuildError::TooLarge);
        }
        self.header.base_timestamp = base;
        self.header.last_offset_delta = offset_delta;
        self.header.record_count += 1;
        if self.header.attributes.timestamp_type() == TimestampType::CreateTime
            && (is_first || record.timestamp > self.header.max_timestamp)
        {
            self.header.max_timestamp = record.timestamp;
        }
        varint::write_i32(&mut self.bytes, length);
        write_parts(&mut self.bytes, timestamp_delta, offset_delta, record);
        Ok(())
    }

    /// Whether the batch has no records.
    pub const fn is_empty(&self) -> bool {
        self.header.record_count == 0
    }

    /// The size of the batch without compression, in bytes.
    pub const fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Builds the batch.
    ///
    /// # Errors
    /// [`BuildError::Empty`], unless [`Self::set_last_offset_delta`] was called, and
    /// [`BuildError::TooLarge`].
    pub fn build(mut self) -> Result<Bytes, BuildError> {
        if self.is_empty() && self.last_offset_delta_least < 0 {
            return Err(BuildError::Empty);
        }
        self.header.last_offset_delta =
            self.header.last_offset_delta.max(self.last_offset_delta_least);
        if self.is_empty() {
            self.header.attributes = self.header.attributes.with_compression(Compression::None);
        } else if self.compression != Compression::None {
            let compressed = compress(self.compression, self.level, &self.bytes[HEADER_BYTES..]);
            self.bytes.truncate(HEADER_BYTES);
            self.bytes.extend_from_slice(&compressed);
        }
        self.header.batch_length = i32::try_from(self.bytes.len() - LOG_OVERHEAD_BYTES)
            .map_err(|_| BuildError::TooLarge)?;
        self.bytes[..HEADER_BYTES].copy_from_slice(&self.header.encode());
        self.header.crc = computed_crc(&self.bytes);
        self.bytes[..HEADER_BYTES].copy_from_slice(&self.header.encode());
        Ok(Bytes::from(self.bytes))
    }
}

/// The maximum number of bytes that a record can need in a batch, at any position. An accumulator
/// uses it before it adds the record.
pub fn record_size_max(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[Header]) -> usize {
    let record = NewRecord { timestamp: TimestampMs(0), key, value, headers };
    5 + parts_size(i64::MIN, i32::MAX, &record) + headers_size(headers)
}

/// The size of a record without its length and its headers.
fn parts_size(timestamp_delta: i64, offset_delta: i32, record: &NewRecord<'_>) -> usize {
    1 + varint::size_i64(timestamp_delta)
        + varint::size_i32(offset_delta)
        + nullable_size(record.key)
        + nullable_size(record.value)
}

/// The key and the value of a header.
type HeaderParts<'a> = (&'a [u8], Option<&'a [u8]>);

fn header_parts(headers: &[Header]) -> impl Iterator<Item = HeaderParts<'_>> {
    headers.iter().map(|header| (&header.key[..], header.value.as_deref()))
}

fn headers_size(headers: &[Header]) -> usize {
    encoded_size(headers.len(), header_parts(headers))
}

/// The number of bytes that [`write_headers`] writes.
fn encoded_size<'a>(count: usize, headers: impl Iterator<Item = HeaderParts<'a>>) -> usize {
    let sizes = headers.map(|(key, value)| nullable_size(Some(key)) + nullable_size(value));
    varint::size_i64(count as i64) + sizes.sum::<usize>()
}

fn nullable_size(bytes: Option<&[u8]>) -> usize {
    match bytes {
        None => 1,
        // The length is a 64-bit value, so that the size of a record that is too large is still
        // correct.
        Some(bytes) => varint::size_i64(bytes.len() as i64) + bytes.len(),
    }
}

fn write_parts(out: &mut Vec<u8>, timestamp_delta: i64, offset_delta: i32, record: &NewRecord<'_>) {
    out.push(0);
    varint::write_i64(out, timestamp_delta);
    varint::write_i32(out, offset_delta);
    write_nullable(out, record.key);
    write_nullable(out, record.value);
}

fn write_headers<'a>(
    out: &mut Vec<u8>,
    count: usize,
    headers: impl Iterator<Item = HeaderParts<'a>>,
) {
    varint::write_i64(out, count as i64);
    for (key, value) in headers {
        write_nullable(out, Some(key));
        write_nullable(out, value);
    }
}

fn write_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => varint::write_i32(out, -1),
        Some(bytes) => {
            // The record's size was checked to fit into 31 bits.
            varint::write_i64(out, bytes.len() as i64);
            out.extend_from_slice(bytes);
        }
    }
}
