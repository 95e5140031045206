//! The known corruption in the log of a partition.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::Offset;

/// The maximum number of corrupt ranges that are remembered. A later read finds the others again.
const OFFSETS_MAX: usize = 1_024;

/// Corruption that was found in an open log and is not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct CorruptionRecord {
    /// The replica does not ask to leave the ISR before this time, in milliseconds of the monotonic
    /// clock. `None` before its first request.
    pub(crate) asks_from_ms: Option<i64>,
    /// The corrupt offset that this follower fetches instead of its log end. `None` until it has
    /// left the ISR.
    pub(crate) fetch_offset: Option<Offset>,
    /// The first offset of each corrupt range.
    offsets: BTreeSet<Offset>,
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

    /// The corrupt range with the lowest offset.
    pub(crate) fn first(&self) -> Option<Offset> {
        self.offsets.first().copied()
    }

    /// Forgets a range that is repaired or deleted.
    pub(crate) fn remove(&mut self, offset: Offset) {
        self.offsets.remove(&offset);
    }
}
