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
pub struct PartitionName {
    pub topic: String,
    pub partition: i32,
}

impl PartitionName {
    pub fn new(topic: impl Into<String>, partition: i32) -> Self {
        Self { topic: topic.into(), partition }
    }
}

impl fmt::Display for PartitionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl From<PartitionName> for String {
    fn from(at: PartitionName) -> Self {
        at.to_string()
    }
}

impl TryFrom<String> for PartitionName {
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
    pub at: PartitionName,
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
        at: PartitionName,
        value: u64,
        /// The earliest time of the send, if the client reports it only afterwards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since_ns: Option<u64>,
    },
    /// The value was acknowledged.
    Acked {
        value: u64,
        /// The offset, if the response has one.
        offset: Option<i64>,
    },
    /// The value was certainly not written, and never will be.
    Failed {
        value: u64,
        /// The client's error message.
        error: String,
    },
    /// The value may have been written, or may still be written.
    Unknown {
        value: u64,
        /// The client's error message.
        error: String,
    },
    /// A poll returned records. They count as seen, even if the process could not use them.
    Poll {
        /// When the poll started. The time of the line is when it returned.
        since_ns: u64,
        found: Vec<Found>,
    },
    /// The client detected corrupt data.
    Corrupt {
        /// The partition, if the client knows it.
        at: Option<PartitionName>,
        /// The client's error message.
        error: String,
    },
    /// From now on, the process reads exactly these partitions, from their starts.
    AssignFromStart { partitions: Vec<PartitionName> },
    /// From now on, the process reads as a member of this group.
    Subscribe { group: String },
    /// The group assigned these additional partitions. Reading continues at the committed offsets.
    Assigned { partitions: Vec<PartitionName> },
    /// The group revoked these partitions.
    Revoked { partitions: Vec<PartitionName> },
    /// The process requests to commit an offset.
    CommitSent {
        group: String,
        at: PartitionName,
        /// The offset after the last processed record.
        offset: i64,
    },
    /// The commit was acknowledged.
    CommitAcked { group: String, at: PartitionName, offset: i64 },
    /// The process fetched the committed offset.
    CommitFetched {
        group: String,
        at: PartitionName,
        /// The committed offset; −1 if there is none.
        offset: i64,
        /// When it sent the request.
        since_ns: u64,
    },
    /// The process fetched the end offset of a partition.
    EndFetched {
        at: PartitionName,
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
        ends: Vec<(PartitionName, i64)>,
    },
}

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The number of the line, from 0.
    pub n: u64,
    pub ns: u64,
    pub process: u32,
    pub event: Event,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_names_round_trip() {
        let at = PartitionName::new("a-b-1", 7);
        assert_eq!(at.to_string(), "a-b-1-7");
        assert_eq!(PartitionName::try_from(at.to_string()), Ok(at));
        for wrong in ["", "a", "a-", "a-x", "7"] {
            assert!(PartitionName::try_from(wrong.to_owned()).is_err(), "{wrong}");
        }
    }
}
