//! Truncates the end of a log, or resets the whole log.
//!
//! Readers may hold any byte below an end that was ever published, so such bytes are never written
//! again. A truncation therefore closes the segment at a lower end and starts a new file. The
//! header of that file has a new generation, and the truncation takes effect when this header is
//! durable: recovery then ignores all files and journal entries of a lower generation at or past
//! the new file's base offset. So the order is: first make the remaining records durable, then the
//! new segment, and only then change the state in memory.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

use super::{Discarded, Log, RolledSegment};
use crate::disk::{DirectoryFailed, Disk, DiskFile, is_full, replace_file, with_reserve};
use crate::format::layout::{PARTITIONS_DIR, index_path, parse_offset_name, snapshot_name};
use crate::format::scan::is_damage;
use crate::format::segment_header::{HEADER_PAGE_BYTES, Seal};
use crate::producers::ProducerStates;
use crate::segment::{Segment, SegmentStart, create_segment_file, producers_at};

/// Why a truncation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TruncateError {
    /// The offset is outside the log.
    #[error("offset {offset} is outside the log, {log_start} to {log_end}")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// Where the log begins.
        log_start: Offset,
        /// Where it ends.
        log_end: Offset,
    },
    /// The disk has no space for the new segment. Nothing has changed.
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

/// The position at which the log is truncated.
struct Truncation {
    /// The segment that contains the new end.
    number: usize,
    /// The end of the part that remains.
    seal: Seal,
    /// If it is after the seal and the log start, the records in between are missing.
    end_offset: i64,
}

impl<D: Disk> Log<D> {
    /// Removes all records at and after `offset`. A batch that contains `offset` is removed
    /// completely. Durable on return. An offset past the end changes nothing. Returns the new log
    /// end, which is the end of the last remaining batch. It is lower than `offset` if that is
    /// within a batch or a gap.
    ///
    /// Leader epochs that start at the new end are removed too, including epochs without records at
    /// the current log end. Otherwise a leader that lost its leadership before it wrote anything
    /// would reject records of earlier epochs from its successor.
    ///
    /// A commit that is in flight no longer reports a durable end for this log. The remaining
    /// records count as durable.
    ///
    /// Unreadable ranges do not prevent a truncation. Their parts below the offset remain.
    ///
    /// Syncs files and directories, which takes about 1 to 2 ms.
    ///
    /// # Errors
    /// [`TruncateError::OutOfRange`] below the log start; use [`Self::reset_to`] for that.
    /// [`TruncateError::DiskFull`], [`TruncateError::DirectoryFailed`].
    pub fn truncate_to(
        &mut self,
        offset: Offset,
        now: TimestampMs,
    ) -> Result<Offset, TruncateError> {
        self.context.disk().latch().check()?;
        let (log_start, log_end) = (self.log_start(), self.log_end());
        let is_past = offset >= log_end;
        let latest = self.shared.epochs.read().latest();
        if is_past && latest.is_none_or(|latest| latest.start_offset < log_end) {
            return Ok(log_end);
        }
        let offset = if is_past { log_end } else { offset };
        if offset < log_start || offset > log_end {
            return Err(TruncateError::OutOfRange { offset, log_start, log_end });
        }
        let cut = self.find_truncation(offset).map_err(|error| self.failed("read", &error))?;
        self.cut(&cut, now)
    }

    /// If the start has cut a damaged end, continues the log after the offsets that were durable.
    /// They become an unreadable range in `epoch`, so that no offset is used twice and consumers
    /// learn about the loss. For a log without other replicas, before its first append. Returns
    /// whether the log has changed.
    ///
    /// # Errors
    /// [`TruncateError::DiskFull`], [`TruncateError::DirectoryFailed`].
    pub fn skip_lost_offsets(
        &mut self,
        epoch: LeaderEpoch,
        now: TimestampMs,
    ) -> Result<bool, TruncateError> {
        let Some(end_offset) = self.lost_end.take().filter(|end| *end > self.log_end().0) else {
            return Ok(false);
        };
        self.assign_epoch(epoch);
        let (number, seal) = (self.segments().len() - 1, self.seal_of_active());
        self.cut(&Truncation { number, seal, end_offset }, now)?;
        // Without the epochs of the range, the next start would cut it and all later records.
        let saved = self.prepare_state_write(self.log_start()).run(self.context.disk());
        saved.map_err(|error| self.failed("partition.state", &error))?;
        Ok(true)
    }

    fn cut(&mut self, cut: &Truncation, now: TimestampMs) -> Result<Offset, TruncateError> {
        let log_start = self.log_start();
        let kept = log_start.0..cut.seal.next_offset.max(log_start.0);
        let log = (&*self.dir, &*self.segments());
        let mut producers = producers_at(self.context.disk(), log, kept.clone(), now.0)
            .map_err(|error| self.failed("read", &error))?;
        if kept.end < cut.end_offset {
            producers.note_gap(kept.end..cut.end_offset, producers.first_open(), log_start.0);
        }
        let generation = self.context.take_generation();
        let snapshot = producers.snapshot(&self.shared.tp, cut.end_offset, generation);
        // No readable record remains.
        let is_emptied = cut.end_offset <= log_start.0;
        let synced = self.sync_below(cut.end_offset);
        synced.map_err(|error| self.refused("truncation", &error))?;
        let guard = self.guard.clone();
        let mut guarded = guard.lock();
        let path = format!("{}/{}", self.dir, snapshot_name(cut.end_offset));
        if let Some(snapshot) = &snapshot {
            let written = replace_file(self.context.disk(), &path, &[snapshot]);
            written.map_err(|error| self.refused("truncation", &error))?;
        }
        let file = self.replace_from(generation, cut.end_offset, is_emptied, now.0)?;
        *guarded = Some(generation);
        drop(guarded);
        self.apply_truncation(cut, generation, is_emptied, (snapshot, now));
        self.producers = producers;
        self.begin_segment(file, cut.end_offset);
        self.active.segment.note_synced(u64::from(HEADER_PAGE_BYTES));
        self.active.segment.note_name_synced();
        self.drop_synced();
        if self.producers.unknown().is_some() {
            self.active.segment.set_transactions(self.producers.segment_transactions());
        }
        self.restart_repairs();
        Ok(Offset(cut.end_offset))
    }

    /// Removes all records and starts an empty log at `offset`. A follower needs this if its log
    /// ends before the leader's log starts. Durable on return.
    ///
    /// # Errors
    /// [`TruncateError::DiskFull`], [`TruncateError::DirectoryFailed`].
    pub fn reset_to(&mut self, offset: Offset, now: TimestampMs) -> Result<(), TruncateError> {
        self.context.disk().latch().check()?;
        let generation = self.context.take_generation();
        let guard = self.guard.clone();
        let mut guarded = guard.lock();
        let file = self.replace_from(generation, offset.0, true, now.0)?;
        // These snapshots need no sync: a later generation has already made them obsolete.
        self.remove_snapshots(|_| true).map_err(|error| self.failed("reset", &error))?;
        *guarded = Some(generation);
        drop(guarded);
        let old = self.segments().to_vec();
        self.generation = generation;
        self.is_reset = true;
        self.shared.log_start.store(offset.0, Ordering::Release);
        self.shared.durable_end.store(offset.0, Ordering::Release);
        self.shared.log_end.store(offset.0, Ordering::Release);
        self.damaged.clear();
        self.high_watermark = None;
        self.shared.epochs.write().clear();
        self.state_writer.truncate_epochs(LeaderEpoch(-1));
        self.producers = ProducerStates::default();
        self.drop_pending_from(0);
        self.set_segments(Vec::new());
        self.forget(&old);
        self.discard(old, offset.0);
        self.begin_segment(file, offset.0);
        self.active.segment.note_synced(u64::from(HEADER_PAGE_BYTES));
        self.active.segment.note_name_synced();
        self.drop_synced();
        self.is_changed = true;
        Ok(())
    }

    fn refused(&self, what: &str, error: &io::Error) -> TruncateError {
        if is_full(error) {
            return TruncateError::DiskFull;
        }
        self.failed(what, error).into()
    }

    fn find_truncation(&self, offset: Offset) -> io::Result<Truncation> {
        let segments = self.segments();
        let number = segments.partition_point(|segment| segment.base_offset <= offset.0);
        let number = number.saturating_sub(1);
        let segment = &segments[number];
        let (seal, is_exact) = match segment.seal_below(offset.0) {
            Err(error) if is_damage(&error) => (Seal::empty(segment.base_offset), false),
            found => found?,
        };
        let end_offset = if is_exact { seal.next_offset.max(self.log_start().0) } else { offset.0 };
        Ok(Truncation { number, seal, end_offset })
    }

    /// Makes the batches below an offset durable in their segments.
    fn sync_below(&self, end_offset: i64) -> io::Result<()> {
        let disk = self.context.disk();
        for segment in self.unsynced.iter().filter(|segment| segment.base_offset < end_offset) {
            let written = segment.end_position();
            segment.file()?.sync()?;
            segment.note_synced(written);
            if !segment.is_name_synced() {
                disk.sync_dir(&self.dir)?;
                disk.sync_dir(PARTITIONS_DIR)?;
                segment.note_name_synced();
            }
        }
        Ok(())
    }

    /// Creates the first segment of the new generation. Its file is durable on return.
    fn replace_from(
        &self,
        generation: u32,
        base_offset: i64,
        resets: bool,
        now_ms: i64,
    ) -> Result<D::File, TruncateError> {
        let disk = self.context.disk();
        let path = self.segment_path(base_offset);
        let scratch = format!("{path}.new");
        let header = crate::format::segment_header::SegmentHeader {
            cluster_id: self.context.options().cluster_id,
            tp: self.shared.tp,
            base_offset,
            generation,
            rewrite: 0,
            covers_end: base_offset,
            created_ms: now_ms,
            resets,
            is_partly_compacted: false,
            cleaned_end: 0,
            is_rolled: false,
        };
        let file = with_reserve(disk, || create_segment_file(disk, &scratch, &header))
            .map_err(|error| self.refused("new segment", &error))?;
        let made = file.sync().and_then(|()| {
            if let Some(old) = self.segments().iter().find(|old| old.base_offset == base_offset)
                && old.pin_file().is_err()
            {
                old.retire();
            }
            self.remove_snapshots(|offset| offset > base_offset)?;
            disk.remove(&index_path(&path))?;
            disk.rename(&scratch, &path)?;
            disk.sync_dir(&self.dir)?;
            disk.sync_dir(PARTITIONS_DIR)
        });
        made.map_err(|error| self.refused("truncation", &error))?;
        Ok(file)
    }

    pub(super) fn remove_snapshots(&self, is_stale: impl Fn(i64) -> bool) -> io::Result<()> {
        let disk = self.context.disk();
        for entry in disk.list(&self.dir)? {
            if parse_offset_name(&entry.name, "snapshot").is_some_and(&is_stale) {
                disk.remove(&format!("{}/{}", self.dir, entry.name))?;
            }
        }
        Ok(())
    }

    fn apply_truncation(
        &mut self,
        cut: &Truncation,
        generation: u32,
        is_reset: bool,
        (snapshot, now): (Option<Vec<u8>>, TimestampMs),
    ) {
        let end_offset = cut.end_offset;
        let segments = self.segments();
        let holder = &segments[cut.number];
        let keeps_holder = holder.base_offset < cut.seal.next_offset && !is_reset;
        let keep = match (is_reset, keeps_holder) {
            (true, _) => 0,
            (false, true) => cut.number + 1,
            (false, false) => cut.number,
        };
        let gone = segments[keep..].to_vec();
        self.shared.log_end.store(end_offset, Ordering::Release);
        self.shared.durable_end.store(end_offset, Ordering::Release);
        self.set_segments(segments[..keep].to_vec());
        self.forget(&gone);
        self.discard(gone, end_offset);
        if keeps_holder {
            let seal = cut.seal;
            holder.cut(&seal);
            self.rolled.retain(|rolled| !Arc::ptr_eq(&rolled.segment, holder));
            let segment = Arc::clone(holder);
            self.rolled.push(RolledSegment { segment, seal, snapshot, is_truncated: true });
        }
        if cut.seal.next_offset < end_offset && !is_reset {
            let (lost, now_ms) = (cut.seal.next_offset..end_offset, Some(now.0));
            let start = SegmentStart::missing(self.shared.tp, lost, holder.generation, now_ms);
            let mut segments = self.segments().to_vec();
            segments.push(Segment::missing(self.context.open_files(), &self.dir, start));
            self.set_segments(segments);
        }
        let mut epochs = self.shared.epochs.write();
        epochs.truncate_from_end(Offset(end_offset));
        let latest = epochs.latest().map_or(LeaderEpoch(-1), |latest| latest.epoch);
        drop(epochs);
        self.state_writer.truncate_epochs(latest);
        self.generation = generation;
        self.is_reset = is_reset;
        self.drop_pending_from(end_offset);
        self.is_changed = true;
    }

    /// Renames the files of obsolete segments, except for the file that the new segment has
    /// replaced.
    fn discard(&mut self, segments: Vec<Arc<Segment<D>>>, replaced_base: i64) {
        for segment in segments {
            segment.retire();
            if segment.base_offset == replaced_base {
                continue;
            }
            let path = format!("{}.{}.void", segment.path, segment.generation);
            // If the rename fails, recovery still detects the obsolete segment by its generation.
            let disk = self.context.disk();
            let _ = disk.remove(&segment.index_path());
            if disk.rename(&segment.path, &path).is_ok() {
                self.discarded.push(Discarded { path, segment });
            }
        }
    }

    pub(crate) fn take_discarded(&mut self) -> Vec<Discarded<D>> {
        std::mem::take(&mut self.discarded)
    }
}
