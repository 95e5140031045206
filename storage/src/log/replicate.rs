//! Appends batches that a follower has fetched, byte for byte as the leader has them.
//!
//! Offsets, epochs and CRCs come from the leader. The follower verifies them, because the leader or
//! the network may be faulty. Each batch must be complete with a valid CRC. Offsets must increase
//! from the log end on (a compacted log has gaps). Epochs must not decrease. Sequences and size
//! limits are not checked again, since the leader has checked them. Batches for the same segment
//! are written together.

use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::records::{BatchError, BatchHeader, HEADER_BYTES};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

use super::append::may_follow;
use super::{AppendError, Log, PendingBatches};
use crate::config::LogConfig;
use crate::disk::{AppendOrigin, DirectoryFailed, Disk, DiskFile};
use crate::format::scan::{ScannedBatch, check_batch};
use crate::producers::marker_in;

/// The result of a follower's append. The batches are not durable yet: see
/// `LogShard::finish_commit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedBatches {
    /// The number of appended batches.
    pub batch_count: usize,
    /// The new log end.
    pub log_end: Offset,
}

/// Why fetched batches were not appended. Nothing has changed, unless a variant says so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendBatchesError {
    /// The shard has no such log.
    #[error("this shard has no log for the partition")]
    UnknownPartition,
    /// The log was recovered, but the broker has not set its configuration yet.
    #[error("the partition's configuration is not loaded yet")]
    NotConfigured,
    /// The data does not consist of complete, valid batches.
    #[error("no valid batch at byte {position} of the fetched records: {source}")]
    Batch {
        /// The position in the data.
        position: usize,
        /// What is wrong there.
        source: BatchError,
    },
    /// A batch starts below the end of the previous one, or too far above it for one segment.
    #[error("a fetched batch begins at offset {found}, expected {expected}")]
    OffsetGap {
        /// The end of the log, or of the previous batch.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// A batch has an older leader epoch than the one before it.
    #[error("stale leader epoch {found}, the log has epoch {latest}")]
    StaleLeaderEpoch {
        /// The newest epoch before the batch.
        latest: LeaderEpoch,
        /// The epoch of the batch.
        found: LeaderEpoch,
    },
    /// The disk is full. Batches for an earlier segment may have been appended: continue at the log
    /// end. The caller can retry.
    #[error("the disk is full")]
    DiskFull,
    /// The free space is below the configured minimum. Nothing was appended. The caller can retry.
    #[error("the disk has too little free space")]
    SpaceLow,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

/// A batch in the fetched data.
struct Fetched {
    at: usize,
    header: BatchHeader,
}

impl<D: Disk> Log<D> {
    /// Appends all batches in `records`. Readers see them at once. They are durable after the next
    /// commit.
    pub(crate) fn append_batches(
        &mut self,
        records: &Bytes,
        now: TimestampMs,
    ) -> Result<AppendedBatches, AppendBatchesError> {
        self.context.disk().latch().check()?;
        let config = Arc::clone(self.config().ok_or(AppendBatchesError::NotConfigured)?);
        if self.context.disk().space_guard().refuses(AppendOrigin::Follower) {
            return Err(AppendBatchesError::SpaceLow);
        }
        let batches = self.check_fetched(records)?;
        let mut rest = batches.as_slice();
        while let Some(first) = rest.first() {
            if self.must_roll(0, &first.header, &config, now.0) {
                self.roll(now.0).map_err(explain)?;
            }
            let (run, later) = rest.split_at(self.run_length(rest, &config, now));
            self.write_run(records, run, &config, now)?;
            rest = later;
        }
        Ok(AppendedBatches { batch_count: batches.len(), log_end: self.log_end() })
    }

    fn check_fetched(&self, records: &Bytes) -> Result<Vec<Fetched>, AppendBatchesError> {
        let mut batches = Vec::new();
        let mut at = 0;
        let mut expected = self.log_end();
        let mut latest = self.latest_epoch().map(|latest| latest.epoch);
        while at < records.len() {
            let header = check_batch(&records[at..])
                .map_err(|source| AppendBatchesError::Batch { position: at, source })?;
            if !may_follow(&header, expected) {
                return Err(AppendBatchesError::OffsetGap { expected, found: header.base_offset });
            }
            let found = header.partition_leader_epoch;
            if let Some(latest) = latest
                && found < latest
            {
                return Err(AppendBatchesError::StaleLeaderEpoch { latest, found });
            }
            batches.push(Fetched { at, header });
            at += header.size();
            expected = header.next_offset();
            latest = Some(found);
        }
        Ok(batches)
    }

    /// The number of batches that fit into the active segment. The first one always does.
    fn run_length(&self, batches: &[Fetched], config: &LogConfig, now: TimestampMs) -> usize {
        let mut unwritten = batches[0].header.size() as u64;
        for (number, batch) in batches.iter().enumerate().skip(1) {
            if self.must_roll(unwritten, &batch.header, config, now.0) {
                return number;
            }
            unwritten += batch.header.size() as u64;
        }
        batches.len()
    }

    /// Writes consecutive batches with one write.
    fn write_run(
        &mut self,
        records: &Bytes,
        run: &[Fetched],
        config: &LogConfig,
        now: TimestampMs,
    ) -> Result<(), AppendBatchesError> {
        let (first, last) = (&run[0], &run[run.len() - 1]);
        let bytes = records.slice(first.at..last.at + last.header.size());
        let position = self.active.segment.end_position();
        let end = position + bytes.len() as u64;
        self.allocate_to(end, config).map_err(explain)?;
        let file = self.active.segment.file().map_err(|error| self.failed("open", &error))?;
        let noted = self.write_jumps(&file, run.iter().map(|batch| &batch.header));
        if let Err(error) = noted.and_then(|()| file.write_at(position, &[&bytes])) {
            return Err(explain(self.undo_write(end, &error)));
        }
        for batch in run {
            let mut head = [0; HEADER_BYTES];
            head.copy_from_slice(&records[batch.at..batch.at + HEADER_BYTES]);
            let position = position + (batch.at - first.at) as u64;
            let scanned = ScannedBatch { position, header: batch.header };
            let marker = marker_in(&batch.header, &records.slice(batch.at..));
            self.note_appended((&scanned, marker), &head, config, now);
        }
        let written = PendingBatches {
            segment: Arc::clone(&self.active.segment),
            position,
            next_offset: last.header.next_offset().0,
            head: Bytes::new(),
            records: bytes,
        };
        self.keep_for_commit(written, config);
        Ok(())
    }
}

/// Converts the errors of rolling, allocating and writing.
fn explain(error: AppendError) -> AppendBatchesError {
    match error {
        AppendError::DirectoryFailed(failed) => AppendBatchesError::DirectoryFailed(failed),
        _ => AppendBatchesError::DiskFull,
    }
}
