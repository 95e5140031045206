//! A batch as a view over its bytes, and an iterator over consecutive batches.

use bytes::Bytes;

use super::codec::{DecompressLimits, decompress};
use super::compression::Compression;
use super::error::{BatchError, RecordError};
use super::header::{BatchHeader, HEADER_BYTES, TimestampType, computed_crc};
use super::record::{RawRecord, Record};
use crate::vocabulary::{Offset, TimestampMs};

/// One complete batch. Cloning is cheap. Only the header has been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBatch {
    bytes: Bytes,
    header: BatchHeader,
}

impl RecordBatch {
    /// Parses the batch at the start of `bytes`. The result does not keep the bytes after it.
    ///
    /// # Errors
    /// Those of [`BatchHeader::parse`], and [`BatchError::Incomplete`] when the batch is longer
    /// than `bytes`.
    pub fn parse(bytes: &Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(bytes)?;
        if bytes.len() < header.size() {
            return Err(BatchError::Incomplete { found: bytes.len(), needed: header.size() });
        }
        Ok(Self { bytes: bytes.slice(..header.size()), header })
    }

    /// The fields that precede the records.
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The complete batch, as in a log or on the wire.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The bytes of the records, possibly compressed.
    pub fn records_bytes(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// Checks the CRC.
    ///
    /// # Errors
    /// [`BatchError::Crc`].
    pub fn check_crc(&self) -> Result<(), BatchError> {
        let computed = computed_crc(&self.bytes);
        if computed == self.header.crc {
            return Ok(());
        }
        Err(BatchError::Crc { stored: self.header.crc, computed })
    }

    /// The compression codec.
    ///
    /// # Errors
    /// [`BatchError::UnknownCompression`].
    pub fn compression(&self) -> Result<Compression, BatchError> {
        self.header.compression().ok_or(BatchError::UnknownCompression {
            code: self.header.attributes.compression_code(),
        })
    }

    /// Decompresses the records if necessary, and returns an iterator over them.
    ///
    /// # Errors
    /// [`BatchError::UnknownCompression`] and [`BatchError::Decompress`].
    pub fn records(&self, limits: &DecompressLimits) -> Result<Records, BatchError> {
        let compression = self.compression()?;
        let packed = self.records_bytes();
        // After compaction has removed all records, there is no compressed stream.
        let records = match self.header.record_count {
            0 if packed.is_empty() => packed,
            _ => decompress(compression, &packed, limits)?,
        };
        Ok(Records {
            records,
            position: 0,
            index: 0,
            count: self.header.record_count,
            headers_max: usize::MAX,
        })
    }

    /// The absolute offset of a record of this batch.
    pub fn offset_of(&self, record: &Record) -> Offset {
        Offset(self.header.base_offset.0.wrapping_add(i64::from(record.offset_delta)))
    }

    /// The timestamp of a record of this batch.
    pub fn timestamp_of(&self, record: &Record) -> TimestampMs {
        match self.header.attributes.timestamp_type() {
            TimestampType::CreateTime => {
                TimestampMs(self.header.base_timestamp.0.wrapping_add(record.timestamp_delta))
            }
            TimestampType::LogAppendTime => self.header.max_timestamp,
        }
    }
}

/// Iterates over the records of a batch. It ends after the first error.
#[derive(Clone, Debug)]
pub struct Records {
    records: Bytes,
    position: usize,
    index: i32,
    count: i32,
    headers_max: usize,
}

impl Records {
    /// Returns only the first headers of each record. A decoded header can need 32 times its size.
    #[must_use]
    pub fn headers_max(self, headers_max: usize) -> Self {
        Self { headers_max, ..self }
    }

    /// The size of all records after decompression.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.records.len()
    }

    /// Returns the records with all their headers, but does not decode those.
    pub fn raw(mut self) -> impl Iterator<Item = Result<RawRecord, BatchError>> {
        std::iter::from_fn(move || self.read_next(RawRecord::read))
    }

    #[inline]
    fn read_next<T>(
        &mut self,
        read: impl FnOnce(&Bytes, &mut usize) -> Result<T, RecordError>,
    ) -> Option<Result<T, BatchError>> {
        if self.index >= self.count {
            let left = self.records.len() - self.position;
            self.position = self.records.len();
            // Bytes after the last record contradict the record count. This is reported once.
            return (left > 0).then_some(Err(BatchError::TrailingBytes { left }));
        }
        let index = self.index;
        self.index += 1;
        Some(read(&self.records, &mut self.position).map_err(|source| {
            self.index = self.count;
            let is_at_end = self.position == self.records.len();
            self.position = self.records.len();
            if is_at_end && source == RecordError::EndsEarly {
                return BatchError::RecordCount { stated: self.count, found: index };
            }
            BatchError::Record { index, source }
        }))
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let headers_max = self.headers_max;
        self.read_next(|records, position| Record::read(records, position, headers_max))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // A record has at least 7 bytes, so the remaining bytes limit the size hint too.
        let by_count = usize::try_from(self.count - self.index).unwrap_or(0);
        (0, Some(by_count.min((self.records.len() - self.position) / 7) + 1))
    }
}

/// Iterates over the batches of a fetch response or of a part of a log. It ignores an incomplete
/// batch at the end, like Kafka's clients, because a broker may truncate the last batch.
#[derive(Clone, Debug)]
pub struct Batches {
    rest: Bytes,
}

impl Batches {
    /// Creates an iterator over these bytes.
    pub const fn new(bytes: Bytes) -> Self {
        Self { rest: bytes }
    }

    /// The remaining bytes.
    pub const fn rest(&self) -> &Bytes {
        &self.rest
    }
}

impl Iterator for Batches {
    type Item = Result<RecordBatch, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        match RecordBatch::parse(&self.rest) {
            Ok(batch) => {
                self.rest = self.rest.slice(batch.header.size()..);
                Some(Ok(batch))
            }
            Err(BatchError::Incomplete { .. }) => None,
            Err(error) => {
                self.rest = Bytes::new();
                Some(Err(error))
            }
        }
    }
}
