//! Writes primitive types into a frame.

use bytes::{Bytes, BytesMut};

use super::{EncodeError, FramePiece, RecordSet};

/// The size of the length field before a frame, in bytes.
const SIZE_BYTES: usize = 4;

/// Byte fields of at least this size become separate pieces instead of being copied.
const COPY_BYTES_MAX: usize = 4096;

/// Most frames without records fit into this many bytes.
const FRAME_BYTES: usize = 256;

/// A frame that is being written: finished parts, and the bytes after them.
#[derive(Debug, Default)]
pub struct Writer {
    parts: Vec<Part>,
    tail: BytesMut,
    /// The number of bytes in `parts`.
    finished: usize,
}

#[derive(Debug)]
enum Part {
    Written(BytesMut),
    Kept(FramePiece),
}

/// A frame that is ready to be sent, including its length field.
#[derive(Clone, Debug)]
pub struct EncodedFrame {
    /// The pieces, in order.
    pub pieces: Vec<FramePiece>,
    /// The number of bytes in all pieces.
    pub len: usize,
}

impl EncodedFrame {
    /// Copies all bytes into one piece.
    ///
    /// # Errors
    /// If a record source cannot be read.
    pub fn to_bytes(&self) -> std::io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(self.len);
        for piece in &self.pieces {
            bytes.extend_from_slice(&piece.to_bytes()?);
        }
        Ok(bytes.into())
    }
}

impl Writer {
    /// Creates an empty writer.
    #[must_use]
    pub fn new() -> Writer {
        Writer::default()
    }

    /// Creates an empty writer with room for `bytes` bytes.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Writer {
        Writer { tail: BytesMut::with_capacity(bytes), ..Writer::default() }
    }

    /// Starts a frame. [`Writer::finish_frame`] writes its length field.
    pub(crate) fn new_frame() -> Writer {
        let mut tail = BytesMut::with_capacity(FRAME_BYTES);
        tail.extend_from_slice(&[0; SIZE_BYTES]);
        Writer { tail, ..Writer::default() }
    }

    /// The number of bytes that were written.
    #[must_use]
    pub fn len(&self) -> usize {
        self.finished + self.tail.len()
    }

    /// Whether nothing has been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a copy of the bytes.
    pub fn put(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
    }

    /// Appends bytes. Large ones are kept without a copy.
    pub fn put_bytes(&mut self, bytes: &Bytes) {
        if bytes.len() < COPY_BYTES_MAX {
            self.put(bytes);
        } else {
            self.put_piece(FramePiece::Bytes(bytes.clone()));
        }
    }

    /// Appends an unsigned variable-length integer.
    pub fn unsigned_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.put(&[(value as u8) | 0x80]);
            value >>= 7;
        }
        self.put(&[value as u8]);
    }

    /// Appends the length of a string, byte string or array. [`Reader`](super::Reader) has the
    /// matching methods.
    pub(super) fn length(
        &mut self,
        what: &'static str,
        length: Option<usize>,
        flexible: bool,
        short: bool,
    ) -> Result<(), EncodeError> {
        let max = if short { i16::MAX as usize } else { i32::MAX as usize - 1 };
        if let Some(length) = length.filter(|&length| length > max) {
            return Err(EncodeError::TooLong { what, length, max });
        }
        let signed = length.map_or(-1, |length| length as i32);
        if flexible {
            self.unsigned_varint((signed + 1) as u32);
        } else if short {
            self.put(&(signed as i16).to_be_bytes());
        } else {
            self.put(&signed.to_be_bytes());
        }
        Ok(())
    }

    pub(super) fn record_set(&mut self, records: &RecordSet) {
        for piece in &records.pieces {
            match piece {
                FramePiece::Bytes(bytes) => self.put_bytes(bytes),
                FramePiece::Source(_) => self.put_piece(piece.clone()),
            }
        }
    }

    /// Appends everything from `other`.
    pub fn append(&mut self, other: Writer) {
        for part in other.parts {
            match part {
                Part::Written(bytes) => self.put(&bytes),
                Part::Kept(piece) => self.put_piece(piece),
            }
        }
        self.put(&other.tail);
    }

    /// Returns the written pieces, in order.
    #[must_use]
    pub fn finish(mut self) -> Vec<FramePiece> {
        self.flush();
        let piece = |part| match part {
            Part::Written(bytes) => FramePiece::Bytes(bytes.freeze()),
            Part::Kept(piece) => piece,
        };
        self.parts.into_iter().map(piece).collect()
    }

    /// Returns the written bytes in one piece.
    ///
    /// # Panics
    /// If a [`RecordSet`] was written whose source cannot be read.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        if self.parts.is_empty() {
            return self.tail.freeze();
        }
        let len = self.len();
        EncodedFrame { pieces: self.finish(), len }.to_bytes().expect("all pieces are in memory")
    }

    /// Finishes the frame that [`Writer::new_frame`] started.
    pub(crate) fn finish_frame(mut self) -> Result<EncodedFrame, EncodeError> {
        const MAX: usize = i32::MAX as usize;
        let len = self.len();
        let length = self.len() - SIZE_BYTES;
        let size = i32::try_from(length).map_err(|_| EncodeError::TooLong {
            what: "a frame",
            length,
            max: MAX,
        })?;
        self.flush();
        match self.parts.first_mut() {
            Some(Part::Written(bytes)) => {
                bytes[..SIZE_BYTES].copy_from_slice(&size.to_be_bytes());
            }
            _ => unreachable!("a frame begins with its size field"),
        }
        Ok(EncodedFrame { pieces: self.finish(), len })
    }

    pub(super) fn put_piece(&mut self, piece: FramePiece) {
        self.flush();
        self.finished += piece.len();
        self.parts.push(Part::Kept(piece));
    }

    fn flush(&mut self) {
        if !self.tail.is_empty() {
            let bytes = self.tail.split();
            self.finished += bytes.len();
            self.parts.push(Part::Written(bytes));
        }
    }
}
