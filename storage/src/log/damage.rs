//! The unreadable ranges of a log, from their discovery until they are repaired or deleted.
//!
//! A checksum error, a read error and a missing or shortened file all make one segment damaged. A
//! [`RepairJob`] writes a new file for it, which replaces the old one as after a compaction. The log
//! accepts appends all the time, and serves everything that is readable.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::repair::{Copies, DamagedSegment, RepairJob};
use super::{InstalledSegment, Log};
use crate::disk::{Disk, is_full, replace_file};
use crate::format::layout::snapshot_name;
use crate::producers::ProducerStates;
use crate::reader::ReadError;
use crate::segment::{Corruption, Segment, producers_at};

/// A read of this size covers an interval of the index.
const CONFIRM_BYTES: usize = 8 << 10;

impl<D: Disk> Log<D> {
    /// Whether the log has found records that it cannot read, and that are not repaired or deleted
    /// yet.
    #[must_use]
    pub fn has_unreadable_range(&self) -> bool {
        !self.damaged.is_empty() || self.producers.unknown().is_some()
    }

    /// The first offset from `from` on that may be unreadable. The log does not know where a range
    /// ends, so the rest of its segment counts too.
    #[must_use]
    pub fn first_unreadable(&self, from: Offset) -> Option<Offset> {
        let later = self.damaged.values().find(|it| it.segment.next_offset() > from.0);
        later.map(|it| Offset(it.first).max(from).max(self.log_start()))
    }

    /// The offset from which an unreadable range may hide the start or the end of a transaction.
    #[must_use]
    pub fn transactions_unknown_from(&self) -> Option<Offset> {
        self.producers.unknown().map(|unknown| Offset(unknown.first_offset))
    }

    /// Repeats a read that has failed at an offset, where no truncation can interfere. If it fails
    /// again, the repair begins. Returns the corruption if it was not known before.
    pub fn confirm_corruption(&mut self, offset: Offset) -> Option<Corruption> {
        let offset = offset.max(self.log_start());
        if self.first_unreadable(offset) == Some(offset) {
            return None;
        }
        let (reader, end) = (self.reader(), self.log_end());
        // A read that returns batches ends before the corruption.
        let read = reader.read(offset, CONFIRM_BYTES, end, true);
        let read = read.and_then(|read| reader.read(read.next_offset, 1, end, true)).err();
        let is_unreadable = read.is_some();
        let error = read.or_else(|| reader.aborted_transactions(offset, offset + 1).err());
        let Some(ReadError::Corrupt(corruption)) = error else { return None };
        let first = corruption.offset.0.max(corruption.segment.0);
        self.note_damaged(first, is_unreadable).then_some(*corruption)
    }

    /// The offsets at which repairs wait for [`Self::add_copies`]. Empty while one is at work.
    #[must_use]
    pub fn wanted_copies(&self) -> Vec<Offset> {
        if self.is_repair_running || self.has_copies() {
            return Vec::new();
        }
        let ready = self.damaged.values().filter(|it| self.may_replace(&it.segment));
        ready.filter_map(|it| it.wanted.map(Offset)).collect()
    }

    /// Takes the batches that another replica has returned for an offset of
    /// [`Self::wanted_copies`]. Returns whether they are usable: intact, and of the leader epochs
    /// that this log has there. Maintenance writes them.
    pub fn add_copies(&mut self, offset: Offset, records: &Bytes) -> bool {
        let reader = self.reader();
        let Some(damaged) = self.damaged.values_mut().find(|it| it.wanted == Some(offset.0)) else {
            return false;
        };
        damaged.copies = Copies::verify(&reader, offset.0..damaged.segment.next_offset(), records);
        damaged.wanted.take_if(|_| !damaged.copies.is_empty()).is_some()
    }

    pub(crate) fn has_copies(&self) -> bool {
        self.damaged.values().any(|it| !it.copies.is_empty())
    }

    /// Marks the segment that contains an offset. With `is_exact`, the repair asks for copies before
    /// it writes anything. Returns whether the segment was intact so far.
    fn note_damaged(&mut self, offset: i64, is_exact: bool) -> bool {
        let first = offset.max(self.log_start().0);
        let segments = self.segments();
        let Some(segment) = segments.iter().find(|it| it.next_offset() > first) else {
            return false;
        };
        if let Some(known) = self.damaged.get_mut(&segment.base_offset) {
            known.first = known.first.min(first);
            return false;
        }
        let (wanted, copies) = (is_exact.then_some(first), Copies::default());
        let damaged =
            DamagedSegment { segment: Arc::clone(segment), first, wanted, copies, rewrite: None };
        self.damaged.insert(segment.base_offset, damaged);
        true
    }

    /// Call this when the segments or the log start have changed. Ends the ranges that have left
    /// the log, and adds those that missing segments and the producer states show.
    pub(super) fn update_damaged(&mut self) {
        let (log_start, segments) = (self.log_start().0, self.segments());
        self.damaged.retain(|_, it| {
            if it.wanted.is_some_and(|wanted| wanted < log_start) {
                (it.wanted, it.rewrite) = (None, None);
            }
            it.first.max(log_start) < it.segment.next_offset()
                && segments.iter().any(|segment| Arc::ptr_eq(segment, &it.segment))
        });
        for missing in segments.iter().filter(|it| it.is_missing && it.next_offset() > log_start) {
            self.note_damaged(missing.base_offset, true);
        }
        if let Some(unknown) = self.producers.unknown().filter(|it| it.gap_end > log_start) {
            self.note_damaged(unknown.gap_start, false);
        }
    }

    /// Call this after a truncation, which may have removed batches that repairs have copied.
    pub(super) fn restart_repairs(&mut self) {
        for damaged in self.damaged.values_mut() {
            (damaged.wanted, damaged.copies, damaged.rewrite) = (None, Copies::default(), None);
        }
        self.update_damaged();
    }

    /// Closes a damaged active segment, and rebuilds the producer states once their gap is deleted.
    /// Returns whether a repair waits for a checkpoint.
    pub(crate) fn prepare_repairs(&mut self, now: TimestampMs) -> bool {
        if self.producers.unknown().is_some_and(|unknown| unknown.gap_end <= self.log_start().0) {
            // After an error, the next turn tries again.
            let _ = self.rebuild_producers(now);
        }
        self.update_damaged();
        if self.damaged.contains_key(&self.active.segment.base_offset) {
            // On a full disk, the next turn tries again.
            let _ = self.roll(now.0);
        }
        self.damaged.values().any(|it| it.segment.is_sealed() && !self.may_replace(&it.segment))
    }

    /// The checkpoint and the journal refer to positions in their active segment and in later ones.
    fn may_replace(&self, segment: &Segment<D>) -> bool {
        self.checkpointed.is_some_and(|(generation, active_base)| {
            generation == self.generation && segment.base_offset < active_base
        })
    }

    /// The next piece of a repair. One runs at a time.
    pub(crate) fn take_repair_job(&mut self) -> Option<RepairJob<D>> {
        let space = self.context.disk().space_guard();
        let is_due = |it: &&DamagedSegment<D>| {
            let has_room = it.rewrite.is_some() || space.has_room_for(it.segment.size_bytes());
            it.wanted.is_none() && has_room && self.may_replace(&it.segment)
        };
        let segment = Arc::clone(&self.damaged.values().find(is_due)?.segment);
        let bytes_max = self.config().filter(|_| !self.is_repair_running)?.segment_bytes_max();
        let damaged = self.damaged.get_mut(&segment.base_offset)?;
        let (copies, rewrite) = (std::mem::take(&mut damaged.copies), damaged.rewrite.take());
        self.is_repair_running = true;
        Some(RepairJob {
            log: self.id,
            generation: self.generation,
            context: Arc::clone(&self.context),
            reader: self.reader(),
            resets: self.is_reset && segment.generation == self.generation,
            segment,
            bytes_max: bytes_max.into(),
            copies,
            rewrite,
        })
    }

    /// Takes a job that has run. If its file is complete, replaces the damaged segment durably.
    pub(crate) fn finish_repair_job(
        &mut self,
        job: RepairJob<D>,
        now: TimestampMs,
    ) -> io::Result<Option<InstalledSegment<D>>> {
        self.is_repair_running = false;
        let is_same = |segment: &Arc<Segment<D>>| Arc::ptr_eq(segment, &job.segment);
        let number = self.segments().iter().position(is_same);
        let damaged = self.damaged.values_mut().find(|it| is_same(&it.segment));
        let rewrite = job.rewrite.filter(|_| job.generation == self.generation);
        let (Some(number), Some(damaged), Some(rewrite)) = (number, damaged, rewrite) else {
            return Ok(None);
        };
        let Some(mut rewritten) = rewrite.rewritten(&job.segment) else {
            (damaged.wanted, damaged.rewrite) = (Some(rewrite.next_offset()), Some(rewrite));
            return Ok(None);
        };
        let (base_offset, end) = (rewritten.start.base_offset, rewritten.start.next_offset);
        if end < job.segment.next_offset() {
            // The missing records need more than one file.
            let halves = job.segment.split_missing(end);
            rewritten.sources = vec![Arc::clone(&halves[0])];
            let mut segments = self.segments().to_vec();
            segments.splice(number..=number, halves);
            self.set_segments(segments);
        }
        // The other replica may have compacted more or less, so the later states may not fit.
        if self.config().is_some_and(|config| config.cleanup.compact) {
            self.remove_snapshots(|offset| offset > base_offset)?;
            self.context.disk().sync_dir(&self.dir)?;
            self.producers.note_gap(base_offset..self.log_end().0, None, self.log_start().0);
            self.active.segment.set_transactions(self.producers.segment_transactions());
            self.segments()[number..].iter().for_each(|it| it.forget_transactions(true));
        }
        if self.log_start().0 > job.segment.base_offset {
            // The new file lacks the batches below the log start, which may have ended transactions.
            self.save_producers(self.log_start().0, now)?;
        }
        let installed = self.install_rewritten(number, rewritten)?;
        self.context.disk().sync_dir(&self.dir)?;
        // After an error, the states stay unknown, and the repair is repeated.
        let _ = self.rebuild_producers(now);
        self.update_damaged();
        Ok(Some(installed))
    }

    /// The states at an offset, from the snapshots and the batches.
    fn replay_producers(&self, end: i64, now: TimestampMs) -> io::Result<ProducerStates> {
        let offsets = self.log_start().0..end;
        producers_at(self.context.disk(), (&self.dir, &self.segments()), offsets, now.0)
    }

    /// Writes the snapshot at an offset. Returns false if the states are incomplete, or if the disk
    /// is full.
    fn save_producers(&self, end: i64, now: TimestampMs) -> io::Result<bool> {
        let snapshot =
            self.replay_producers(end, now)?.snapshot(&self.shared.tp, end, self.generation);
        let Some(snapshot) = snapshot else { return Ok(false) };
        let (_guarded, path) = (self.guard.lock(), format!("{}/{}", self.dir, snapshot_name(end)));
        match replace_file(self.context.disk(), &path, &[&snapshot]) {
            Err(error) if is_full(&error) => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Builds everything again that was derived from unreadable batches.
    fn rebuild_producers(&mut self, now: TimestampMs) -> io::Result<()> {
        let segments = self.segments();
        segments.iter().for_each(|segment| segment.forget_transactions(false));
        let Some(unknown) = self.producers.unknown() else { return Ok(()) };
        // Each of these snapshots is the start for the next one.
        let closed = segments.iter().filter(|it| it.is_sealed()).map(|it| it.next_offset());
        for end in closed.filter(|end| *end > unknown.gap_start) {
            if !self.save_producers(end, now)? {
                break;
            }
        }
        self.producers = self.replay_producers(self.log_end().0, now)?;
        self.producers.on_high_watermark(Offset(self.high_watermark.unwrap_or(0)));
        self.active.segment.set_transactions(self.producers.segment_transactions());
        self.is_changed = true;
        Ok(())
    }
}
