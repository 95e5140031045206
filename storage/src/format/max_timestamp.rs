//! The latest of some timestamps, in the form that files and atomics store.

use crate::format::fields::{decode_optional, encode_optional};

/// The latest timestamp of some batches, or none if there are no batches. It has eight bytes, like
/// its form on disk. [`Self::NONE`] is less than every timestamp, so `max` combines two values, and
/// so does `fetch_max` on their stored forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MaxTimestamp(i64);

impl MaxTimestamp {
    /// There are no batches.
    pub(crate) const NONE: Self = Self(encode_optional(None));

    /// Converts a value from a file or an atomic.
    pub(crate) fn from_stored(stored: i64) -> Self {
        Self(stored)
    }

    /// The value for a file or an atomic.
    pub(crate) fn stored(self) -> i64 {
        self.0
    }

    /// The timestamp. `None` if there are no batches.
    pub(crate) fn get(self) -> Option<i64> {
        decode_optional(self.0)
    }

    /// Adds the timestamp of one more batch.
    pub(crate) fn include(&mut self, timestamp: i64) {
        self.0 = self.0.max(timestamp);
    }

    /// Whether all batches are older than `timestamp`.
    pub(crate) fn is_before(self, timestamp: i64) -> bool {
        self.0 < timestamp
    }
}
