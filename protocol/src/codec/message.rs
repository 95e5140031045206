//! The traits that all messages implement.

use std::ops::RangeInclusive;

use super::field::Nullable;
use super::{DecodeError, EncodeError, Field, Reader, Writer};
use crate::vocabulary::{BrokerId, LeaderEpoch, Offset};

/// A struct of the protocol and its versions.
pub trait Message: Field {
    /// The name in Kafka's schemas.
    const NAME: &'static str;
    /// The supported versions.
    const VERSIONS: RangeInclusive<i16>;
    /// The first flexible version (KIP-482). It is above all versions if there is none.
    const FLEXIBLE: i16;

    /// Sets the field `throttle_time_ms` (KIP-219). Does nothing if the struct has no such field.
    fn set_throttle_time_ms(&mut self, time_ms: i32);

    /// Decodes a message of `version`. Bytes may remain: librdkafka sends extra bytes after the
    /// last field of some requests, and Kafka accepts them.
    ///
    /// # Errors
    /// What is wrong with the bytes, and where.
    fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        if !Self::VERSIONS.contains(&version) {
            return Err(DecodeError::UnsupportedVersion { message: Self::NAME, version });
        }
        Field::decode(reader, version, version >= Self::FLEXIBLE)
    }

    /// Encodes a message of `version`.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`], [`EncodeError::UnsupportedVersion`].
    fn encode(&self, writer: &mut Writer, version: i16) -> Result<(), EncodeError> {
        if !Self::VERSIONS.contains(&version) {
            return Err(EncodeError::UnsupportedVersion { message: Self::NAME, version });
        }
        Field::encode(self, writer, version, version >= Self::FLEXIBLE)
    }
}

/// [`Message::FLEXIBLE`] of a message without flexible versions.
pub const NEVER: i16 = i16::MAX;

/// A type without a length that could say "null". Where it is nullable, it has a byte before it,
/// which is negative for null. Kafka does this for structs, and varve's own records for ids too.
pub trait Prefixed: Field {}

impl<T: Message> Prefixed for T {}
impl Prefixed for bool {}
impl Prefixed for u64 {}
impl Prefixed for BrokerId {}
impl Prefixed for LeaderEpoch {}
impl Prefixed for Offset {}
impl Prefixed for Option<BrokerId> {}

impl<T: Prefixed> Nullable for T {
    fn decode_nullable(
        reader: &mut Reader,
        version: i16,
        flexible: bool,
    ) -> Result<Option<T>, DecodeError> {
        match i8::decode(reader, version, flexible)? {
            ..0 => Ok(None),
            _ => <T as Field>::decode(reader, version, flexible).map(Some),
        }
    }

    fn encode_nullable(
        value: Option<&T>,
        writer: &mut Writer,
        version: i16,
        flexible: bool,
    ) -> Result<(), EncodeError> {
        match value {
            None => (-1_i8).encode(writer, version, flexible),
            Some(value) => {
                1_i8.encode(writer, version, flexible)?;
                Field::encode(value, writer, version, flexible)
            }
        }
    }
}
