//! Making everything durable that recovery relies on, and the log itself.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;

use super::scan::{ClosedSegment, ScannedLog};
use super::start::ScanStart;
use super::{HeaderlessFile, RecoveredLog, Recovery};
use crate::disk::Disk;
use crate::format::doubt::Doubt;
use crate::format::layout::{parse_offset_name, segment_name};
use crate::format::segment_header::Seal;
use crate::log::{LogParts, RolledSegment};
use crate::segment::{Segment, SegmentStart};

impl<D: Disk> Recovery<'_, D> {
    /// Removes the files without a header that begin at or after an offset. They were never durable,
    /// or are obsolete. Those in a gap stay until it is repaired.
    pub(super) fn remove_headerless(&mut self, from: i64) -> io::Result<()> {
        let last_base = self.live.last().map(|last| last.identity.base_offset);
        for HeaderlessFile { base_offset, .. } in std::mem::take(&mut self.headerless) {
            if Some(base_offset) > last_base && self.has_headerless_records {
                self.raise_doubt(Doubt::TornEnd)?;
            }
            if base_offset >= from {
                self.disk().remove(&format!("{}/{}", self.dir, segment_name(base_offset)))?;
                self.names_changed = true;
            }
        }
        Ok(())
    }

    /// Removes snapshots past the log's end, and those from before a reset.
    pub(super) fn drop_void_snapshots(&mut self, log_end: i64) -> io::Result<()> {
        let first = &self.live[0].identity;
        let reset_at = first.resets.then_some(first.base_offset);
        let is_before_reset = |offset| reset_at.is_some_and(|reset_at| offset < reset_at);
        for entry in self.disk().list(&self.dir)? {
            let offset = parse_offset_name(&entry.name, "snapshot");
            if offset.is_some_and(|offset| offset > log_end || is_before_reset(offset)) {
                self.disk().remove(&format!("{}/{}", self.dir, entry.name))?;
                self.names_changed = true;
            }
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        for number in 0..self.live.len() {
            if self.live[number].needs_sync {
                self.open(number)?;
            }
        }
        self.close()?;
        if self.names_changed || self.record.is_none() {
            self.disk().sync_dir(&self.dir)?;
            // `LogShard::open` then syncs the parent directory, once for all logs.
            self.is_changed = true;
        }
        Ok(())
    }

    /// Creates the log from the recovered data.
    pub(super) fn finish(self, start: &ScanStart, scanned: ScannedLog) -> RecoveredLog<D> {
        let ScannedLog { seal, log_end, producers, epochs, closed, .. } = scanned;
        let log_start = self.log_start().min(log_end);
        let last = self.live.len() - 1;
        let segments: Vec<_> = (0..=last)
            .map(|number| self.make_segment(number, (number == last).then_some(seal)))
            .collect();
        let rolled = closed.into_iter().map(|ClosedSegment { number, seal, snapshot }| {
            let segment = Arc::clone(&segments[number]);
            RolledSegment { segment, seal, snapshot, is_truncated: false }
        });
        let mut rolled: Vec<_> = rolled.collect();
        // A file without any readable batch gives its place to the gap.
        let is_replaced =
            |it: &Arc<Segment<D>>| it.is_sealed() && it.next_offset() == it.base_offset;
        rolled.retain(|rolled| !is_replaced(&rolled.segment));
        let with_gap = |(number, segment): (usize, Arc<Segment<D>>)| {
            let is_kept = !is_replaced(&segment) || self.gap_before(number + 1).is_none();
            self.missing_before(number).into_iter().chain(is_kept.then_some(segment))
        };
        let segments: Vec<_> = segments.into_iter().enumerate().flat_map(with_gap).collect();
        let identity = &self.live[last].identity;
        let epochs_saved = self.state.as_ref().and_then(|state| state.epochs.last());
        // Retention and compaction need a checkpoint that matches the current log.
        let is_recorded = self.record.as_ref().is_some_and(|record| {
            record.end_offset.is_some()
                && record.generation == identity.generation
                && record.active_base == identity.base_offset
                && start.number == last
        });
        let (high_watermark, cleaned_end) = (self.known_high_watermark(), self.cleaned_end());
        let checkpointed = is_recorded.then_some((identity.generation, identity.base_offset));
        let parts = LogParts {
            tp: self.tp,
            dir: self.dir,
            generation: identity.generation,
            is_reset: identity.resets,
            allocated: self.live[last].len,
            headers_crc: seal.headers_crc,
            first_append_ms: seal.first_append_ms,
            log_start,
            log_end,
            cleaned_end,
            lost_end: None,
            epochs,
            epochs_saved: epochs_saved.map_or(LeaderEpoch(-1), |start| start.epoch),
            producers,
            checkpointed,
            rolled,
            segments,
            high_watermark,
        };
        RecoveredLog {
            parts,
            scanned_bytes: self.scanned_bytes,
            replayed_bytes: self.replayed_bytes,
            is_torn: self.is_torn,
            is_changed: self.is_changed || !is_recorded,
            corruption: None,
            rebuilt: self.rebuilt,
        }
    }

    /// The segment for the gap before segment `number`.
    fn missing_before(&self, number: usize) -> Option<Arc<Segment<D>>> {
        let offsets = self.gap_before(number)?;
        // The file that repairs the gap must neither be void nor make anything void.
        let earlier =
            self.live.iter().enumerate().filter(|(at, it)| *at < number || it.identity.resets);
        let generation = earlier.map(|(_, it)| it.identity.generation).max().unwrap_or(0);
        let newest_ms = Some(self.live[number].created_ms.min(self.now_ms));
        let start = SegmentStart::missing(self.tp, offsets, generation, newest_ms);
        // Nor may it look older than the segments that it replaces.
        let rewrites = self.state.iter().flat_map(|state| &state.rewrites);
        let rewrite = rewrites.map(|(_, rewrite)| *rewrite).max().unwrap_or(0);
        Some(Segment::missing(&self.context.files, &self.dir, SegmentStart { rewrite, ..start }))
    }

    /// The segment `number` of the log; `active_end` is the end of the active one.
    fn make_segment(&self, number: usize, active_end: Option<Seal>) -> Arc<Segment<D>> {
        let live = &self.live[number];
        let identity = &live.identity;
        let found = active_end.or(live.seal);
        let seal = found.unwrap_or_else(|| Seal::empty(identity.base_offset));
        let start = SegmentStart {
            tp: self.tp,
            base_offset: identity.base_offset,
            generation: identity.generation,
            rewrite: identity.rewrite,
            dirty_from: live.dirty_from,
            end_position: seal.end_position,
            next_offset: seal.next_offset,
            max_timestamp: seal.max_timestamp,
            headers_crc: seal.headers_crc,
            newest_ms: seal.newest_or(self.appended_ms(number)),
        };
        let (files, path) = (&self.context.files, live.path.clone());
        let segment = if active_end.is_some() {
            Segment::active(files, path, start)
        } else {
            Segment::sealed(files, path, start)
        };
        segment.set_first_append_ms(seal.first_append_ms);
        segment.note_synced(seal.end_position);
        segment.note_name_synced();
        segment
    }
}
