//! Newtypes for ids, positions and times that several crates use.

mod removal;
mod tiering;

use std::fmt;
use std::ops::{Add, Sub};
use std::sync::Arc;

use thiserror::Error;

pub use self::removal::{Disposal, LogPart, Proof, Retention, SetAsideReason};
pub use self::tiering::Tiering;

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

ids! {
    /// The position of a record in a partition, from 0.
    Offset(i64);
    /// The leader epoch of a partition, which increases with each new leader; −1 if unknown.
    LeaderEpoch(i32);
    /// The id of an idempotent or transactional producer; −1 for none.
    ProducerId(i64);
    /// The epoch of a producer id; −1 for none.
    ProducerEpoch(i16);
    /// Milliseconds since 1970 (UTC); −1 for none.
    TimestampMs(i64);
    /// A time of the monotonic clock, in milliseconds since the process started.
    MonotonicMs(i64);
    /// The id of a broker; −1 for none.
    BrokerId(i32);
    /// The epoch of a broker's registration, which increases with each new process (KIP-631).
    BrokerEpoch(i64);
    /// The index of a partition in its topic, from 0.
    PartitionIndex(i32);
}

impl Add<i64> for Offset {
    type Output = Offset;

    fn add(self, count: i64) -> Offset {
        Offset(self.0 + count)
    }
}

impl Sub<Offset> for Offset {
    type Output = i64;

    fn sub(self, other: Offset) -> i64 {
        self.0 - other.0
    }
}

impl MonotonicMs {
    /// A deadline that never expires.
    pub const MAX: MonotonicMs = MonotonicMs(i64::MAX);

    /// Returns the time `ms` milliseconds later. A negative duration counts as zero.
    #[must_use]
    pub fn after(self, ms: i64) -> MonotonicMs {
        MonotonicMs(self.0.saturating_add(ms.max(0)))
    }
}

impl Sub<MonotonicMs> for MonotonicMs {
    type Output = i64;

    fn sub(self, earlier: MonotonicMs) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// For deadlines and durations, which a jump of the wall clock must not change.
    pub monotonic: MonotonicMs,
    /// For record timestamps and retention.
    pub wall: TimestampMs,
}

impl BrokerEpoch {
    /// Parses the number on the wire or on disk. A negative number means that there is no epoch.
    #[must_use]
    pub fn from_wire(epoch: i64) -> Option<BrokerEpoch> {
        (epoch >= 0).then_some(BrokerEpoch(epoch))
    }

    /// Returns the number on the wire or on disk.
    #[must_use]
    pub fn to_wire(epoch: Option<BrokerEpoch>) -> i64 {
        epoch.map_or(-1, |epoch| epoch.0)
    }
}

macro_rules! uuids {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        ///
        /// It is a UUID, in Kafka's text format (base64url, 22 characters).
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl $name {
            /// The id that means "none" or "unknown".
            pub const ZERO: $name = $name(0);

            /// Parses the text format. Returns `None` if it is invalid.
            #[must_use]
            pub fn parse(text: &str) -> Option<$name> {
                parse_uuid(text).map($name)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&format_uuid(self.0))
            }
        }
    )*};
}

uuids! {
    /// The permanent id of a topic (KIP-516).
    TopicId;
    /// The permanent id of a cluster.
    ClusterId;
    /// The id of a data directory, chosen when it is created (KIP-858).
    DirectoryId;
    /// The id of one process of a broker, chosen when it starts (KIP-631).
    IncarnationId;
}

const BASE64URL: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn parse_uuid(text: &str) -> Option<u128> {
    if text.len() != 22 {
        return None;
    }
    let digits = text.bytes().map(|byte| BASE64URL.iter().position(|&digit| digit == byte));
    let mut value = 0_u128;
    for (index, digit) in digits.enumerate() {
        let digit = digit? as u128;
        // The last character contains only two bits. Its other four bits are zero.
        if index == 21 {
            return (digit & 0xf == 0).then_some(value << 2 | digit >> 4);
        }
        value = value << 6 | digit;
    }
    None
}

fn format_uuid(uuid: u128) -> String {
    let digits = (0..21).map(|index| uuid >> (122 - 6 * index)).chain([uuid << 4]);
    digits.map(|digit| char::from(BASE64URL[digit as usize & 0x3f])).collect()
}

/// A partition, identified by its topic id. Logs are stored under this name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicIdPartition {
    /// The id of the topic.
    pub topic_id: TopicId,
    /// The index of the partition in its topic.
    pub partition: PartitionIndex,
}

impl fmt::Display for TopicIdPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic_id, self.partition)
    }
}

/// A topic name: 1 to 249 characters from `a-z A-Z 0-9 . _ -`, but not `.` or `..`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(Arc<str>);

/// Why a text is not a valid topic name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TopicNameError {
    /// The name is empty.
    #[error("the topic name is empty")]
    Empty,
    /// The name is `.` or `..`.
    #[error("a topic cannot be named . or ..")]
    Dots,
    /// The name has more than 249 bytes.
    #[error("a topic name can have 249 characters, this one has {0}")]
    TooLong(usize),
    /// The name contains another character.
    #[error("a topic name can contain a-z, A-Z, 0-9, '.', '_' and '-', but not {0:?}")]
    Character(char),
}

impl TopicName {
    /// The maximum length.
    pub const BYTES_MAX: usize = 249;

    /// Parses a name.
    ///
    /// # Errors
    /// Why the name is invalid.
    pub fn parse(text: &str) -> Result<TopicName, TopicNameError> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match text {
            "" => Err(TopicNameError::Empty),
            "." | ".." => Err(TopicNameError::Dots),
            _ if text.len() > TopicName::BYTES_MAX => Err(TopicNameError::TooLong(text.len())),
            _ => match text.chars().find(|&c| !allowed(c)) {
                Some(character) => Err(TopicNameError::Character(character)),
                None => Ok(TopicName(text.into())),
            },
        }
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl std::borrow::Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// When a producer gets its response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Acks {
    /// There is no response (`0`).
    None,
    /// After the leader has appended the records (`1`).
    Leader,
    /// After every in-sync replica has the records, durably unless the topic is configured
    /// otherwise (`-1`).
    #[default]
    All,
}

impl Acks {
    /// Parses the number on the wire. Returns `None` for other numbers.
    #[must_use]
    pub fn from_wire(acks: i16) -> Option<Acks> {
        match acks {
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            -1 => Some(Acks::All),
            _ => None,
        }
    }

    /// The number on the wire.
    #[must_use]
    pub fn to_wire(self) -> i16 {
        match self {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        }
    }
}

/// Which records of transactions a consumer can read (KIP-98).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum IsolationLevel {
    /// All records (`0`).
    #[default]
    ReadUncommitted,
    /// Only records of committed transactions, and records without a transaction (`1`).
    ReadCommitted,
}

impl IsolationLevel {
    /// Parses the number on the wire. Returns `None` for other numbers.
    #[must_use]
    pub fn from_wire(level: i8) -> Option<IsolationLevel> {
        match level {
            0 => Some(IsolationLevel::ReadUncommitted),
            1 => Some(IsolationLevel::ReadCommitted),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_ids_read_as_kafka_writes_them() {
        let id = TopicId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
        assert_eq!(id.to_string(), "AQIDBAUGBwgJCgsMDQ4PEA");
        for id in [id, TopicId::ZERO, TopicId(u128::MAX), TopicId(1)] {
            assert_eq!(TopicId::parse(&id.to_string()), Some(id));
        }
        assert_eq!(TopicId::parse("AQIDBAUGBwgJCgsMDQ4PEB"), None);
        assert_eq!(TopicId::parse("short"), None);
    }

    #[test]
    fn topic_names_follow_kafkas_rules() {
        for good in ["a", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(TopicName::parse(good).unwrap().as_str(), good);
        }
        assert_eq!(TopicName::parse(""), Err(TopicNameError::Empty));
        assert_eq!(TopicName::parse(".."), Err(TopicNameError::Dots));
        assert_eq!(TopicName::parse("a/b"), Err(TopicNameError::Character('/')));
        assert_eq!(TopicName::parse(&"x".repeat(250)), Err(TopicNameError::TooLong(250)));
    }
}
