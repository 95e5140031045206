//! The types of fields.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::reader::STRING_BYTES_MAX;
use super::{DecodeError, EncodeError, Reader, RecordSet, Writer};
use crate::error_code::ErrorCode;
use crate::history::OperationId;
use crate::release::ClusterVersion;
use crate::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, LeaderEpoch, Offset, PartitionIndex,
    ProducerEpoch, ProducerId, TimestampMs, TopicId,
};

/// A type of a field. `flexible` selects one of the two encodings of lengths (KIP-482). `version`
/// is the version of the message.
pub trait Field: Sized {
    /// Decodes a value.
    ///
    /// # Errors
    /// What is wrong with the bytes, and where.
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError>;

    /// Encodes a value.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError>;

    /// Builds a value for the field with this name from `values`, for tests. `None` if they have
    /// none. A nullable field is then null, and another one has its default.
    #[doc(hidden)]
    fn generate(_name: FieldName, _values: &mut impl FieldValues) -> Option<Self> {
        None
    }
}

/// The name of a struct, and that of one of its fields.
#[doc(hidden)]
pub type FieldName = (&'static str, &'static str);

/// Chooses the values for [`Field::generate`].
#[doc(hidden)]
pub trait FieldValues {
    /// A number, an ID, or 0 and 1 for a boolean.
    fn number(&mut self, name: FieldName) -> Option<i128>;
    fn string(&mut self, name: FieldName) -> Option<String>;
    fn bytes(&mut self, name: FieldName) -> Option<Bytes>;
    /// The length of an array.
    fn length(&mut self, name: FieldName) -> Option<usize>;
}

/// The start of a text that can be encoded as a string.
#[doc(hidden)]
#[must_use]
pub fn fit_string(text: &Option<String>) -> Option<String> {
    text.as_ref().map(|text| text[..text.floor_char_boundary(STRING_BYTES_MAX)].to_owned())
}

/// A type that can be null.
pub(crate) trait Nullable: Field {
    fn decode_nullable(
        reader: &mut Reader,
        version: i16,
        flexible: bool,
    ) -> Result<Option<Self>, DecodeError>;

    fn encode_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError>;
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
                Ok(<$type>::from_be_bytes(reader.array()?))
            }

            fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
                writer.put(&self.to_be_bytes());
                Ok(())
            }

            fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
                values.number(name).map(|number| number as Self)
            }
        }
    )*};
}

numbers!(i8, i16, u16, i32, i64, u64, u128);

/// An id or a position has the encoding of its number.
macro_rules! newtypes {
    ($($type:ident),*) => {$(
        impl Field for $type {
            fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
                Field::decode(reader, version, flexible).map($type)
            }

            fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
                self.0.encode(writer, version, flexible)
            }

            fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
                Field::generate(name, values).map($type)
            }
        }
    )*};
}

newtypes!(
    BrokerEpoch,
    BrokerId,
    ClusterVersion,
    DirectoryId,
    IncarnationId,
    LeaderEpoch,
    Offset,
    OperationId,
    PartitionIndex,
    ProducerEpoch,
    ProducerId,
    TimestampMs,
    TopicId
);

/// A 64-bit floating-point number. Numbers are equal if their bits are, so a NaN equals itself.
/// They are ordered by their bits too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Float64 {
    bits: u64,
}

impl Float64 {
    /// Returns the floating-point number.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from_bits(self.bits)
    }
}

impl From<f64> for Float64 {
    fn from(number: f64) -> Float64 {
        Float64 { bits: number.to_bits() }
    }
}

impl Field for Float64 {
    fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
        Ok(Float64 { bits: u64::from_be_bytes(reader.array()?) })
    }

    fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
        writer.put(&self.bits.to_be_bytes());
        Ok(())
    }
}

impl Field for ErrorCode {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        i16::decode(reader, version, flexible).map(Self::from_code)
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        self.code().encode(writer, version, flexible)
    }
}

impl Field for bool {
    fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<bool, DecodeError> {
        Ok(reader.array()? != [0])
    }

    fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
        writer.put(&[u8::from(*self)]);
        Ok(())
    }

    fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<bool> {
        values.number(name).map(|number| number != 0)
    }
}

impl Nullable for BrokerEpoch {
    fn decode_nullable(reader: &mut Reader, _: i16, _: bool) -> Result<Option<Self>, DecodeError> {
        Ok(BrokerEpoch::from_wire(i64::from_be_bytes(reader.array()?)))
    }

    fn encode_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        BrokerEpoch::to_wire(value.copied()).encode(writer, version, flexible)
    }
}

impl Nullable for String {
    fn decode_nullable(
        reader: &mut Reader,
        _: i16,
        flexible: bool,
    ) -> Result<Option<String>, DecodeError> {
        let Some(length) = reader.string_length(flexible)? else { return Ok(None) };
        let position = reader.position();
        // As in Kafka, invalid UTF-8 becomes replacement characters. The result may be longer than
        // the input, but not longer than the maximum for strings.
        let text = String::from_utf8_lossy(reader.take(length)?).into_owned();
        match text.len() {
            length if length > STRING_BYTES_MAX => {
                Err(DecodeError::StringTooLong { position, length, max: STRING_BYTES_MAX })
            }
            _ => Ok(Some(text)),
        }
    }

    fn encode_nullable(
        value: Option<&String>,
        writer: &mut Writer,
        _: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        writer.length("a string", value.map(String::len), flexible, true)?;
        writer.put(value.map_or(&[], |text| text.as_bytes()));
        Ok(())
    }
}

impl Nullable for Bytes {
    fn decode_nullable(
        reader: &mut Reader,
        _: i16,
        flexible: bool,
    ) -> Result<Option<Bytes>, DecodeError> {
        match reader.length(flexible)? {
            Some(length) => reader.take_bytes(length).map(Some),
            None => Ok(None),
        }
    }

    fn encode_nullable(
        value: Option<&Bytes>,
        writer: &mut Writer,
        _: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        writer.length("bytes", value.map(Bytes::len), flexible, false)?;
        if let Some(bytes) = value {
            writer.put_bytes(bytes);
        }
        Ok(())
    }
}

impl<T: Field> Nullable for Vec<T> {
    fn decode_nullable(
        reader: &mut Reader,
        version: i16,
        flexible: bool,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = reader.count(flexible, size_of::<T>())? else { return Ok(None) };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(T::decode(reader, version, flexible)?);
        }
        Ok(Some(elements))
    }

    fn encode_nullable(
        value: Option<&Vec<T>>,
        writer: &mut Writer,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        // Hundreds of types have a copy of this, so it uses no iterator adapters.
        let Some(elements) = value else { return writer.length("an array", None, flexible, false) };
        writer.length("an array", Some(elements.len()), flexible, false)?;
        for element in elements {
            element.encode(writer, version, flexible)?;
        }
        Ok(())
    }
}

impl<T: Nullable> Field for Option<T> {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        T::decode_nullable(reader, version, flexible)
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        T::encode_nullable(self.as_ref(), writer, version, flexible)
    }

    fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
        Some(T::generate(name, values))
    }
}

macro_rules! never_null {
    ($([$($parameter:ident)?] $type:ty: $generate:path),*) => {$(
        impl$(<$parameter: Field>)? Field for $type {
            fn decode(
                reader: &mut Reader,
                version: i16,
                flexible: bool,
            ) -> Result<Self, DecodeError> {
                let position = reader.position();
                <$type>::decode_nullable(reader, version, flexible)?
                    .ok_or(DecodeError::UnexpectedNull { position })
            }

            fn encode(
                &self,
                writer: &mut Writer,
                version: i16,
                flexible: bool,
            ) -> Result<(), EncodeError> {
                <$type>::encode_nullable(Some(self), writer, version, flexible)
            }

            fn generate(name: FieldName, values: &mut impl FieldValues) -> Option<Self> {
                $generate(values, name)
            }
        }
    )*};
}

never_null!([] String: FieldValues::string, [] Bytes: FieldValues::bytes, [T] Vec<T>: generate_array);

fn generate_array<T: Field>(values: &mut impl FieldValues, name: FieldName) -> Option<Vec<T>> {
    Some((0..values.length(name)?).filter_map(|_| T::generate(name, values)).collect())
}

/// A map is an array of keys with their values. Only varve's own records have maps.
impl Field for BTreeMap<String, String> {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        let count = reader.count(flexible, size_of::<(String, String)>())?;
        let count = count.ok_or(DecodeError::UnexpectedNull { position })?;
        let mut string = || String::decode(reader, version, flexible);
        (0..count).map(|_| Ok((string()?, string()?))).collect()
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        writer.length("a map", Some(self.len()), flexible, false)?;
        let mut strings = self.iter().flat_map(|(key, value)| [key, value]);
        strings.try_for_each(|string| string.encode(writer, version, flexible))
    }
}

impl Field for RecordSet {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let bytes = Bytes::decode_nullable(reader, version, flexible)?;
        Ok(bytes.filter(|bytes| !bytes.is_empty()).map(RecordSet::from).unwrap_or_default())
    }

    fn encode(&self, writer: &mut Writer, _: i16, flexible: bool) -> Result<(), EncodeError> {
        writer.length("records", Some(self.len()), flexible, false)?;
        writer.record_set(self);
        Ok(())
    }
}
