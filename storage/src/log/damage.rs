//! The unreadable ranges of a log, from their discovery until they are repaired or deleted.
//!
//! A checksum error, a read error and a missing or shortened file all make one segment damaged. A
//! [`RepairJob`] writes a new file for it, which replaces the old one as after a compaction. The log
//! accepts appends all the time, and serves everything that is readable.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::vocabulary::Offset;

use super::files::LogFiles;
use super::repair::{Copies, RepairJob, Rewrite};
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::producers::ProducerStates;
use crate::reader::{LogReader, LogShared};
use crate::segment::Segment;

/// The segments of a log that have unreadable ranges, and the progress of their repairs.
#[derive(Debug)]
pub(super) struct Damage<D: Disk> {
    /// The keys are base offsets.
    segments: BTreeMap<i64, DamagedSegment<D>>,
    is_repair_running: bool,
    /// The durable end before the start cut a damaged end.
    lost_end: Option<i64>,
}

/// A segment with an unreadable range.
#[derive(Debug)]
struct DamagedSegment<D: Disk> {
    segment: Arc<Segment<D>>,
    /// The lowest offset that may be unreadable.
    first: i64,
    /// The offset at which the repair waits for copies. `None` if a job can continue.
    wanted: Option<i64>,
    copies: Copies,
    rewrite: Option<Rewrite<D>>,
}

impl<D: Disk> DamagedSegment<D> {
    /// See [`Log::checkpointed_base`](super::Log::checkpointed_base).
    fn may_replace(&self, checkpointed_base: Option<i64>) -> bool {
        checkpointed_base.is_some_and(|base| self.segment.base_offset < base)
    }
}

impl<D: Disk> Damage<D> {
    pub(super) fn new(lost_end: Option<i64>) -> Self {
        Self { segments: BTreeMap::new(), is_repair_running: false, lost_end }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn contains(&self, segment: &Segment<D>) -> bool {
        self.segments.contains_key(&segment.base_offset)
    }

    pub(super) fn take_lost_end(&mut self) -> Option<i64> {
        self.lost_end.take()
    }

    /// The lowest offset that may be unreadable in the first damaged segment that ends after `from`.
    pub(super) fn first_unreadable(&self, from: Offset) -> Option<Offset> {
        self.segments
            .values()
            .find(|damaged| damaged.segment.next_offset() > from.0)
            .map(|damaged| Offset(damaged.first))
    }

    /// Marks the segment that contains an offset. With `is_exact`, the repair asks for copies before
    /// it writes anything. Returns whether the segment was intact so far.
    pub(super) fn add(&mut self, log: &LogShared<D>, offset: i64, is_exact: bool) -> bool {
        let first = offset.max(log.log_start().0);
        let segments = log.segments();
        let Some(segment) = segments.iter().find(|segment| segment.next_offset() > first) else {
            return false;
        };
        if let Some(known) = self.segments.get_mut(&segment.base_offset) {
            known.first = known.first.min(first);
            return false;
        }
        let wanted = is_exact.then_some(first);
        let copies = Copies::default();
        let damaged =
            DamagedSegment { segment: Arc::clone(segment), first, wanted, copies, rewrite: None };
        self.segments.insert(segment.base_offset, damaged);
        true
    }

    /// Call this when the segments or the log start have changed. Ends the ranges that have left
    /// the log, and adds those that missing segments and the producer states show.
    pub(super) fn update(&mut self, log: &LogShared<D>, producers: &ProducerStates) {
        let log_start = log.log_start().0;
        let segments = log.segments();
        self.segments.retain(|_, damaged| {
            if damaged.wanted.is_some_and(|wanted| wanted < log_start) {
                damaged.wanted = None;
                damaged.rewrite = None;
            }
            damaged.first.max(log_start) < damaged.segment.next_offset()
                && segments.iter().any(|segment| Arc::ptr_eq(segment, &damaged.segment))
        });
        for missing in segments
            .iter()
            .filter(|segment| segment.is_missing && segment.next_offset() > log_start)
        {
            self.add(log, missing.base_offset, true);
        }
        if let Some(unknown) = producers.unknown().filter(|unknown| unknown.gap_end > log_start) {
            self.add(log, unknown.gap_start, false);
        }
    }

    /// Call this after a truncation, which may have removed batches that repairs have copied.
    pub(super) fn restart_repairs(&mut self) {
        for damaged in self.segments.values_mut() {
            damaged.wanted = None;
            damaged.copies = Copies::default();
            damaged.rewrite = None;
        }
    }

    /// The log was reset.
    pub(super) fn clear(&mut self) {
        self.segments.clear();
    }

    /// See [`Log::wanted_copies`](super::Log::wanted_copies).
    pub(super) fn wanted_copies(&self, checkpointed_base: Option<i64>) -> Vec<Offset> {
        if self.is_repair_running || self.has_copies() {
            return Vec::new();
        }
        let ready = self.segments.values().filter(|damaged| damaged.may_replace(checkpointed_base));
        ready.filter_map(|damaged| damaged.wanted.map(Offset)).collect()
    }

    /// See [`Log::add_copies`](super::Log::add_copies).
    pub(super) fn add_copies(
        &mut self,
        log: &LogReader<D>,
        offset: Offset,
        records: &Bytes,
    ) -> bool {
        let Some(damaged) =
            self.segments.values_mut().find(|damaged| damaged.wanted == Some(offset.0))
        else {
            return false;
        };
        damaged.copies = Copies::verify(log, offset.0..damaged.segment.next_offset(), records);
        damaged.wanted.take_if(|_| !damaged.copies.is_empty()).is_some()
    }

    pub(super) fn has_copies(&self) -> bool {
        self.segments.values().any(|damaged| !damaged.copies.is_empty())
    }

    pub(super) fn waits_for_checkpoint(&self, checkpointed_base: Option<i64>) -> bool {
        self.segments
            .values()
            .any(|damaged| damaged.segment.is_sealed() && !damaged.may_replace(checkpointed_base))
    }

    /// The next piece of a repair. One runs at a time.
    pub(super) fn take_job(
        &mut self,
        files: &LogFiles<D>,
        reader: LogReader<D>,
        checkpointed_base: Option<i64>,
        config: &LogConfig,
    ) -> Option<RepairJob<D>> {
        let space = files.disk().space_guard();
        let is_due = |damaged: &&mut DamagedSegment<D>| {
            let has_room =
                damaged.rewrite.is_some() || space.has_room_for(damaged.segment.size_bytes());
            damaged.wanted.is_none() && has_room && damaged.may_replace(checkpointed_base)
        };
        let damaged =
            self.segments.values_mut().find(is_due).filter(|_| !self.is_repair_running)?;
        self.is_repair_running = true;
        let job = RepairJob::new(files, reader, Arc::clone(&damaged.segment), config);
        Some(job.resume(damaged.rewrite.take(), std::mem::take(&mut damaged.copies)))
    }

    /// Takes a job that has run. Returns the new file once it is complete. The result is void unless
    /// the job's segment and generation are current.
    pub(super) fn finish_job(&mut self, job: RepairJob<D>, is_current: bool) -> Option<Rewrite<D>> {
        self.is_repair_running = false;
        let segment = Arc::clone(job.segment());
        let rewrite = job.into_rewrite().filter(|_| is_current)?;
        let damaged =
            self.segments.values_mut().find(|damaged| Arc::ptr_eq(&damaged.segment, &segment))?;
        if rewrite.is_complete() {
            return Some(rewrite);
        }
        damaged.wanted = Some(rewrite.next_offset());
        damaged.rewrite = Some(rewrite);
        None
    }
}
