//! The part of a commit that belongs to one log.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::Offset;

use super::{Log, NextCommit, PendingBatches};
use crate::disk::Disk;
use crate::journal::{EntryKind, EntryTarget, OutgoingEntry};
use crate::segment::Segment;

/// The data of one log for a commit.
#[derive(Debug)]
pub(crate) struct LogCommit<D: Disk> {
    pub(crate) generation: u32,
    /// The log is durable up to this offset once the commit has finished.
    pub(crate) end_offset: i64,
    /// Entries for the journal. Empty if the commit syncs the log's segments instead.
    pub(crate) entries: Vec<OutgoingEntry>,
    /// Segments to sync, and the position up to which each is written.
    pub(crate) segments: Vec<(Arc<Segment<D>>, u64)>,
}

impl<D: Disk> Log<D> {
    /// Takes the data for the next commit. `None` if there is none. If the journal entries would be
    /// larger than `journal_bytes_max`, the commit syncs the segments instead.
    pub(crate) fn take_pending(&mut self, journal_bytes_max: u64) -> Option<LogCommit<D>> {
        let entries = match std::mem::replace(&mut self.next_commit, NextCommit::Empty) {
            NextCommit::Empty => return None,
            NextCommit::Journal { batches, .. } => Some(self.journal_entries(batches)),
            NextCommit::Segments => None,
        };
        let fits = |entries: &Vec<OutgoingEntry>| {
            entries.iter().map(OutgoingEntry::size).sum::<u64>() <= journal_bytes_max
        };
        let mut commit = LogCommit {
            generation: self.generation,
            end_offset: self.log_end().0,
            entries: Vec::new(),
            segments: Vec::new(),
        };
        match entries.filter(fits) {
            Some(entries) => commit.entries = entries,
            None => {
                for segment in &self.unsynced {
                    commit.segments.push((Arc::clone(segment), segment.end_position()));
                }
            }
        }
        Some(commit)
    }

    pub(super) fn journal_entries(&self, pending: Vec<PendingBatches<D>>) -> Vec<OutgoingEntry> {
        let mut entries: Vec<OutgoingEntry> = Vec::new();
        let mut next_position = 0;
        let mut next_segment: Option<Arc<Segment<D>>> = None;
        for batch in pending {
            let len = batch.len();
            let continues = batch.position == next_position
                && next_segment.as_ref().is_some_and(|last| Arc::ptr_eq(last, &batch.segment));
            if !continues {
                let target = EntryTarget {
                    kind: EntryKind::Append,
                    tp: self.shared.tp,
                    generation: batch.segment.generation,
                    resets: self.is_reset,
                    base_offset: batch.segment.base_offset,
                    position: batch.position,
                };
                entries.push(OutgoingEntry { target, pieces: Vec::new(), len: 0 });
            }
            next_position = batch.position + len as u64;
            next_segment = Some(batch.segment);
            let entry = entries.last_mut().expect("one was just pushed");
            entry.len += len;
            let pieces = [batch.head, batch.records];
            entry.pieces.extend(pieces.into_iter().filter(|piece| !piece.is_empty()));
        }
        entries
    }

    /// A commit with this `end_offset` has finished. Returns the durable end. `None` if the log was
    /// truncated since the commit was taken: the truncation has already made the remaining records
    /// durable.
    pub(crate) fn on_durable(&mut self, generation: u32, end_offset: i64) -> Option<Offset> {
        self.drop_synced();
        if generation != self.generation {
            return None;
        }
        assert!(end_offset <= self.log_end().0);
        self.shared.durable_end.fetch_max(end_offset, Ordering::AcqRel);
        Some(self.durable_end())
    }

    pub(crate) fn drop_synced(&mut self) {
        self.unsynced.retain(|segment| !segment.is_synced());
        if !self.has_unsynced_cache() {
            self.cached_end = None;
        }
    }

    /// Whether records that were acknowledged from the page cache are not synced yet.
    pub(crate) fn has_unsynced_cache(&self) -> bool {
        let Some((last, position)) = &self.cached_end else { return false };
        self.unsynced.iter().any(|segment| {
            let end = if Arc::ptr_eq(segment, last) { *position } else { segment.end_position() };
            segment.base_offset <= last.base_offset
                && (!segment.is_name_synced() || segment.synced_position() < end)
        })
    }

    /// Whether there is enough unsynced data to start a write-back. Not if the next commit syncs the
    /// segments: it writes the data to the disk anyway.
    pub(crate) fn is_write_back_due(&self) -> bool {
        !matches!(self.next_commit, NextCommit::Segments)
            && self.active.segment.write_back_due().is_some()
    }

    /// Takes the ranges of unsynced segments whose write-back should start now. With `takes_rest`,
    /// ranges that are too small to be due are included.
    pub(crate) fn take_write_back(&self, takes_rest: bool) -> Vec<(Arc<Segment<D>>, Range<u64>)> {
        let mut ranges = Vec::new();
        for segment in &self.unsynced {
            let due = if takes_rest { segment.write_back_rest() } else { segment.write_back_due() };
            let Some(range) = due else { continue };
            segment.note_write_back(range.end);
            ranges.push((Arc::clone(segment), range));
        }
        ranges
    }

    /// Segments with unsynced data or names, and the position up to which each is written.
    pub(crate) fn unsynced_segments(&self) -> Vec<(Arc<Segment<D>>, u64)> {
        let unsynced = self.unsynced.iter().filter(|segment| !segment.is_synced());
        unsynced.map(|segment| (Arc::clone(segment), segment.end_position())).collect()
    }
}
