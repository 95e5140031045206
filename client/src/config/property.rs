//! Parses the values of properties, and defines the errors for invalid ones.
//!
//! `table` lists the properties themselves.

use super::table;
use std::time::Duration;
pub(super) use varve_protocol::units::parse_duration;
use varve_protocol::units::parse_size;

/// Stands for "no limit". Adding it to an instant cannot overflow.
pub(super) const NO_LIMIT: Duration = Duration::from_secs(100 * 365 * 86_400);

/// An invalid property or setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// No property has this name, or another part of the client has it: a consumer has no
    /// `linger.ms`.
    #[error("unknown property `{name}`; {}", table::suggestion(.name, .nearest))]
    UnknownProperty {
        /// The name as given.
        name: String,
        /// The most similar known name.
        nearest: &'static str,
    },
    /// The value does not fit the property.
    #[error("invalid value `{value}` of property `{name}`: expected {expected}")]
    InvalidValue {
        /// The name of the property, such as `linger.ms`.
        name: String,
        /// The value as given.
        value: String,
        /// The valid values.
        expected: String,
    },
    /// The property exists, but this client does not support it.
    #[error("property `{name}` is not supported: {reason}")]
    UnsupportedProperty {
        /// The name of the property, such as `linger.ms`.
        name: String,
        /// Why, or what to do instead.
        reason: &'static str,
    },
    /// This client supports the property, but not the value.
    #[error("property `{name}` = `{value}` is not supported: {reason}")]
    Unsupported {
        /// The name of the property, such as `linger.ms`.
        name: String,
        /// The value as given.
        value: String,
        /// Why, and what to do instead.
        reason: String,
    },
    /// Two settings contradict each other, or one is out of range.
    #[error("invalid configuration: {reason}")]
    Invalid {
        /// Which settings, and what to change.
        reason: String,
    },
}

impl ConfigError {
    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        ConfigError::Invalid { reason: reason.into() }
    }
}

/// `true` or `false`, and the other spellings that Kafka's clients accept.
pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" => Some(true),
        "false" | "0" | "no" => Some(false),
        _ => None,
    }
}

/// A size that fits into memory.
pub(super) fn parse_bytes(text: &str) -> Option<usize> {
    usize::try_from(parse_size(text)?).ok()
}

/// The known name that is most similar to `name`, by Levenshtein distance. Case is ignored, and
/// `.`, `_` and `-` count as the same character.
pub(super) fn nearest(
    name: &str,
    known: impl Iterator<Item = &'static str>,
) -> Option<&'static str> {
    let normalize = |name: &str| name.to_ascii_lowercase().replace(['_', '-'], ".");
    let name = normalize(name);
    known.min_by_key(|known| strsim::levenshtein(&name, &normalize(known)))
}

/// Serde form of a [`Duration`]: written as whole milliseconds, read as that or as text with a
/// unit.
pub(crate) mod duration_serde {
    use super::parse_duration;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use std::time::Duration;

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Form {
        Millis(u64),
        Text(String),
    }

    pub(crate) fn serialize<S: Serializer>(
        value: &Duration,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(value.as_millis()).unwrap_or(u64::MAX))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Duration, D::Error> {
        match Form::deserialize(deserializer)? {
            Form::Millis(millis) => Ok(Duration::from_millis(millis)),
            Form::Text(text) => parse_duration(&text).ok_or_else(|| {
                D::Error::custom(format!(
                    "invalid duration `{text}`; write 250, \"250ms\" or \"5s\""
                ))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_found() {
        let known = ["linger.ms", "batch.size", "acks"];
        assert_eq!(nearest("linger_msec", known.into_iter()), Some("linger.ms"));
    }
}
