//! Logs whose first segments, or all of them, are missing.

use std::io;

use super::{FIRST, RecoveredLog, Recovery};
use crate::checkpoint::{LogRecord, RecordedProducers};
use crate::doubt::Doubt;
use crate::file::Disk;
use crate::log::LogParts;
use crate::max_timestamp::MaxTimestamp;
use crate::recovery::evidence::LogEvidence;
use crate::reserve::with_reserve;
use crate::segment_header::SegmentHeader;

impl<D: Disk> Recovery<'_, D> {
    /// Whether the log only has a directory: a full disk or a crash prevented its first segment. It
    /// is not created here, because that could fail on a full disk. The broker creates it later, by
    /// its metadata.
    pub(super) fn was_never_created(&self, evidence: &LogEvidence) -> bool {
        let is_unknown = !evidence.mentions_log();
        is_unknown
            && self.state.is_none()
            && self.corruption.is_none()
            && !self.has_headerless_records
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

    /// Creates a new first segment, because none is left. Either the log was empty, or its data is
    /// lost.
    pub(super) fn recreate(mut self) -> io::Result<RecoveredLog<D>> {
        let log_start = self.lowest_start();
        let base_offset = self.durable_end_at_least(log_start);
        let is_lost = base_offset > log_start;
        if is_lost {
            let reason = format!(
                "{}: the segments with offsets {log_start} to {base_offset} are missing",
                self.dir
            );
            self.note_corruption(log_start..i64::MAX, reason);
        }
        self.recover_headerless()?;
        // For a lost log, the header says that other segments come before this one, so that the
        // next start also detects the loss.
        let header = SegmentHeader {
            cluster_id: self.context.cluster_id,
            tp: self.tp,
            base_offset,
            generation: self.context.take_generation(),
            rewrite: 0,
            covers_end: base_offset,
            created_ms: self.now_ms,
            resets: !is_lost,
            is_partly_compacted: false,
            is_rolled: is_lost,
        };
        let context = self.context;
        let mut parts = with_reserve(&context.disk, || LogParts::create(context, &header))?;
        parts.log_start = log_start;
        parts.corrupt_record = is_lost.then(|| Box::new(self.lost_record(&header, log_start)));
        parts.high_watermark = self.known_high_watermark();
        parts.corrupt_range = self.corrupt_range(log_start);
        Ok(RecoveredLog {
            parts,
            scanned_bytes: 0,
            replayed_bytes: 0,
            is_torn: false,
            is_changed: true,
            corruption: self.corruption.map(|(_, reason)| reason),
            rebuilt: self.rebuilt,
        })
    }

    /// The checkpoint record of a log whose segments are missing. It keeps the former state, so
    /// that every start detects the loss until the files are restored or their records deleted.
    fn lost_record(&self, header: &SegmentHeader, log_start: i64) -> LogRecord {
        let known = self.record.clone().unwrap_or_else(|| LogRecord {
            tp: self.tp,
            generation: header.generation,
            log_start,
            active_base: header.base_offset,
            position: FIRST,
            end_offset: Some(header.base_offset),
            durable_end: header.base_offset,
            high_watermark: None,
            headers_crc: 0,
            max_timestamp: MaxTimestamp::NONE,
            first_append_ms: None,
            newest_ms: None,
            doubt: None,
            saved_epoch: None,
            epochs: Vec::new(),
            producers: RecordedProducers::Snapshot,
        });
        LogRecord { log_start, durable_end: header.base_offset, ..known }
    }
}
