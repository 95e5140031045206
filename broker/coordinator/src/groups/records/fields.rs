//! The fields of keys and values: strings, bytes, arrays and tags, in both of Kafka's encodings.

use bytes::{BufMut, Bytes, BytesMut};

use super::error::RecordError;

/// The longest string in the versions that this coordinator writes.
const TEXT_LENGTH_MAX: u32 = i16::MAX as u32;

/// Writes a string with a 15-bit length. Strings come from requests, and the coordinator rejects
/// longer ones first.
pub(super) fn put_string(out: &mut BytesMut, text: &str) {
    out.put_i16(i16::try_from(text.len()).expect("ids and metadata are at most 32767 bytes"));
    out.put_slice(text.as_bytes());
}

pub(super) fn put_nullable_string(out: &mut BytesMut, text: Option<&str>) {
    match text {
        Some(text) => put_string(out, text),
        None => out.put_i16(-1),
    }
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_i32(i32::try_from(bytes.len()).expect("a field is smaller than its request"));
    out.put_slice(bytes);
}

pub(super) fn put_compact_length(out: &mut BytesMut, length: usize) {
    put_varint(out, u32::try_from(length).expect("a field is smaller than its request") + 1);
}

pub(super) fn put_varint(out: &mut BytesMut, mut value: u32) {
    while value >= 0x80 {
        out.put_u8((value as u8) | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Reads fields in order. Returns an error instead of reading past the end.
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], RecordError> {
        let rest = &self.bytes[self.position..];
        let taken = rest.get(..count).ok_or(RecordError::Truncated(self.bytes.len()))?;
        self.position += count;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        Ok(self.take(N)?.try_into().expect("taken by this length"))
    }

    pub(super) fn i16(&mut self) -> Result<i16, RecordError> {
        Ok(i16::from_be_bytes(self.array()?))
    }

    pub(super) fn i32(&mut self) -> Result<i32, RecordError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    pub(super) fn i64(&mut self) -> Result<i64, RecordError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    fn varint(&mut self) -> Result<u32, RecordError> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::Truncated(self.position))
    }

    /// The version at the start of a value.
    pub(super) fn version(&mut self) -> Result<i16, RecordError> {
        match self.i16()? {
            version @ 0..=4 => Ok(version),
            unknown => Err(RecordError::Version(unknown)),
        }
    }

    fn utf8(&mut self, length: usize) -> Result<String, RecordError> {
        let bytes = self.take(length)?;
        let text = std::str::from_utf8(bytes).map_err(|_| RecordError::Text(self.position))?;
        Ok(text.to_owned())
    }

    fn nullable_string(&mut self) -> Result<Option<String>, RecordError> {
        match usize::try_from(self.i16()?) {
            Ok(length) => self.utf8(length).map(Some),
            Err(_) => Ok(None),
        }
    }

    pub(super) fn string(&mut self) -> Result<String, RecordError> {
        Ok(self.nullable_string()?.unwrap_or_default())
    }

    fn nullable_compact_string(&mut self) -> Result<Option<String>, RecordError> {
        match self.varint()? {
            0 => Ok(None),
            length if length > TEXT_LENGTH_MAX + 1 => Err(RecordError::TextLength(self.position)),
            length => self.utf8(length as usize - 1).map(Some),
        }
    }

    pub(super) fn compact_string(&mut self) -> Result<String, RecordError> {
        Ok(self.nullable_compact_string()?.unwrap_or_default())
    }

    pub(super) fn nullable_text(&mut self, flexible: bool) -> Result<Option<String>, RecordError> {
        if flexible { self.nullable_compact_string() } else { self.nullable_string() }
    }

    pub(super) fn text(&mut self, flexible: bool) -> Result<String, RecordError> {
        Ok(self.nullable_text(flexible)?.unwrap_or_default())
    }

    pub(super) fn bytes(&mut self, flexible: bool) -> Result<Bytes, RecordError> {
        let length = if flexible {
            self.varint()?.saturating_sub(1) as usize
        } else {
            usize::try_from(self.i32()?).unwrap_or(0)
        };
        Ok(Bytes::copy_from_slice(self.take(length)?))
    }

    /// The count of an array, bounded by the bytes that are left: an element takes several.
    pub(super) fn count(&mut self, flexible: bool) -> Result<usize, RecordError> {
        let count = if flexible {
            self.varint()?.saturating_sub(1) as usize
        } else {
            usize::try_from(self.i32()?).unwrap_or(0)
        };
        if count > self.bytes.len() - self.position {
            return Err(RecordError::Truncated(self.bytes.len()));
        }
        Ok(count)
    }

    pub(super) fn tags(&mut self, mut on_tag: impl FnMut(u32, &[u8])) -> Result<(), RecordError> {
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let length = self.varint()? as usize;
            on_tag(tag, self.take(length)?);
        }
        Ok(())
    }
}
