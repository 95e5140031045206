//! Making everything durable that recovery relies on, and the log itself.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;

use super::scan::{ClosedSegment, ScannedLog};
use super::start::ScanStart;
use super::{HeaderlessFile, RecoveredLog, Recovery};
use crate::checkpoint::LogRecord;
use crate::file::Disk;
use crate::layout::{parse_offset_name, segment_name};
use crate::log::{LogParts, RolledSegment};
use crate::segment::{Segment, SegmentStart};
use crate::segment_header::Seal;

impl<D: Disk> Recovery<'_, D> {
    /// Handles files without a header. If the log is complete without them, they were never durable
    /// or are obsolete, and are removed. Otherwise they are part of the corruption.
    pub(super) fn recover_headerless(&mut self) -> io::Result<()> {
        for HeaderlessFile { base_offset, reason, .. } in std::mem::take(&mut self.headerless) {
            match &mut self.corruption {
                Some((_, known)) => {
                    known.push_str("; ");
                    known.push_str(&reason);
                }
                None => {
                    self.disk().remove(&format!("{}/{}", self.dir, segment_name(base_offset)))?;
                    self.names_changed = true;
                }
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

    /// Creates the log from the recovered data. With `base`, the next start detects the same
    /// corruption again.
    pub(super) fn finish(
        self,
        start: &ScanStart,
        scanned: ScannedLog,
        base: LogRecord,
    ) -> io::Result<RecoveredLog<D>> {
        let ScannedLog { seal, log_end, producers, epochs, closed } = scanned;
        let log_start = self.log_start().min(log_end);
        let last = self.live.len() - 1;
        let segments: Vec<_> = (0..=last)
            .map(|number| self.make_segment(number, (number == last).then_some(seal)))
            .collect();
        let rolled = closed.into_iter().map(|ClosedSegment { number, seal, snapshot }| {
            let segment = Arc::clone(&segments[number]);
            RolledSegment { segment, seal, snapshot, is_truncated: false }
        });
        let rolled: Vec<_> = rolled.collect();
        let identity = &self.live[last].identity;
        let epochs_saved = self.state.as_ref().and_then(|state| state.epochs.last());
        let corrupt_range = self.corrupt_range(log_start);
        // Retention and compaction need a checkpoint that matches the current log.
        let is_recorded = self.record.as_ref().is_some_and(|record| {
            record.end_offset.is_some()
                && record.generation == identity.generation
                && record.active_base == identity.base_offset
                && start.number == last
        });
        let high_watermark = self.known_high_watermark();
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
            cleaned_end: self.state.as_ref().map_or(0, |state| state.cleaned_end),
            corrupt_record: corrupt_range.as_ref().map(|_| Box::new(base)),
            corrupt_range,
            epochs,
            epochs_saved: epochs_saved.map_or(LeaderEpoch(-1), |start| start.epoch),
            producers,
            checkpointed,
            rolled,
            segments,
            high_watermark,
        };
        Ok(RecoveredLog {
            parts,
            scanned_bytes: self.scanned_bytes,
            replayed_bytes: self.replayed_bytes,
            is_torn: self.is_torn,
            is_changed: self.is_changed || !is_recorded,
            corruption: self.corruption.map(|(_, reason)| reason),
            rebuilt: self.rebuilt,
        })
    }

    /// The segment `number` of the log; `active_end` is the end of the active one.
    fn make_segment(&self, number: usize, active_end: Option<Seal>) -> Arc<Segment<D>> {
        let live = &self.live[number];
        let identity = &live.identity;
        let found = active_end.filter(|_| self.corruption.is_none()).or(live.seal);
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
