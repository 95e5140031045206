//! The parts of a response that are compared.

use std::collections::HashMap;

use varve_protocol::ErrorCode;
use varve_protocol::vocabulary::TopicId;

use super::value::Value;

/// Fields that depend on the machine, or that only people read.
const NOT_COMPARED: &[&str] = &[
    "batch_index_error_message",
    "error_message",
    // varve chooses it by its load.
    "heartbeat_interval_ms",
    "host",
    // Kafka returns it for repeated batches, although their records have the time of the producer.
    "log_append_time_ms",
    "pieces",
    "port",
    "session_id",
    "throttle_time_ms",
];
/// Fields that have no meaning if their struct has an error code.
pub const MEANINGLESS_WITH_ERROR: &[&str] =
    &["aborted_transactions", "high_watermark", "last_stable_offset", "log_start_offset"];
/// Larger numbers are times since the start of the brokers, in milliseconds since 1970.
const RECENT_MS: i64 = 1_700_000_000_000;

/// What responses show instead of ids that a broker chose, and of names that contain versions.
#[derive(Debug)]
pub(super) struct ComparableNames {
    /// All names of the script begin with this text, which is left out.
    prefix: String,
    /// In the order in which they first occurred in responses.
    producers: Vec<i64>,
    /// The names of topics by their ids.
    topics: HashMap<String, String>,
}

impl ComparableNames {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, producers: Vec::new(), topics: HashMap::new() }
    }

    pub(super) fn add_topic(&mut self, id: TopicId, name: &str) {
        self.topics.insert(id.0.to_string(), name.to_owned());
    }

    /// Returns the number that responses show instead of the producer id.
    pub(super) fn add_producer(&mut self, id: i64) -> usize {
        let known = self.producers.iter().position(|known| *known == id);
        known.unwrap_or_else(|| {
            self.producers.push(id);
            self.producers.len() - 1
        })
    }

    /// One line for each struct in `response`. The lines are sorted, because the order of topics,
    /// partitions and transactions has no meaning.
    pub(super) fn facts(&mut self, response: &Value) -> Vec<String> {
        let mut facts = Vec::new();
        for (name, fields) in response.structs() {
            let is_error = fields.iter().any(is_error_code);
            let mut fields_text = Vec::new();
            for (field, value) in fields {
                if is_error && MEANINGLESS_WITH_ERROR.contains(&field.as_str()) {
                    continue;
                }
                let value = self.format(field, value);
                fields_text.extend(value.map(|value| format!("{field}: {value}")));
            }
            if !fields_text.is_empty() {
                facts.push(format!("{name} {{ {} }}", fields_text.join(", ")));
            }
        }
        facts.sort();
        facts
    }

    /// A field as text. `None` if it is not compared, or contains structs, which have their own
    /// lines.
    fn format(&mut self, field: &str, value: &Value) -> Option<String> {
        if NOT_COMPARED.contains(&field) {
            return None;
        }
        match value {
            Value::Struct(..) => None,
            Value::Word(word) => Some(self.format_word(field, word)),
            Value::List(values) => {
                let words = values.iter().map(|value| self.format(field, value));
                let mut words: Vec<String> = words.collect::<Option<_>>()?;
                words.sort();
                Some(format!("[{}]", words.join(", ")))
            }
        }
    }

    fn format_word(&mut self, field: &str, word: &str) -> String {
        let number = word.parse::<i64>();
        match (field, number) {
            ("topic_id", _) => {
                let name = self.topics.get(word).map_or(word, String::as_str);
                name.replace(&self.prefix, "")
            }
            ("producer_id", Ok(id @ 0..)) => format!("producer {}", self.add_producer(id)),
            (_, Ok(RECENT_MS..)) => "recent".to_owned(),
            (field, Ok(code)) if field.ends_with("error_code") => error_name(code),
            _ => word.replace(&self.prefix, ""),
        }
    }
}

fn error_name(code: i64) -> String {
    i16::try_from(code)
        .map_or_else(|_| code.to_string(), |code| format!("{:?}", ErrorCode::from_code(code)))
}

/// Whether a response contains an error code.
pub(super) fn has_error(response: &Value) -> bool {
    let structs = response.structs();
    structs.iter().flat_map(|(_, fields)| *fields).any(is_error_code)
}

fn is_error_code((field, value): &(String, Value)) -> bool {
    field.ends_with("error_code") && *value != Value::Word("0".to_owned())
}
