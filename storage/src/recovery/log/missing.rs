//! Logs that lack segments.

use std::io;
use std::ops::Range;

use super::{RecoveredLog, Recovery};
use crate::disk::{Disk, with_reserve};
use crate::format::doubt::Doubt;
use crate::format::segment_header::SegmentHeader;
use crate::log::LogParts;
use crate::recovery::evidence::LogEvidence;

impl<D: Disk> Recovery<'_, D> {
    /// Whether the log only has a directory: a full disk or a crash prevented its first segment. It
    /// is not created here, because that could fail on a full disk. The broker creates it later, by
    /// its metadata.
    pub(super) fn was_never_created(&self, evidence: &LogEvidence) -> bool {
        let is_unknown = !evidence.mentions_log();
        is_unknown && self.state.is_none() && !self.is_state_lost && !self.has_headerless_records
    }

    /// Removes segments if the first one is missing and nothing was durable. A power failure can
    /// keep the name of a later segment and lose that of the first if neither was synced. The log
    /// does not start at the later one: its start only moves with the state file, or with a segment
    /// that resets the log.
    pub(super) fn drop_without_head(&mut self) -> io::Result<()> {
        if !self.lacks_first_segment() || self.was_durable(self.lowest_start()) {
            return Ok(());
        }
        self.raise_doubt(Doubt::TornEnd)?;
        for live in self.live.drain(..).collect::<Vec<_>>() {
            self.disk().remove(&live.path)?;
        }
        self.names_changed = true;
        self.is_torn = true;
        Ok(())
    }

    /// The offsets before segment `number` that no file has, unless they are deleted. Needs the
    /// seal of the previous segment.
    pub(super) fn gap_before(&self, number: usize) -> Option<Range<i64>> {
        let previous = number.checked_sub(1).and_then(|previous| self.live[previous].seal);
        let start = previous.map_or(self.log_start(), |seal| seal.next_offset);
        let end = self.live[number].identity.base_offset;
        (start.max(self.log_start()) < end).then_some(start..end)
    }

    /// The first offset that no file has, and a description.
    pub(super) fn first_gap(&self) -> Option<(i64, String)> {
        let Range { start, end } = (0..self.live.len()).find_map(|it| self.gap_before(it))?;
        let mut reason = format!("{}: offsets {start} to {end} are missing", self.dir);
        for file in &self.headerless {
            reason = format!("{reason}; {}", file.reason);
        }
        Some((start.max(self.log_start()), reason))
    }

    /// The header of a segment that starts a new generation and resets the log.
    pub(super) fn new_header(&self, base_offset: i64) -> SegmentHeader {
        self.header_at(base_offset, self.context.take_generation())
    }

    /// The header of the first segment of a generation that resets the log.
    pub(super) fn header_at(&self, base_offset: i64, generation: u32) -> SegmentHeader {
        SegmentHeader {
            cluster_id: self.context.cluster_id,
            tp: self.tp,
            base_offset,
            generation,
            rewrite: 0,
            covers_end: base_offset,
            created_ms: self.now_ms,
            resets: true,
            is_partly_compacted: false,
            cleaned_end: 0,
            is_rolled: false,
        }
    }

    /// Creates a new first segment for a log that had no durable records.
    pub(super) fn recreate(mut self) -> io::Result<RecoveredLog<D>> {
        self.remove_headerless(0)?;
        let (context, header) = (self.context, self.new_header(self.lowest_start()));
        let mut parts = with_reserve(&context.disk, || LogParts::create(context, &header))?;
        parts.high_watermark = self.known_high_watermark();
        Ok(RecoveredLog {
            parts,
            scanned_bytes: 0,
            replayed_bytes: 0,
            is_torn: false,
            is_changed: true,
            corruption: None,
            rebuilt: self.rebuilt,
        })
    }
}
