//! How far a log is compacted, for readers that need several reads to agree.

use varve_protocol::vocabulary::Offset;

use super::LogReader;
use crate::disk::Disk;

impl<D: Disk> LogReader<D> {
    /// [`Log::cleaned_end`](crate::Log::cleaned_end), but at most the log end.
    #[must_use]
    pub fn cleaned_end(&self) -> Offset {
        // The log end first: a leader lowers its cleaned end before it appends.
        let log_end = self.log_end();
        log_end.min(self.shared.cleaned_end())
    }

    /// The offset up to which this log is compacted. It is at least [`Self::cleaned_end`].
    #[must_use]
    pub fn compacted_end(&self) -> Offset {
        let dirty_from = self.shared.segments().iter().find_map(|segment| segment.dirty_from);
        Offset(dirty_from.unwrap_or(0)).max(self.cleaned_end())
    }

    /// Calls `read` until compaction has not advanced during the call. If `read` finds a record, it
    /// then also finds the tombstone, the marker or the aborted transaction that belongs to it.
    pub fn read_consistently<T>(&self, mut read: impl FnMut() -> T) -> T {
        loop {
            let before = (self.cleaned_end(), self.compacted_end());
            let result = read();
            if before == (self.cleaned_end(), self.compacted_end()) {
                return result;
            }
        }
    }
}
