//! The types of configuration values, with parsing and formatting.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use varve_protocol::units;

/// An empty text in TOML.
pub(crate) const EMPTY_TEXT: &str = "\"\"";

/// A value as written in its source, before it is converted to the type of the key.
#[derive(Clone, Debug, PartialEq)]
pub enum Raw {
    /// A quoted string.
    Text(String),
    Integer(i64),
    /// A floating point number.
    Float(f64),
    /// `true` or `false`.
    Boolean(bool),
    Array(Vec<Raw>),
    /// An unquoted text from an environment variable or `--set`. The key determines its type.
    Word(String),
    /// A value that no key accepts, such as a date or an integer above 64 bits.
    Other(String),
}

impl Raw {
    /// The value of a variable or of `--set`. `""` is an empty text on purpose, as in a file.
    pub(crate) fn of_word(word: &str) -> Self {
        if word == EMPTY_TEXT { Self::Text(String::new()) } else { Self::Word(word.to_owned()) }
    }

    /// Whether nothing at all was written, as for an unset variable in a template.
    pub(crate) fn is_blank(&self) -> bool {
        matches!(self, Self::Word(word) if word.trim().is_empty())
    }
}

impl fmt::Display for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number}"),
            Self::Boolean(flag) => write!(f, "{flag}"),
            Self::Array(items) => {
                let items: Vec<String> = items.iter().map(Raw::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
            Self::Word(word) | Self::Other(word) => write!(f, "`{word}`"),
        }
    }
}

/// A type that a configuration key can have.
pub trait ConfigValue: Sized {
    /// The description of a valid value, such as "a size such as 64MiB".
    const EXPECTED: &'static str;
    /// Words that unset an optional key.
    const NONE_WORDS: &'static [&'static str] = &["none"];

    /// Parses a value. Returns `None` if its type or format is wrong.
    fn read(raw: &Raw) -> Option<Self>;

    /// Returns the value as written in a TOML file.
    fn show(&self) -> String;
}

/// A size in bytes. The text form is `64MiB`, `1GB` or a plain number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// Creates a size from mebibytes.
    #[must_use]
    pub const fn mib(count: u64) -> Self {
        Self(count * 1024 * 1024)
    }

    /// Creates a size from kibibytes.
    #[must_use]
    pub const fn kib(count: u64) -> Self {
        Self(count * 1024)
    }

    /// Returns the number of bytes. Limited to `usize::MAX` on 32-bit systems.
    #[must_use]
    pub fn as_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }

    /// Parses a text such as `64MiB`, `1.5GB` or `512`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        units::parse_size(text).map(Self)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (factor, unit) in
            [(1u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
        {
            if self.0 >= factor && self.0.is_multiple_of(factor) {
                return write!(f, "{}{unit}", self.0 / factor);
            }
        }
        write!(f, "{}B", self.0)
    }
}

/// A duration in milliseconds. The text form is `7d`, `500ms` or a plain number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurationMs(pub u64);

impl DurationMs {
    /// Creates a duration from seconds.
    #[must_use]
    pub const fn seconds(count: u64) -> Self {
        Self(count * 1_000)
    }

    /// Creates a duration from days.
    #[must_use]
    pub const fn days(count: u64) -> Self {
        Self(count * 86_400_000)
    }

    /// Parses a text such as `7d`, `1.5h`, `500ms` or `604800000`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        units::parse_duration(text).and_then(Self::rounded_down)
    }

    /// As [`Self::parse`], but rejects a number without a unit.
    #[must_use]
    pub fn parse_with_unit(text: &str) -> Option<Self> {
        units::parse_duration_with_unit(text).and_then(Self::rounded_down)
    }

    fn rounded_down(duration: Duration) -> Option<Self> {
        u64::try_from(duration.as_millis()).ok().map(Self)
    }
}

impl fmt::Display for DurationMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (factor, unit) in [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")] {
            if self.0 >= factor && self.0.is_multiple_of(factor) {
                return write!(f, "{}{unit}", self.0 / factor);
            }
        }
        write!(f, "{}ms", self.0)
    }
}

fn text_of(raw: &Raw) -> Option<&str> {
    match raw {
        Raw::Text(text) | Raw::Word(text) => Some(text),
        _ => None,
    }
}

impl ConfigValue for ByteSize {
    const EXPECTED: &'static str = "a size such as \"64MiB\" or a number of bytes";
    const NONE_WORDS: &'static [&'static str] = &["unlimited", "-1"];

    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Integer(number) => u64::try_from(*number).ok().map(Self),
            _ => Self::parse(text_of(raw)?),
        }
    }

    fn show(&self) -> String {
        format!("\"{self}\"")
    }
}

impl ConfigValue for DurationMs {
    const EXPECTED: &'static str = "a duration such as \"7d\" or a number of milliseconds";
    const NONE_WORDS: &'static [&'static str] = &["unlimited", "-1"];

    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Integer(number) => u64::try_from(*number).ok().map(Self),
            _ => Self::parse(text_of(raw)?),
        }
    }

    fn show(&self) -> String {
        format!("\"{self}\"")
    }
}

impl ConfigValue for bool {
    const EXPECTED: &'static str = "true or false";

    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Boolean(flag) => Some(*flag),
            Raw::Word(word) => word.parse().ok(),
            _ => None,
        }
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

macro_rules! integers {
    ($($kind:ty => $expected:literal),+) => {$(
        impl ConfigValue for $kind {
            const EXPECTED: &'static str = $expected;
            const NONE_WORDS: &'static [&'static str] = &["unlimited", "-1"];

            fn read(raw: &Raw) -> Option<Self> {
                match raw {
                    Raw::Integer(number) => Self::try_from(*number).ok(),
                    Raw::Word(word) => word.parse().ok(),
                    _ => None,
                }
            }

            fn show(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

integers! {
    u16 => "an integer from 0 to 65535",
    u32 => "an integer from 0 to 4294967295",
    u64 => "a non-negative integer",
    i32 => "a 32-bit integer"
}

/// A number of replicas. An optional one is unset with "auto".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCount(pub u16);

impl ConfigValue for ReplicaCount {
    const EXPECTED: &'static str = "a number from 1 to 32767, or \"auto\"";
    const NONE_WORDS: &'static [&'static str] = &["auto"];

    fn read(raw: &Raw) -> Option<Self> {
        u16::read(raw).filter(|count| (1..=32_767).contains(count)).map(Self)
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

impl ConfigValue for String {
    const EXPECTED: &'static str = "a string in quotes";
    const NONE_WORDS: &'static [&'static str] = &[""];

    fn read(raw: &Raw) -> Option<Self> {
        text_of(raw).map(str::to_owned)
    }

    fn show(&self) -> String {
        toml::Value::String(self.clone()).to_string()
    }
}

impl ConfigValue for Vec<String> {
    const EXPECTED: &'static str = "a list of strings, such as [\"a\", \"b\"], or [] for none";

    /// Outside of a file, `;` separates the items. In a file, one item needs no brackets. Only
    /// `[]` is an empty list, because a template gives an empty text for a variable that is unset.
    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Array(items) => items.iter().map(String::read).collect(),
            Raw::Text(item) if !item.trim().is_empty() => Some(vec![item.clone()]),
            Raw::Word(list) if list.starts_with('[') => {
                list.parse::<toml::Value>().ok()?.try_into().ok()
            }
            Raw::Word(items) => {
                let items = items.split(';').filter(|item| !item.trim().is_empty());
                let items: Self = items.map(str::to_owned).collect();
                (!items.is_empty()).then_some(items)
            }
            _ => None,
        }
    }

    fn show(&self) -> String {
        format!("[{}]", self.iter().map(String::show).collect::<Vec<_>>().join(", "))
    }
}

impl ConfigValue for PathBuf {
    const EXPECTED: &'static str = "a path in quotes";

    fn read(raw: &Raw) -> Option<Self> {
        text_of(raw).filter(|text| !text.is_empty()).map(Self::from)
    }

    fn show(&self) -> String {
        toml::Value::String(self.display().to_string()).to_string()
    }
}

impl ConfigValue for SocketAddr {
    const EXPECTED: &'static str =
        "an address with a port such as \"127.0.0.1:9092\" (port 0: any)";
    const NONE_WORDS: &'static [&'static str] = &["off"];

    fn read(raw: &Raw) -> Option<Self> {
        let text = text_of(raw)?;
        if let Some(port) = text.strip_prefix("localhost:") {
            return Some(Self::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port.parse().ok()?));
        }
        text.parse().ok()
    }

    fn show(&self) -> String {
        format!("\"{self}\"")
    }
}

impl<T: ConfigValue> ConfigValue for Option<T> {
    const EXPECTED: &'static str = T::EXPECTED;

    fn read(raw: &Raw) -> Option<Self> {
        let word = match raw {
            Raw::Text(text) | Raw::Word(text) => text.clone(),
            Raw::Integer(number) => number.to_string(),
            _ => return T::read(raw).map(Some),
        };
        if T::NONE_WORDS.contains(&word.as_str()) {
            return Some(None);
        }
        T::read(raw).map(Some)
    }

    fn show(&self) -> String {
        match self {
            Some(value) => value.show(),
            None => format!("\"{}\"", T::NONE_WORDS[0]),
        }
    }
}

/// Whether the text is a `host:port` that others can connect to.
pub(super) fn is_host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let is_host = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified(),
            Err(_) => !host.is_empty() && host.bytes().all(is_name),
        };
        is_host && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}
