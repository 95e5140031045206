//! Record bytes in responses. They are never copied in user space.

use std::any::Any;
use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

/// Record bytes that are not in memory yet, such as a slice of a segment file.
pub trait RecordSource: Send + Sync + fmt::Debug {
    /// The number of bytes.
    fn len(&self) -> usize;
    /// Whether there are no bytes.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// The bytes in memory, either mapped or read.
    ///
    /// # Errors
    /// If they cannot be read.
    fn to_bytes(&self) -> io::Result<Bytes>;
    /// Lets the server recognize sources that the kernel can send directly.
    fn as_any(&self) -> &dyn Any;
}

/// A piece of an encoded frame or of a record set.
#[derive(Clone, Debug)]
pub enum RecordPiece {
    /// Bytes in memory.
    Bytes(Bytes),
    /// Bytes that are not in memory yet.
    Source(Arc<dyn RecordSource>),
}

/// A piece of an encoded frame.
pub type FramePiece = RecordPiece;

impl RecordPiece {
    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            RecordPiece::Bytes(bytes) => bytes.len(),
            RecordPiece::Source(source) => source.len(),
        }
    }

    /// Whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes in memory.
    ///
    /// # Errors
    /// If a source cannot be read.
    pub fn to_bytes(&self) -> io::Result<Bytes> {
        match self {
            RecordPiece::Bytes(bytes) => Ok(bytes.clone()),
            RecordPiece::Source(source) => source.to_bytes(),
        }
    }
}

/// The `records` of a fetch response: consecutive batches, of which the last one may be truncated.
/// It is never encoded as null, because librdkafka rejects null. Null is decoded as an empty set.
#[derive(Clone, Debug, Default)]
pub struct RecordSet {
    /// The pieces, in order.
    pub pieces: Vec<RecordPiece>,
}

impl RecordSet {
    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pieces.iter().map(RecordPiece::len).sum()
    }

    /// Whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pieces.iter().all(RecordPiece::is_empty)
    }

    /// Returns all bytes in one piece. They are copied only if there are several pieces.
    ///
    /// # Errors
    /// If a source cannot be read.
    pub fn to_bytes(&self) -> io::Result<Bytes> {
        match self.pieces.as_slice() {
            [] => Ok(Bytes::new()),
            [piece] => piece.to_bytes(),
            pieces => {
                let mut bytes = Vec::with_capacity(self.len());
                for piece in pieces {
                    bytes.extend_from_slice(&piece.to_bytes()?);
                }
                Ok(bytes.into())
            }
        }
    }
}

impl From<Bytes> for RecordSet {
    fn from(bytes: Bytes) -> RecordSet {
        RecordSet { pieces: vec![RecordPiece::Bytes(bytes)] }
    }
}

impl PartialEq for RecordSet {
    /// Two sets are equal if their bytes are. A set that cannot be read is not equal to any other.
    fn eq(&self, other: &RecordSet) -> bool {
        matches!((self.to_bytes(), other.to_bytes()), (Ok(ours), Ok(theirs)) if ours == theirs)
    }
}
