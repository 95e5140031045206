//! Keys and values of the internal topics. Each is a version, followed by a message in that version.

use bytes::Bytes;
use varve_protocol::codec::{DecodeError, Field, Message, Reader, Writer};

/// Most keys and values fit into this many bytes.
const USUAL_BYTES: usize = 64;

/// # Panics
/// If a string is too long. The state machines reject requests with such strings.
pub(crate) fn encode(version: i16, message: &impl Message) -> Bytes {
    let mut writer = Writer::with_capacity(USUAL_BYTES);
    writer.put(&version.to_be_bytes());
    Message::encode(message, &mut writer, version).expect("the lengths of strings are limited");
    writer.into_bytes()
}

/// Returns the version at the start of a key or a value.
pub(crate) fn version(bytes: &[u8]) -> Result<i16, DecodeError> {
    let truncated = DecodeError::Truncated { position: 0, needed: 2, remaining: bytes.len() };
    bytes.first_chunk().copied().map(i16::from_be_bytes).ok_or(truncated)
}

pub(crate) fn decode<M: Message>(bytes: &[u8]) -> Result<M, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let version = i16::decode(&mut reader, 0, false)?;
    Message::decode(&mut reader, version)
}
