//! A record with its decoded key and value, and its line of JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::value::RawValue;
use varve_client::{ConsumerRecord, Header};

use crate::decoder::Decoded;
use crate::error::DecodeError;

/// `Ok(None)` if a key or a value needs no decoding, or has a format that is not known.
pub type Outcome = Result<Option<Decoded>, DecodeError>;

/// It serializes to the JSON of `varve consume`. Bytes that are neither decoded nor valid UTF-8 are
/// encoded in base64, in a field whose name ends with `_base64`.
#[derive(Debug)]
pub struct DecodedRecord<'a> {
    pub record: &'a ConsumerRecord,
    pub key: Outcome,
    pub value: Outcome,
}

impl<'a> DecodedRecord<'a> {
    /// Leaves the key and the value as they are.
    #[must_use]
    pub fn raw(record: &'a ConsumerRecord) -> Self {
        Self { record, key: Ok(None), value: Ok(None) }
    }

    /// Why the value or the key is not decoded.
    pub fn errors(&self) -> impl Iterator<Item = &DecodeError> {
        [&self.value, &self.key].into_iter().filter_map(|outcome| outcome.as_ref().err())
    }

    /// The JSON of a decoded key, or the bytes of another one.
    #[must_use]
    pub fn key_bytes(&self) -> Option<&[u8]> {
        json_of(&self.key).or(self.record.key.as_deref())
    }

    /// Like [`Self::key_bytes`].
    #[must_use]
    pub fn value_bytes(&self) -> Option<&[u8]> {
        json_of(&self.value).or(self.record.value.as_deref())
    }
}

impl Serialize for DecodedRecord<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let record = self.record;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("topic", &*record.topic)?;
        map.serialize_entry("partition", &record.partition)?;
        map.serialize_entry("offset", &record.offset)?;
        map.serialize_entry("timestamp", &record.timestamp_ms)?;
        if record.key.is_some() {
            add_field(&mut map, "key", record.key.as_deref(), &self.key)?;
        }
        add_field(&mut map, "value", record.value.as_deref(), &self.value)?;
        if !record.headers.is_empty() {
            map.serialize_entry("headers", &Vec::from_iter(record.headers.iter().map(JsonHeader)))?;
        }
        map.end()
    }
}

struct JsonHeader<'a>(&'a Header);

impl Serialize for JsonHeader<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("key", &String::from_utf8_lossy(&self.0.key))?;
        add_field(&mut map, "value", self.0.value.as_deref(), &Ok(None))?;
        map.end()
    }
}

fn json_of(outcome: &Outcome) -> Option<&[u8]> {
    Some(outcome.as_ref().ok()?.as_ref()?.json.as_bytes())
}

fn add_field<M: SerializeMap>(
    map: &mut M,
    name: &str,
    bytes: Option<&[u8]>,
    outcome: &Outcome,
) -> Result<(), M::Error> {
    match (outcome, bytes.map(str::from_utf8).transpose()) {
        (Ok(Some(Decoded { json, schema_id, .. })), _) => {
            let json: &RawValue = serde_json::from_str(json).map_err(serde::ser::Error::custom)?;
            map.serialize_entry(name, json)?;
            schema_id.map_or(Ok(()), |id| map.serialize_entry(&format!("{name}_schema_id"), &id.0))
        }
        (_, Ok(text)) => map.serialize_entry(name, &text),
        (_, Err(_)) => map
            .serialize_entry(&format!("{name}_base64"), &bytes.map(|bytes| STANDARD.encode(bytes))),
    }
}
