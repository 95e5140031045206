//! Moving the start of a log, and the state file that makes it durable.

use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::Offset;

use super::{Log, TruncateError};
use crate::disk::{Disk, is_full};
use crate::format::partition_state::{PartitionState, StateWrite};

impl<D: Disk> Log<D> {
    /// Moves the log start to `offset` (DeleteRecords). Durable on return. The next retention
    /// removes segments below it. A lower offset has no effect.
    ///
    /// # Errors
    /// [`TruncateError::OutOfRange`] past the log's end. [`TruncateError::DiskFull`] if even the
    /// reserve is used up; nothing has changed then. [`TruncateError::DirectoryFailed`].
    pub fn advance_log_start(&mut self, offset: Offset) -> Result<Offset, TruncateError> {
        // After a failed write, the current start may exist only in memory.
        self.context.disk().latch().check()?;
        let log_end = self.log_end();
        if offset > log_end {
            return Err(TruncateError::OutOfRange { offset, log_start: self.log_start(), log_end });
        }
        // Retention may have moved it this far, but only in memory.
        if offset > self.log_start() || !self.state_writer.is_saved() {
            let log_start = offset.max(self.log_start());
            // Written first, so that a full disk leaves the log unchanged.
            match self.prepare_state_write(log_start).run(self.context.disk()) {
                Ok(()) => self.apply_log_start(log_start),
                Err(error) if is_full(&error) => return Err(TruncateError::DiskFull),
                Err(error) => return Err(self.failed("partition.state", &error).into()),
            }
        }
        Ok(self.log_start())
    }

    /// Moves the start in memory, and returns the write that makes it durable.
    pub(crate) fn move_log_start(&mut self, offset: i64) -> StateWrite {
        self.apply_log_start(Offset(offset));
        self.prepare_state_write(self.log_start())
    }

    fn apply_log_start(&mut self, offset: Offset) {
        assert!(offset <= self.log_end());
        self.shared.log_start.fetch_max(offset.0, Ordering::AcqRel);
        self.shared.epochs.write().truncate_from_start(offset);
        self.is_changed = true;
        self.retention_not_before = None;
        self.update_damaged();
    }

    /// The content of the state file for a log that starts at `log_start`.
    pub(crate) fn prepare_state_write(&mut self, log_start: Offset) -> StateWrite {
        let mut epochs = self.shared.epochs.read().clone();
        epochs.truncate_from_start(log_start);
        let epochs = epochs.starts().to_vec();
        let segments = self.segments();
        let rewrites = segments.windows(2).filter_map(|pair| {
            let offsets = pair[0].base_offset..pair[1].base_offset;
            (pair[0].rewrite > 0 && offsets.end > log_start.0).then_some((offsets, pair[0].rewrite))
        });
        let state = PartitionState {
            generation: self.generation,
            log_start: log_start.0,
            epochs,
            cleaned_end: self.cleaned_end().0,
            rewrites: rewrites.collect(),
        };
        // The first sync of a segment's name also syncs the name of the directory.
        let is_dir_new = !segments.iter().any(|segment| segment.is_name_synced());
        drop(segments);
        self.state_writer.prepare(&self.dir, state, is_dir_new)
    }
}
