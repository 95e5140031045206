//! Reads primitive types from a frame.

use bytes::Bytes;

use super::DecodeError;

/// The memory that arrays may use for each byte of a frame. The densest real messages use about 5.
const MEMORY_PER_BYTE: usize = 8;

/// The memory that arrays may use in any frame, even in a small one.
const MEMORY_BYTES_MIN: usize = 4 << 20;

/// The fixed size of an element in [`Reader::item_bytes`].
const ITEM_BYTES: usize = 64;

/// The maximum length of a string in both encodings, as in Kafka.
pub(super) const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// A frame and the current position in it. Byte fields are returned as slices of the frame.
#[derive(Clone, Debug)]
pub struct Reader {
    frame: Bytes,
    /// Invariant: `position <= end <= frame.len()`.
    position: usize,
    end: usize,
    /// The memory that arrays may still use. Elements can be up to thirty times larger in memory
    /// than on the wire. Without a limit, a frame of 100 MiB could use gigabytes.
    memory_bytes_left: usize,
    /// The memory that arrays have used.
    memory_bytes: usize,
    /// See [`Self::item_bytes`].
    item_bytes: usize,
    last_string_bytes: usize,
    tags_left: usize,
}

impl Reader {
    /// Reads from the start of `frame`.
    #[must_use]
    pub fn new(frame: Bytes) -> Reader {
        let end = frame.len();
        let memory_bytes_left = MEMORY_BYTES_MIN.max(end.saturating_mul(MEMORY_PER_BYTE));
        Reader {
            frame,
            position: 0,
            end,
            memory_bytes_left,
            memory_bytes: 0,
            item_bytes: 0,
            last_string_bytes: 0,
            tags_left: usize::MAX,
        }
    }

    /// Limits the memory of arrays to `bytes_max`, regardless of the size of the frame.
    #[must_use]
    pub fn with_memory_max(self, bytes_max: usize) -> Reader {
        Reader { memory_bytes_left: self.memory_bytes_left.min(bytes_max), ..self }
    }

    /// Limits the number of tagged fields in the whole frame.
    #[must_use]
    pub fn with_tags_max(self, count_max: usize) -> Reader {
        Reader { tags_left: count_max, ..self }
    }

    /// The memory that the decoded arrays use, without the data that their elements point to.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// What handling the decoded arrays may cost. Each element counts with a fixed size, and with the
    /// string before its array: a handler may repeat the name of a topic for each of its partitions.
    #[must_use]
    pub fn item_bytes(&self) -> usize {
        self.item_bytes
    }

    /// The number of remaining bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// The number of bytes that were read.
    #[must_use]
    pub fn position(&self) -> usize {
        self.position
    }

    /// The remaining bytes, as a slice of the frame.
    #[must_use]
    pub fn rest(&self) -> Bytes {
        self.frame.slice(self.position..self.end)
    }

    /// Reads the next `count` bytes.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    pub fn take(&mut self, count: usize) -> Result<&[u8], DecodeError> {
        let from = self.advance(count)?;
        Ok(&self.frame[from..from + count])
    }

    /// Reads the next `count` bytes, which share the memory of the frame.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    pub fn take_bytes(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        let from = self.advance(count)?;
        Ok(self.frame.slice(from..from + count))
    }

    /// Reads the next `N` bytes.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let from = self.advance(N)?;
        let mut array = [0; N];
        array.copy_from_slice(&self.frame[from..from + N]);
        Ok(array)
    }

    /// Reads an unsigned variable-length integer of at most 5 bytes (KIP-482). Bits after the 32nd
    /// are dropped, as in Kafka.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::OverlongVarint`].
    pub fn unsigned_varint(&mut self) -> Result<u32, DecodeError> {
        const BYTES_MAX: usize = 5;
        let start = self.position;
        let mut value = 0_u32;
        for index in 0..BYTES_MAX {
            let [byte] = self.array::<1>()?;
            value |= u32::from(byte & 0x7f).wrapping_shl(7 * index as u32);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::OverlongVarint { position: start, bytes_max: BYTES_MAX })
    }

    /// Reads the length of a string; `None` for null. Flexible versions encode length + 1 as an
    /// unsigned varint, older versions an `i16`. As in Kafka, every negative length means null.
    pub(crate) fn string_length(&mut self, flexible: bool) -> Result<Option<usize>, DecodeError> {
        let position = self.position;
        let length = match flexible {
            true => self.compact_length()?,
            false => usize::try_from(i16::from_be_bytes(self.array()?)).ok(),
        };
        match length {
            Some(length) if length > STRING_BYTES_MAX => {
                Err(DecodeError::StringTooLong { position, length, max: STRING_BYTES_MAX })
            }
            length => {
                self.last_string_bytes = length.unwrap_or(0);
                Ok(length)
            }
        }
    }

    /// Reads the length of a byte string, or the count of an array; `None` for null. Flexible
    /// versions encode length + 1 as an unsigned varint, older versions an `i32`.
    pub(super) fn length(&mut self, flexible: bool) -> Result<Option<usize>, DecodeError> {
        match flexible {
            true => self.compact_length(),
            false => Ok(usize::try_from(i32::from_be_bytes(self.array()?)).ok()),
        }
    }

    fn compact_length(&mut self) -> Result<Option<usize>, DecodeError> {
        // Kafka reads the varint as an `int`. Large values are therefore negative lengths, which
        // mean null.
        let length = self.unsigned_varint()?.cast_signed().wrapping_sub(1);
        Ok(usize::try_from(length).ok())
    }

    /// Reads the count of an array whose elements need `element_bytes` of memory each. It is safe
    /// to allocate memory for the result, because the remaining frame and the memory limit restrict
    /// it.
    pub(super) fn count(
        &mut self,
        flexible: bool,
        element_bytes: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let position = self.position;
        let Some(count) = self.length(flexible)? else { return Ok(None) };
        // Every element has at least one byte.
        let remaining = self.remaining();
        if count > remaining {
            return Err(DecodeError::TooManyElements { position, count, remaining });
        }
        let memory_bytes = count.saturating_mul(element_bytes);
        match self.memory_bytes_left.checked_sub(memory_bytes) {
            Some(left) => {
                self.memory_bytes_left = left;
                self.memory_bytes += memory_bytes;
                let item_bytes = count.saturating_mul(ITEM_BYTES + self.last_string_bytes);
                self.item_bytes = self.item_bytes.saturating_add(item_bytes);
            }
            None => return Err(DecodeError::TooMuchMemory { position, count, memory_bytes }),
        }
        Ok(Some(count))
    }

    /// Reads the tagged fields at the end of a flexible struct. `field` decodes the content of a
    /// known tag and returns true. Other tags are skipped.
    ///
    /// # Errors
    /// What is wrong with the bytes, and where.
    pub fn tagged_fields(
        &mut self,
        field: &mut dyn FnMut(u32, &mut Reader) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.unsigned_varint()? as usize;
        let left = self.tags_left.checked_sub(count);
        self.tags_left = left.ok_or(DecodeError::TooManyTags { position: self.position })?;
        for _ in 0..count {
            let tag = self.unsigned_varint()?;
            let size = self.unsigned_varint()? as usize;
            let position = self.position;
            let end = self.advance(size)? + size;
            // While a field is decoded, the frame ends at the end of its content.
            let frame_end = std::mem::replace(&mut self.end, end);
            self.position = position;
            if field(tag, self)? && self.position != end {
                let unread = end - self.position;
                return Err(DecodeError::TaggedFieldSize { position, tag, unread });
            }
            self.position = end;
            self.end = frame_end;
        }
        Ok(())
    }

    fn advance(&mut self, count: usize) -> Result<usize, DecodeError> {
        let position = self.position;
        let remaining = self.remaining();
        if count > remaining {
            return Err(DecodeError::Truncated { position, needed: count, remaining });
        }
        self.position += count;
        Ok(position)
    }
}
