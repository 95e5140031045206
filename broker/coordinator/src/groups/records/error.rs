//! Errors in the records of the offsets topic.

use thiserror::Error;

/// Why bytes are not a record of this topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// It ends within a field, or a length points past its end.
    #[error("the record is truncated at byte {0}")]
    Truncated(usize),
    /// A text is not UTF-8.
    #[error("invalid UTF-8 before byte {0}")]
    Text(usize),
    /// A value in a version that is not known.
    #[error("unsupported value version {0}")]
    Version(i16),
    /// A text that cannot be written again: its length has 15 bits.
    #[error("the text before byte {0} is longer than 32767 bytes")]
    TextLength(usize),
    /// A member id, or an instance id, that two members have.
    #[error("duplicate member {0}")]
    RepeatedMember(String),
}
