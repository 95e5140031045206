//! The offset below which compaction may remove tombstones and transaction markers.

use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::Offset;

use super::{AppendError, Log, TruncateError};
use crate::disk::{Disk, is_full};

impl<D: Disk> Log<D> {
    /// The offset up to which all replicas have compacted their logs.
    ///
    /// - This log has no record that a tombstone below it deletes, and no transactional batch below
    ///   it. So compaction may remove tombstones and markers there.
    /// - From it on, this log lacks no tombstone or marker that another replica could need.
    ///
    /// It is above the log end while a follower copies the cleaned part of its leader's log.
    #[must_use]
    pub fn cleaned_end(&self) -> Offset {
        Offset(self.shared.cleaned_end.load(Ordering::Acquire))
    }

    /// The offset up to which a compacted log is compacted; 0 for other logs.
    #[must_use]
    pub fn compacted_end(&self) -> Offset {
        let is_compacted = self.config().is_some_and(|config| config.cleanup.compact);
        if is_compacted { self.reader().compacted_end() } else { Offset(0) }
    }

    /// Sets the cleaned end. Durable on return. The caller ensures what [`Self::cleaned_end`] states.
    ///
    /// # Errors
    /// [`TruncateError::DiskFull`]; nothing has changed then. [`TruncateError::DirectoryFailed`].
    pub fn set_cleaned_end(&mut self, offset: Offset) -> Result<(), TruncateError> {
        self.context.disk().latch().check()?;
        let write = self.prepare_state_write(self.log_start()).with_cleaned_end(offset.0);
        match write.run(self.context.disk()) {
            Ok(()) => self.shared.cleaned_end.store(offset.0, Ordering::Release),
            Err(error) if is_full(&error) => return Err(TruncateError::DiskFull),
            Err(error) => return Err(self.failed("partition.state", &error).into()),
        }
        Ok(())
    }

    /// New records must not be below the cleaned end. An unclean election can choose a leader whose
    /// log ends there.
    pub(super) fn limit_cleaned_end(&mut self) -> Result<(), AppendError> {
        if self.cleaned_end() <= self.log_end() {
            return Ok(());
        }
        self.set_cleaned_end(self.log_end()).map_err(|error| match error {
            TruncateError::DirectoryFailed(failed) => failed.into(),
            _ => AppendError::DiskFull,
        })
    }
}
