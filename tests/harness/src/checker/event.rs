//! The events of a history. Each line says that a process did or saw something at a time.
//!
//! A *process* is one client with its own producer or consumer. Its lines are in order. A producer
//! that is given up is retired, and its successor gets a new number. Times are nanoseconds of the
//! machine's monotonic clock, which all processes share, so they can be compared.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A partition of a topic, written as `topic-partition`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct At {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
}

impl At {
    /// This partition of this topic.
    pub fn new(topic: impl Into<String>, partition: i32) -> Self {
        Self { topic: topic.into(), partition }
    }
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl From<At> for String {
    fn from(at: At) -> Self {
        at.to_string()
    }
}

impl TryFrom<String> for At {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parts = text.rsplit_once('-').and_then(|(topic, partition)| {
            Some(Self { topic: topic.to_owned(), partition: partition.parse().ok()? })
        });
        parts.ok_or_else(|| format!("`{text}` is not TOPIC-PARTITION"))
    }
}

/// A record that a poll returned: its offset and its value. The value is `None` if no client of the
/// history could have written it.
pub type Seen = (i64, Option<u64>);

/// The records that a poll returned for a partition, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The partition.
    pub at: At,
    /// Its records.
    pub records: Vec<Seen>,
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionOutcome {
    /// It was committed (Jepsen: ok).
    Committed,
    /// It was certainly not committed, and never will be (Jepsen: fail).
    Aborted,
    /// It may have been committed, or may still be committed (Jepsen: info).
    #[default]
    Unknown,
}

/// Something that a process did or saw. Each value is sent only once in a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The process starts.
    Open {
        /// The name of its client.
        client: String,
    },
    /// The process sends a value.
    Send {
        /// The partition.
        at: At,
        value: u64,
        /// The earliest time of the send, if the client reports it only afterwards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since_ns: Option<u64>,
    },
    /// The value was acknowledged.
    Acked {
        /// The value.
        value: u64,
        /// The offset, if the response has one.
        offset: Option<i64>,
    },
    /// The value was certainly not written, and never will be.
    Failed {
        /// The value.
        value: u64,
        /// The client's error message.
        error: String,
    },
    /// The value may have been written, or may still be written.
    Unknown {
        /// The value.
        value: u64,
        /// The client's error message.
        error: String,
    },
    /// A poll returned records. They count as seen, even if the process could not use them.
    Poll {
        /// When the poll started. The time of the line is when it returned.
        since_ns: u64,
        /// What was found.
        found: Vec<Found>,
    },
    /// The client detected corrupt data.
    Corrupt {
        /// The partition, if the client knows it.
        at: Option<At>,
        /// The client's error message.
        error: String,
    },
    /// From now on, the process reads exactly these partitions, from their starts.
    AssignFromStart {
        /// The partitions.
        partitions: Vec<At>,
    },
    /// From now on, the process reads as a member of this group.
    Subscribe {
        /// The group.
        group: String,
    },
    /// The group assigned these additional partitions. Reading continues at the committed offsets.
    Assigned {
        /// The partitions.
        partitions: Vec<At>,
    },
    /// The group revoked these partitions.
    Revoked {
        /// The partitions.
        partitions: Vec<At>,
    },
    /// The process requests to commit an offset.
    CommitSent {
        /// The group.
        group: String,
        /// The partition.
        at: At,
        /// The offset after the last processed record.
        offset: i64,
    },
    /// The commit was acknowledged.
    CommitAcked {
        /// The group.
        group: String,
        /// The partition.
        at: At,
        /// The offset.
        offset: i64,
    },
    /// The process fetched the committed offset.
    CommitFetched {
        /// The group.
        group: String,
        /// The partition.
        at: At,
        /// The committed offset; −1 if there is none.
        offset: i64,
        /// When it sent the request.
        since_ns: u64,
    },
    /// The process fetched the end offset of a partition.
    EndFetched {
        /// The partition.
        at: At,
        /// The offset after the last record that may be read.
        end: i64,
        /// When it sent the request.
        since_ns: u64,
    },
    /// The process begins a transaction. Everything that it sends and polls until the end belongs
    /// to the transaction. All consumers of the values that it sends must read committed records
    /// only.
    BeginTransaction {
        /// The group whose records the transaction polls. It also commits their offsets.
        group: Option<String>,
    },
    /// The transaction has ended. This is the result of all values that it sent.
    EndTransaction {
        /// When the process requested the commit, or aborted.
        since_ns: u64,
        /// The outcome.
        outcome: TransactionOutcome,
    },
    /// The process does nothing from now on. Requests without a response never get one.
    Retired,
    /// A fault started or was repaired.
    Fault {
        /// The kind of fault.
        kind: String,
        /// The affected brokers and other details.
        detail: String,
        /// Whether the fault starts. Otherwise it ends.
        begins: bool,
    },
    /// All faults are repaired, and this process has read every partition from start to end.
    Drained {
        /// The end offsets that the leaders reported.
        ends: Vec<(At, i64)>,
    },
}

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The number of the line, from 0.
    pub n: u64,
    /// The time.
    pub ns: u64,
    /// The process.
    pub process: u32,
    /// What happened.
    pub event: Event,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_names_round_trip() {
        let at = At::new("a-b-1", 7);
        assert_eq!(at.to_string(), "a-b-1-7");
        assert_eq!(At::try_from(at.to_string()), Ok(at));
        for wrong in ["", "a", "a-", "a-x", "7"] {
            assert!(At::try_from(wrong.to_owned()).is_err(), "{wrong}");
        }
    }
}
