//! Errors of decoding and encoding.

use thiserror::Error;

/// Why bytes are not a valid message. `position` counts from the start of the frame.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The frame ends inside a field.
    #[error("at byte {position}: {needed} more bytes are needed, {remaining} are left")]
    Truncated {
        /// The position of the field.
        position: usize,
        /// The size of the field, in bytes.
        needed: usize,
        /// The remaining bytes of the frame.
        remaining: usize,
    },
    /// A string is longer than Kafka allows.
    #[error("at byte {position}: a string of {length} bytes exceeds the maximum of {max}")]
    StringTooLong {
        /// The position of the string.
        position: usize,
        /// The length of the string.
        length: usize,
        /// The maximum length.
        max: usize,
    },
    /// A field is null although it requires a value.
    #[error("at byte {position}: null in a field that is not nullable")]
    UnexpectedNull {
        /// The position of the field.
        position: usize,
    },
    /// An array claims more elements than the remaining bytes can contain.
    #[error("at byte {position}: {count} elements do not fit in the remaining {remaining} bytes")]
    TooManyElements {
        /// The position of the array.
        position: usize,
        /// The claimed number of elements.
        count: usize,
        /// The remaining bytes.
        remaining: usize,
    },
    /// The arrays would use much more memory than a message of this size should.
    #[error(
        "at byte {position}: {count} elements would take too much memory ({memory_bytes} \
             bytes)"
    )]
    TooMuchMemory {
        /// The position of the array.
        position: usize,
        /// The claimed number of elements.
        count: usize,
        /// The memory that the elements would use, in bytes.
        memory_bytes: usize,
    },
    /// A variable-length integer is too long.
    #[error("at byte {position}: a variable-length integer has more than {bytes_max} bytes")]
    OverlongVarint {
        /// The position of the integer.
        position: usize,
        /// The maximum length.
        bytes_max: usize,
    },
    /// The content of a tagged field is shorter than its size.
    #[error("at byte {position}: tagged field {tag} has {unread} unknown bytes at its end")]
    TaggedFieldSize {
        /// The position of the content.
        position: usize,
        /// The tag of the field.
        tag: u32,
        /// The number of remaining bytes.
        unread: usize,
    },
    /// The frame has more tagged fields than its reader allows.
    #[error("at byte {position}: too many tagged fields")]
    TooManyTags {
        /// The position of the fields.
        position: usize,
    },
    /// The byte that selects the variant of an enum is invalid.
    #[error("at byte {position}: unknown variant {found}")]
    UnknownVariant {
        /// The position of the byte.
        position: usize,
        /// The value of the byte.
        found: i8,
    },
    /// The message does not have this version.
    #[error("unsupported version {version} of {message}")]
    UnsupportedVersion {
        /// The name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}

/// Why a value cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EncodeError {
    /// A value is too long for its length field.
    #[error("{what} of {length} bytes or elements exceeds the maximum of {max}")]
    TooLong {
        /// What is too long.
        what: &'static str,
        /// The length of the value.
        length: usize,
        /// The maximum length.
        max: usize,
    },
    /// The message does not have this version.
    #[error("unsupported version {version} of {message}")]
    UnsupportedVersion {
        /// The name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}
