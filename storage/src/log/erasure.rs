//! Removes purged records from the segments of a log.
//!
//! Retention removes the segments below the log start. The first remaining one is written again, as
//! by a repair, without what precedes the start.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::{InstalledSegment, Log, RepairJob};
use crate::disk::Disk;
use crate::format::layout::{DISCARDED_SUFFIX, parse_segment_copy, segment_name};
use crate::segment::Segment;

/// What a log knows about the erasure of its oldest records. A restart forgets it.
#[derive(Debug, Default)]
pub(super) struct Erased {
    /// No rewrite copies a record below this offset.
    pub(super) end: Offset,
    /// The generation and the `end` of the last rewrite. A later generation may have copied the
    /// records again.
    rewritten: Option<(u32, Offset)>,
}

/// What the erasure of a log needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErasureStep {
    /// The log start, retention, a repair, a running job, or disk space.
    Wait,
    Checkpoint,
    /// [`Log::erasure_job`].
    Rewrite,
    Done,
}

impl<D: Disk> Log<D> {
    /// See [`LogShard::erase_log`](crate::LogShard::erase_log).
    pub(crate) fn erase_before(&mut self, end: Offset, now: TimestampMs) -> ErasureStep {
        self.erased.end = self.erased.end.max(end);
        let first = Arc::clone(&self.segments()[0]);
        let step = self.choose_erasure_step(&first);
        if step == ErasureStep::Done {
            return if self.has_stale_files(&first) { ErasureStep::Wait } else { step };
        }
        self.cleanup.request_retention();
        if step == ErasureStep::Checkpoint && !first.is_sealed() {
            // On a full disk, the next call tries again.
            let _ = self.roll_to_delete(now.0);
        }
        step
    }

    fn choose_erasure_step(&self, first: &Segment<D>) -> ErasureStep {
        let end = self.erased.end;
        let log_start = self.log_start();
        let is_deleted = first.next_offset() <= log_start.0;
        if log_start < end {
            ErasureStep::Wait
        } else if first.base_offset >= end.0
            || (first.is_missing && !is_deleted)
            || self.erased.rewritten == Some((self.generation(), end))
        {
            ErasureStep::Done
        } else if self.checkpointed_base().is_none_or(|base| base <= first.base_offset) {
            ErasureStep::Checkpoint
        } else if is_deleted
            || self.damage.contains(first)
            || !self.files.disk().space_guard().has_room_for(first.size_bytes())
        {
            ErasureStep::Wait
        } else {
            ErasureStep::Rewrite
        }
    }

    /// Whether a job still has to remove or to finish a file that may have erased records.
    fn has_stale_files(&self, first: &Segment<D>) -> bool {
        let own_name = segment_name(first.base_offset);
        let Ok(entries) = self.files.disk().list(self.files.dir().path()) else { return true };
        entries.iter().any(|entry| {
            parse_segment_copy(&entry.name).is_some_and(|base| base < self.erased.end)
                && entry.name != own_name
                && !entry.name.ends_with(DISCARDED_SUFFIX)
        })
    }

    /// Writes the first segment again, if that is still due.
    pub(crate) fn erasure_job(&self) -> Option<RepairJob<D>> {
        let first = Arc::clone(&self.segments()[0]);
        let config = self.config()?;
        (self.choose_erasure_step(&first) == ErasureStep::Rewrite).then(|| {
            RepairJob::new(&self.files, self.reader(), first, config)
                .without_records_before(self.erased.end)
                .named("erased")
        })
    }

    /// Takes a job that has run. If its file is complete, replaces the first segment durably.
    pub(crate) fn finish_erasure_job(
        &mut self,
        job: RepairJob<D>,
        now: TimestampMs,
    ) -> io::Result<Option<InstalledSegment<D>>> {
        let old = Arc::clone(job.segment());
        let end = job.erased_end();
        let is_current = Arc::ptr_eq(&old, &self.segments()[0])
            && job.generation() == self.generation()
            && !self.damage.contains(&old);
        let Some(rewrite) = job.into_rewrite().filter(|_| is_current) else { return Ok(None) };
        if !rewrite.is_complete() {
            // The job has stopped at an unreadable batch. The repair comes first.
            self.confirm_corruption(Offset(rewrite.next_offset()));
            return Ok(None);
        }
        // The new file lacks the batches below the log start, which may have ended transactions.
        self.files.save_producers(&self.shared, self.log_start().0, now)?;
        let installed = self.install_rewritten(0, rewrite.rewritten(&old))?;
        self.files.sync_dir()?;
        self.erased.rewritten = Some((self.generation(), end));
        Ok(Some(installed))
    }
}
