//! Bytes that must not appear in logs or errors.

use std::fmt;

use bytes::Bytes;

use super::{DecodeError, EncodeError, Field, FieldName, FieldValues, Reader, Writer};

/// A password, a token or a key. `Debug` does not print it. `==` does not take constant time.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Bytes);

impl Secret {
    /// Copies the bytes.
    #[must_use]
    pub fn new(bytes: impl AsRef<[u8]>) -> Self {
        Self(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// The bytes.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

impl Field for Secret {
    /// Copies the bytes, so that a stored key does not keep its frame in memory.
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        Bytes::decode(reader, version, flexible).map(Self::new)
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        self.0.encode(writer, version, flexible)
    }

    fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
        values.bytes(name).map(Self)
    }
}
