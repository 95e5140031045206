//! The known corruption in the log of a partition.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::{BrokerId, Offset};
use varve_storage::Corruption;

/// The maximum number of corrupt ranges that are remembered. A later read finds the others again.
const OFFSETS_MAX: usize = 1_024;

/// Corruption that a read or recovery has found, and that is not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct CorruptionRecord {
    /// Before this time of the monotonic clock, a follower does not ask to leave the ISR again, and
    /// a leader does not try another replica. `None` before the first attempt.
    pub(crate) retry_ms: Option<i64>,
    /// What the replica fetches. `None` until the repair has started in this leader epoch.
    pub(crate) step: Option<RepairStep>,
    /// The follower from which a leader fetches. `None` on a follower, which uses its leader.
    pub(crate) source: Option<BrokerId>,
    /// The first offset of each corrupt range that a read has found.
    offsets: BTreeSet<Offset>,
}

/// What a replica fetches to repair its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RepairStep {
    /// Copies of corrupt batches. `found` is what a read reports; `rest` is the part of it that is
    /// not overwritten yet.
    Replace { found: Corruption, rest: Corruption },
    /// The leader's log end, before a truncation.
    FindLeaderEnd(Truncation),
    /// The leader's records from `next` to `end`, only to see that the leader can read them.
    CheckLeader { truncation: Truncation, next: Offset, end: Offset },
}

/// A truncation that removes corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Truncation {
    /// `None` for the corruption that recovery has found.
    pub(crate) corruption: Option<Corruption>,
    /// The truncation keeps all records before this offset.
    pub(crate) from: Offset,
}

impl CorruptionRecord {
    pub(crate) fn is_reported(&self, offset: Offset) -> bool {
        self.offsets.contains(&offset)
    }

    /// Adds a corrupt range. Returns whether it was not reported before.
    pub(crate) fn add(&mut self, offset: Offset) -> bool {
        if self.offsets.len() >= OFFSETS_MAX {
            self.offsets.pop_last();
        }
        self.offsets.insert(offset)
    }

    /// The first corrupt range from an offset on, or else the first of all.
    pub(crate) fn next_from(&self, offset: Offset) -> Option<Offset> {
        self.offsets.range(offset..).next().or(self.offsets.first()).copied()
    }

    /// Forgets a range that is repaired or deleted.
    pub(crate) fn remove(&mut self, offset: Offset) {
        self.offsets.remove(&offset);
    }
}
