//! Chooses how to decode a key or a value, and checks who may use a schema.

use std::sync::Arc;
use std::time::Duration;

use varve_client::ConsumerRecord;
use varve_runtime::clock;

use crate::error::DecodeError;
use crate::json::one_line;
use crate::record::{DecodedRecord, Outcome};
use crate::registry::{Entry, Registry};
use crate::schema::SchemaId;

/// Decodes records for one reader.
pub struct Decoder {
    registry: Option<Registry>,
    may_read: Box<dyn Fn(&str) -> bool + Send + Sync>,
    /// What is left for schemas that are not in the cache.
    downloads_left: usize,
    wait_left: Duration,
}

/// A key or a value as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    pub format: Format,
    /// `None` for an integer.
    pub schema_id: Option<SchemaId>,
    pub json: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Avro,
    Protobuf,
    Json,
    Int32,
    Int64,
}

impl Format {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
        }
    }
}

impl Decoder {
    /// Without a registry, it decodes only integers, and the objects and arrays of JSON Schema.
    #[must_use]
    pub fn new(registry: Option<Registry>) -> Self {
        let may_read = Box::new(|_: &str| true);
        Self { registry, may_read, downloads_left: usize::MAX, wait_left: Duration::MAX }
    }

    /// Uses only the schemas of the topics that `may_read` accepts. It gets `*` for all topics.
    ///
    /// A producer can put any ID into a record. Without this check, it could read the names in every
    /// schema with somebody else's login at the registry.
    #[must_use]
    pub fn for_topics(self, may_read: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { may_read: Box::new(may_read), ..self }
    }

    /// After this many downloads, or this time of waiting for them, it uses only the cache.
    #[must_use]
    pub fn with_limits(self, downloads_max: usize, wait_max: Duration) -> Self {
        Self { downloads_left: downloads_max, wait_left: wait_max, ..self }
    }

    /// Decodes the key and the value. It may wait for the registry.
    pub async fn decode<'a>(&mut self, record: &'a ConsumerRecord) -> DecodedRecord<'a> {
        // Integer keys can look like many IDs, so the value gets its download first.
        let value = self.value(record.value.as_deref().unwrap_or_default()).await;
        let key = self.key(&record.topic, record.key.as_deref().unwrap_or_default()).await;
        DecodedRecord { record, key, value }
    }

    async fn value(&mut self, bytes: &[u8]) -> Outcome {
        let Some((id, payload)) = split_id(bytes) else { return Ok(None) };
        let decoded = |format, json| Some(Decoded { format, schema_id: Some(id), json });
        // Avro and Protobuf are practically never a JSON object or array.
        if let [b'{' | b'[', ..] = payload
            && let Ok(json) = one_line(payload)
        {
            return Ok(decoded(Format::Json, json));
        }
        let entry = self.find(id).await?;
        let is_allowed = match entry.subjects.as_deref() {
            None => true,
            Some([]) => (self.may_read)("*"),
            Some(subjects) => subjects.iter().any(|subject| (self.may_read)(topic_of(subject))),
        };
        if !is_allowed {
            return Err(DecodeError::Denied(id));
        }
        let schema = entry.schema.as_ref().map_err(DecodeError::clone)?;
        let json = schema.decode(payload).map_err(|source| DecodeError::Record { id, source })?;
        Ok(decoded(schema.format(), json))
    }

    /// Like [`Self::value`]. A key of four or eight bytes that is no text, and that no schema for
    /// the topic's keys decodes, is an integer as Kafka's `IntegerSerializer` and `LongSerializer` write it.
    async fn key(&mut self, topic: &str, bytes: &[u8]) -> Outcome {
        let outcome = self.value(bytes).await;
        let Some(integer) = integer(bytes) else { return outcome };
        match outcome {
            Ok(Some(Decoded { schema_id: Some(id), .. })) if !self.may_be_for_keys(topic, id) => {
                Ok(Some(integer))
            }
            Ok(Some(_)) | Err(DecodeError::Unavailable { .. }) => outcome,
            _ => Ok(Some(integer)),
        }
    }

    /// Each integer from 2^24 on starts like a record with a schema.
    fn may_be_for_keys(&self, topic: &str, id: SchemaId) -> bool {
        let entry = self.registry.as_ref().and_then(|registry| registry.last_known(id));
        let Some(subjects) = entry.as_ref().and_then(|entry| entry.subjects.as_deref()) else {
            return false;
        };
        subjects.is_empty() || subjects.iter().any(|subject| is_for_keys(subject, topic))
    }

    async fn find(&mut self, id: SchemaId) -> Result<Arc<Entry>, DecodeError> {
        let registry = self.registry.as_ref().ok_or(DecodeError::NoRegistry(id))?;
        if let Some(entry) = registry.cached(id) {
            return Ok(entry);
        }
        let mut reason = "it did not respond in time; try again";
        if self.downloads_left == 0 {
            reason = "the records have too many different schemas; try again";
        } else if !self.wait_left.is_zero() {
            self.downloads_left -= 1;
            let began = clock::now();
            let fetched = tokio::time::timeout(self.wait_left, registry.fetch(id)).await;
            self.wait_left = self.wait_left.saturating_sub(clock::since(began));
            if let Ok(entry) = fetched {
                return Ok(entry);
            }
        }
        let unavailable = || DecodeError::Unavailable { id, reason: reason.to_owned() };
        registry.last_known(id).ok_or_else(unavailable)
    }
}

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decoder").field("registry", &self.registry).finish_non_exhaustive()
    }
}

fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, payload) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((SchemaId(id), payload))
}

/// A subject is `TOPIC-key`, `TOPIC-value`, `TOPIC-TYPE` or `TYPE`, and the name of a type has no dash.
fn topic_of(subject: &str) -> &str {
    subject.rsplit_once('-').map_or(subject, |(topic, _)| topic)
}

fn is_for_keys(subject: &str, topic: &str) -> bool {
    subject
        .rsplit_once('-')
        .is_none_or(|(named, rest)| has_records_of(topic, named) && rest != "value")
}

/// MirrorMaker names its copy `ALIAS.SOURCE`, and a topic for dead letters usually has a suffix.
fn has_records_of(topic: &str, source: &str) -> bool {
    let is_for_dead_letters = |suffix: &str| {
        let name = suffix.trim_start_matches(['.', '-', '_']);
        name.eq_ignore_ascii_case("dlq") || name.eq_ignore_ascii_case("dlt")
    };
    topic.strip_suffix(source).is_some_and(|alias| alias.is_empty() || alias.ends_with('.'))
        || topic.strip_prefix(source).is_some_and(is_for_dead_letters)
}

fn integer(bytes: &[u8]) -> Option<Decoded> {
    if str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control)) {
        return None;
    }
    let (format, json) = match bytes.try_into() {
        Ok(bytes) => (Format::Int32, i32::from_be_bytes(bytes).to_string()),
        Err(_) => (Format::Int64, i64::from_be_bytes(bytes.try_into().ok()?).to_string()),
    };
    Some(Decoded { format, schema_id: None, json })
}

#[cfg(test)]
mod tests;
