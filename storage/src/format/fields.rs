//! Encodes and decodes the fields of varve's own files. Integers are big endian, lengths are
//! limited, and invalid data never causes a panic.
//!
//! Small files that are always replaced as a whole (checkpoint, partition state, producer snapshot,
//! index) have the same envelope: magic, version, body length, body, and a CRC-32C of all of it.

use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

/// The stored form of an optional number that is absent.
const ABSENT: i64 = i64::MIN;

/// Returns the stored form of an optional number. `None` is less than every number.
pub(crate) const fn encode_optional(value: Option<i64>) -> i64 {
    match value {
        Some(value) => value,
        None => ABSENT,
    }
}

/// The inverse of [`encode_optional`].
pub(crate) fn decode_optional(stored: i64) -> Option<i64> {
    (stored != ABSENT).then_some(stored)
}

/// Appends fields to a buffer.
#[derive(Debug, Default)]
pub(crate) struct FieldWriter {
    pub(crate) bytes: Vec<u8>,
}

impl FieldWriter {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self { bytes: Vec::with_capacity(capacity) }
    }

    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.bytes.push(value);
        self
    }

    pub(crate) fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// See [`encode_optional`].
    pub(crate) fn optional_i64(&mut self, value: Option<i64>) -> &mut Self {
        self.i64(encode_optional(value))
    }

    pub(crate) fn raw(&mut self, value: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(value);
        self
    }

    /// Writes the length of a collection as 32 bits.
    pub(crate) fn count(&mut self, count: usize) -> &mut Self {
        self.u32(u32::try_from(count).expect("counts in varve's own files are bounded"))
    }

    pub(crate) fn partition(&mut self, tp: &TopicIdPartition) -> &mut Self {
        self.raw(&topic_bytes(tp.topic_id)).i32(tp.partition.0)
    }
}

/// No log reaches this generation, and no segment is rewritten this often. A higher value is
/// corrupt, and counting on from it would overflow.
pub(crate) const GENERATION_MAX: u32 = u32::MAX / 2;

/// The same limit for 64-bit counters: sequences, indexes and terms.
pub(crate) const COUNTER_MAX: u64 = u64::MAX / 2;

/// The data ends too early, or a field has an invalid value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid data at byte {position}")]
pub struct FieldError {
    pub(crate) position: usize,
}

/// Reads fields from a buffer.
#[derive(Debug, Clone)]
pub(crate) struct FieldReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> FieldReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    pub(crate) fn position(&self) -> usize {
        self.position
    }

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    pub(crate) fn error(&self) -> FieldError {
        FieldError { position: self.position }
    }

    pub(crate) fn raw(&mut self, count: usize) -> Result<&'a [u8], FieldError> {
        if count > self.remaining() {
            return Err(self.error());
        }
        let value = &self.bytes[self.position..self.position + count];
        self.position += count;
        Ok(value)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FieldError> {
        let mut value = [0; N];
        value.copy_from_slice(self.raw(N)?);
        Ok(value)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, FieldError> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn i16(&mut self) -> Result<i16, FieldError> {
        Ok(i16::from_be_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, FieldError> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    pub(crate) fn i32(&mut self) -> Result<i32, FieldError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    /// Reads the partition that a file belongs to. It must be `expected`, if that is known.
    pub(crate) fn owner(&mut self, expected: Option<TopicIdPartition>) -> Result<(), FieldError> {
        let found = self.partition()?;
        if expected.is_some_and(|expected| expected != found) { Err(self.error()) } else { Ok(()) }
    }

    /// A generation, or a number of rewrites: at most [`GENERATION_MAX`].
    pub(crate) fn generation(&mut self) -> Result<u32, FieldError> {
        let generation = self.u32()?;
        if generation > GENERATION_MAX { Err(self.error()) } else { Ok(generation) }
    }

    pub(crate) fn u64(&mut self) -> Result<u64, FieldError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// A 64-bit counter: at most [`COUNTER_MAX`].
    pub(crate) fn counter(&mut self) -> Result<u64, FieldError> {
        let count = self.u64()?;
        if count > COUNTER_MAX { Err(self.error()) } else { Ok(count) }
    }

    pub(crate) fn i64(&mut self) -> Result<i64, FieldError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    /// The number of elements of at least `bytes_each` bytes. Fails if the remaining data is too
    /// short for them.
    pub(crate) fn count(&mut self, bytes_each: usize) -> Result<usize, FieldError> {
        let count = self.u32()? as usize;
        if count > self.remaining() / bytes_each.max(1) {
            return Err(self.error());
        }
        Ok(count)
    }

    /// See [`FieldWriter::optional_i64`].
    pub(crate) fn optional_i64(&mut self) -> Result<Option<i64>, FieldError> {
        self.i64().map(decode_optional)
    }

    pub(crate) fn partition(&mut self) -> Result<TopicIdPartition, FieldError> {
        let topic_id = topic_from(self.array()?);
        let partition = PartitionIndex(self.i32()?);
        Ok(TopicIdPartition { topic_id, partition })
    }

    pub(crate) fn end(&self) -> Result<(), FieldError> {
        if self.remaining() == 0 { Ok(()) } else { Err(self.error()) }
    }
}

pub(crate) fn topic_bytes(topic_id: TopicId) -> [u8; 16] {
    topic_id.0.to_be_bytes()
}

pub(crate) fn topic_from(bytes: [u8; 16]) -> TopicId {
    TopicId(u128::from_be_bytes(bytes))
}

/// Why a small file is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    #[error("the file is truncated")]
    Short,
    #[error("wrong file type")]
    Magic,
    #[error("unsupported version {found}, expected {expected}")]
    Version { found: u32, expected: u32 },
    #[error("checksum mismatch")]
    Crc,
    #[error(transparent)]
    Field(#[from] FieldError),
}

const ENVELOPE_BYTES: usize = 8 + 4 + 4 + 4;

/// Wraps a body: `magic, version, length, body, CRC-32C` (of everything before the CRC).
#[must_use]
pub fn seal_envelope(magic: [u8; 8], version: u32, body: &[u8]) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(ENVELOPE_BYTES + body.len());
    writer.raw(&magic).u32(version).count(body.len()).raw(body);
    let crc = crc32c::crc32c(&writer.bytes);
    writer.u32(crc);
    writer.bytes
}

/// Checks the envelope of a file that [`seal_envelope`] has created, and returns its body.
///
/// # Errors
/// [`EnvelopeError`].
pub fn open_envelope(magic: [u8; 8], version: u32, file: &[u8]) -> Result<&[u8], EnvelopeError> {
    let mut reader = FieldReader::new(file);
    let short = |_| EnvelopeError::Short;
    if reader.raw(8).map_err(short)? != magic {
        return Err(EnvelopeError::Magic);
    }
    let found = reader.u32().map_err(short)?;
    if found != version {
        return Err(EnvelopeError::Version { found, expected: version });
    }
    let length = reader.u32().map_err(short)? as usize;
    let body = reader.raw(length).map_err(short)?;
    let end = reader.position();
    let crc = reader.u32().map_err(short)?;
    if crc != crc32c::crc32c(&file[..end]) {
        return Err(EnvelopeError::Crc);
    }
    Ok(body)
}
