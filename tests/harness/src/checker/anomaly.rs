//! What can be wrong with a history.

use serde::{Deserialize, Serialize};

use crate::checker::event::PartitionName;

/// The kinds of anomalies. Each has its own file in `anomalies`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An acknowledged record was never read, although a later one was (Jepsen: lost-write).
    Lost,
    /// An acknowledged record was never read, although everything was read to the end (Jepsen:
    /// unseen).
    Unseen,
    /// A record that a client has read is missing at the end.
    Vanished,
    /// A record exists at two offsets (Jepsen: duplicate).
    Duplicate,
    /// A record was read that no client sent, or sent to another partition, or sent only later.
    Phantom,
    /// A record was read although its producer had reported a failed write or an aborted
    /// transaction (Jepsen: G1a).
    Aborted,
    /// A client detected corrupt data.
    Corrupt,
    /// Two records were seen at one offset (Jepsen: inconsistent-offsets).
    Inconsistent,
    /// Within one poll, records were skipped (Jepsen: int-poll-skip).
    InternalSkip,
    /// Within one poll, an offset did not increase (Jepsen: int-nonmonotonic-poll).
    InternalBackwards,
    /// Between two polls, records were skipped (Jepsen: poll-skip).
    Skip,
    /// Between two polls, an offset did not increase (Jepsen: nonmonotonic-poll).
    Backwards,
    /// The records of one producer are not in the order in which they were sent (Jepsen:
    /// nonmonotonic-send).
    Reordered,
    /// A record comes before another one that was known when it was sent.
    Earlier,
    /// A committed offset went back.
    CommitBack,
    /// A committed offset that no member committed.
    CommitInvented,
    /// A group has committed an offset above a record that no member received.
    Undelivered,
    /// The end of a partition went back, or is not above an acknowledged record.
    EndBack,
    /// A record was read before the commit of its transaction was requested (Jepsen:
    /// precommitted-read).
    Uncommitted,
    /// Only a part of a transaction can be read.
    Torn,
    /// Two committed transactions of a group processed the same record.
    ConsumedTwice,
    /// A group has committed the offset after a record, and no transaction processed it.
    NeverConsumed,
    /// Transactions read from one another in a cycle (Jepsen: G1c).
    ReadCycle,
    /// Transactions wrote before one another in a cycle (Jepsen: G0). Allowed.
    WriteCycle,
    /// Transactions wrote before one another and read from one another in a cycle (Jepsen: G1c).
    /// The guarantees allow it, so it does not fail the check.
    WriteReadCycle,
    /// A record outside of transactions was never acknowledged. Only with [`Progress::Complete`].
    Unacknowledged,
    /// A partition without transactions skips an offset. Only with [`Progress::Complete`].
    OffsetGap,
    /// A group never received or processed a record. Only with [`Progress::Complete`].
    Unread,
}

/// How far the clients of a history must get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Clients may give up records, and groups may stop anywhere.
    Partial,
    /// Producers retry until every record is acknowledged, groups read their topics to the end, and
    /// nothing is compacted.
    Complete,
}

impl Kind {
    /// Whether the anomaly is normal in Kafka. Transactions do not isolate writers from one
    /// another: their records alternate in every partition, in the order in which they arrive.
    /// Jepsen allows the same cycles.
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::WriteCycle | Self::WriteReadCycle)
    }
}

/// The same name as in JSON.
impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Anomaly {
    /// The kind of the anomaly.
    pub kind: Kind,
    /// The partition, if it is known.
    pub at: Option<PartitionName>,
    pub message: String,
}

impl Anomaly {
    /// An anomaly of a partition.
    pub fn new(kind: Kind, at: &PartitionName, message: impl Into<String>) -> Self {
        Self { kind, at: Some(at.clone()), message: message.into() }
    }
}

impl std::fmt::Display for Anomaly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: ", self.kind)?;
        if let Some(at) = &self.at {
            write!(f, "{at}: ")?;
        }
        f.write_str(&self.message)
    }
}
