//! Text for people.

use std::fmt;
use std::sync::Arc;

use super::reader::STRING_BYTES_MAX;
use super::{DecodeError, EncodeError, Field, Reader, Writer};

/// A string whose wording can change at any time. It can be printed, but not searched.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(Arc<str>);

impl Text {
    /// Cuts the text to the longest string that can be encoded.
    pub fn new(text: impl ToString) -> Self {
        let text = text.to_string();
        Self(text[..text.floor_char_boundary(STRING_BYTES_MAX)].into())
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Field for Text {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        String::decode(reader, version, flexible).map(|text| Self(text.into()))
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        self.to_string().encode(writer, version, flexible)
    }
}
