//! The known corruption in the log of a partition.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::Offset;
use varve_storage::Corruption;

/// The maximum number of offsets that are remembered as reported.
const REPORTED_MAX: usize = 64;

/// Corruption that was found in an open log and is not repaired yet.
#[derive(Debug)]
pub(crate) struct CorruptionRecord {
    /// The corruption with the lowest offset.
    pub(crate) corruption: Corruption,
    /// The replica does not ask to leave the ISR before this time, in milliseconds of the monotonic
    /// clock. `None` before its first request.
    pub(crate) asks_from_ms: Option<i64>,
    /// The offsets that were already reported.
    reported: BTreeSet<Offset>,
}

impl CorruptionRecord {
    pub(crate) fn new(corruption: &Corruption) -> Self {
        Self { corruption: corruption.clone(), asks_from_ms: None, reported: BTreeSet::new() }
    }

    pub(crate) fn is_reported(&self, offset: Offset) -> bool {
        self.reported.contains(&offset)
    }

    /// Adds more corruption. Returns whether its offset was not reported before.
    pub(crate) fn add(&mut self, corruption: &Corruption) -> bool {
        if corruption.offset < self.corruption.offset {
            self.corruption = corruption.clone();
        }
        if self.reported.len() >= REPORTED_MAX {
            self.reported.pop_first();
        }
        self.reported.insert(corruption.offset)
    }
}
