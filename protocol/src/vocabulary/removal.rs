//! The terms in which a replica orders its log to remove records.

use std::fmt;

use super::Offset;

/// The records that leave a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LogPart {
    /// The batch that contains this offset, and all later ones. The log then ends after its last
    /// remaining batch. Leader epochs that start there are removed too, even those without records.
    From(Offset),
    /// The records below this offset, which becomes the log start.
    Before(Offset),
    /// The whole segments below an offset that the next retention check finds expired.
    Expired {
        /// A segment that contains this offset stays.
        before: Offset,
    },
    /// All records.
    All {
        /// Where the empty log continues.
        start: Offset,
        /// Whether the producers of earlier batches count as expired instead of unknown.
        expires_producers: bool,
    },
}

/// What a log does with the segments that exceed its retention settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Retention {
    /// It deletes only the segments below its start.
    Keep,
    /// It publishes their end, and keeps them until they are removed as [`LogPart::Expired`].
    Report,
    /// It deletes them. A missing segment never expires by time, so that it can be repaired.
    Delete,
    /// Like [`Self::Delete`], but a missing segment expires by the time of its last append.
    DeleteWithMissing,
}

/// What happens to the records that leave a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disposal {
    /// They stay on the disk, where an operator can inspect them.
    SetAside(SetAsideReason),
    /// Maintenance frees their space.
    Destroy(Proof),
}

/// Why records may be destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Proof {
    /// The part has no records. The log asserts this.
    Empty,
    /// A leader that has all committed records lacks them.
    NeverCommitted,
    /// Retention, DeleteRecords or the deletion of the topic has removed them from the partition.
    DeletedByPolicy,
    /// The replica is removed, and the remaining in-sync replicas have all committed records.
    OnInSyncReplicas,
    /// This broker has just found their objects in a bucket that its cluster owns.
    VerifiedInBucket,
}

/// Why data was set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SetAsideReason {
    /// The leader of an unclean election does not have the records.
    UncleanElection,
    /// The leader does not have the records, and its log or this one was in doubt.
    Doubt,
    /// The metadata does not know the log.
    UnknownLog,
    /// The data is corrupt, or follows corrupt data.
    Corrupt,
    /// The cluster has replaced metadata that this broker had committed.
    Diverged,
    /// The bucket should have the records, but the broker has not found them there yet.
    Uploaded,
    /// The data follows an incomplete write. A power failure can leave it on a healthy disk.
    Torn,
}

impl SetAsideReason {
    const ALL: [Self; 7] = [
        Self::UncleanElection,
        Self::Doubt,
        Self::UnknownLog,
        Self::Corrupt,
        Self::Diverged,
        Self::Uploaded,
        Self::Torn,
    ];

    /// The reason that is displayed with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::UncleanElection => "unclean-election",
            Self::Doubt => "doubt",
            Self::UnknownLog => "unknown-log",
            Self::Corrupt => "corrupt",
            Self::Diverged => "diverged",
            Self::Uploaded => "uploaded",
            Self::Torn => "torn",
        }
    }
}

impl fmt::Display for SetAsideReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
