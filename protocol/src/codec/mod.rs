//! Kafka's encoding of structs: primitive types, arrays and tagged fields.
//!
//! This module converts between bytes and values. It does not define what the values mean. The
//! `message!` macro declares a struct once, with the versions of each field. Decoding, encoding and
//! the size are derived from that.
//!
//! Decoding never panics. It does not allocate memory for a size that a peer only claims: it
//! rejects an array with more elements than remaining bytes. It skips unknown tagged fields at
//! every level.
//!
//! Source: Kafka protocol guide; KIP-482 (flexible versions).

mod declare;
mod enums;
mod error;
mod field;
mod maybe_encoded;
mod message;
mod reader;
mod record_set;
mod secret;
mod text;
mod writer;

pub(crate) use enums::{coded, variants};
pub use error::{DecodeError, EncodeError};
pub use field::{Field, FieldName, FieldValues, Float64, fit_string};
pub use maybe_encoded::MaybeEncoded;
pub use message::{Message, NEVER, Prefixed};
pub use reader::Reader;
pub use record_set::{FramePiece, RecordPiece, RecordSet, RecordSource};
pub use secret::Secret;
pub use text::Text;
pub use writer::{EncodedFrame, Writer};

#[doc(inline)]
pub use crate::declare_message as message;
