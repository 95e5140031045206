//! A field that its sender can encode ahead of its message.

use bytes::Bytes;

use super::{
    DecodeError, EncodeError, Field, FieldName, FieldValues, FramePiece, Message, Reader, Writer,
};

/// A value, or its encoding. An encoding is much smaller than a value with many strings. Its clones
/// and the frame share its bytes. A decoded message always has the value.
#[derive(Clone, Debug, PartialEq)]
pub struct MaybeEncoded<T>(Form<T>);

#[derive(Clone, Debug, PartialEq)]
enum Form<T> {
    Value(T),
    Encoded { bytes: Bytes, version: i16, flexible: bool },
}

impl<T: Field> MaybeEncoded<T> {
    /// Encodes a field of `M`. That message must then be encoded in the same version.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    pub fn encoded<M: Message>(value: &T, version: i16) -> Result<Self, EncodeError> {
        let flexible = version >= M::FLEXIBLE;
        let mut writer = Writer::new();
        value.encode(&mut writer, version, flexible)?;
        // The copy has no spare capacity.
        let bytes = Bytes::copy_from_slice(&writer.into_bytes());
        Ok(Self(Form::Encoded { bytes, version, flexible }))
    }

    /// The size of the encoding, if this is one.
    #[must_use]
    pub fn encoded_bytes(&self) -> Option<usize> {
        match &self.0 {
            Form::Value(_) => None,
            Form::Encoded { bytes, .. } => Some(bytes.len()),
        }
    }

    /// Returns the value. An encoding is decoded for that.
    #[must_use]
    pub fn into_value(self) -> T {
        match self.0 {
            Form::Value(value) => value,
            Form::Encoded { bytes, version, flexible } => {
                T::decode(&mut Reader::new(bytes), version, flexible)
                    .expect("the bytes are the encoding of a value")
            }
        }
    }
}

impl<T: Default> Default for MaybeEncoded<T> {
    fn default() -> Self {
        Self(Form::Value(T::default()))
    }
}

impl<T: Field> Field for MaybeEncoded<T> {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        T::decode(reader, version, flexible).map(|value| Self(Form::Value(value)))
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        match &self.0 {
            Form::Value(value) => value.encode(writer, version, flexible),
            Form::Encoded { bytes, version: encoded_version, .. } => {
                assert_eq!(version, *encoded_version, "the field was encoded for another version");
                writer.put_piece(FramePiece::Bytes(bytes.clone()));
                Ok(())
            }
        }
    }

    fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
        T::generate(name, values).map(|value| Self(Form::Value(value)))
    }
}
