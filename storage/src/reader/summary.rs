//! Facts about a range of a log: its size, its producers, and whether it has expired.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use varve_protocol::history::RetentionLimits;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{Offset, Retention, TimestampMs};

use super::{LogReader, ReadError};
use crate::config::{CleanupPolicy, LogConfig};
use crate::disk::Disk;
use crate::producers::{ProducerStates, marker_in};
use crate::shard::retention::{RetentionInput, SegmentSummary, choose_retention};

const READ_BYTES_MAX: usize = 1 << 20;

impl<D: Disk> LogReader<D> {
    /// The end of the segments below `limit` that a retention with these limits would remove.
    #[must_use]
    pub fn end_beyond(&self, limits: RetentionLimits, limit: Offset, now: TimestampMs) -> Offset {
        let segments = self.shared.segments();
        let summarize = |segment| SegmentSummary::of(segment, Retention::Delete);
        let summaries: Vec<_> = segments.iter().map(summarize).collect();
        let config = LogConfig {
            retention_ms: limits.ms,
            retention_bytes: limits.bytes,
            cleanup: CleanupPolicy { delete: true, compact: false },
            ..LogConfig::default()
        };
        let choice = choose_retention(&RetentionInput {
            segments: &summaries,
            log_start: self.log_start().0,
            limit: limit.0,
            config: &config,
            now_ms: now.0,
        });
        let removed = &summaries[..choice.segments + usize::from(choice.rolls_active)];
        Offset(removed.last().map_or(0, |segment| segment.next_offset))
    }

    /// The end of the segments that the last retention check has found expired. See
    /// [`Log::set_cleanup`](crate::Log::set_cleanup).
    #[must_use]
    pub fn expired_end(&self) -> Offset {
        self.shared.expired_end()
    }

    /// The log may not know the producers of the batches before this offset. It is 0 unless those were
    /// deleted or are unreadable, and the log had no snapshot after them.
    #[must_use]
    pub fn producers_start(&self) -> Offset {
        self.shared.producers_start()
    }

    /// Estimates the size of the batches from an offset on. Does not use the disk.
    #[must_use]
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let segments = self.shared.segments();
        let later = segments.iter().rev().take_while(|segment| segment.next_offset() > from.0);
        let sizes = later.map(|segment| {
            let size = segment.size_bytes();
            let end = segment.next_offset();
            if from.0 <= segment.base_offset {
                return size;
            }
            let offsets = (end - segment.base_offset).unsigned_abs();
            let share =
                u128::from(size) * u128::from((end - from.0).unsigned_abs()) / u128::from(offsets);
            match segment.estimate_position(from.0) {
                Some(position) => segment.end_position().saturating_sub(position).min(size),
                None => u64::try_from(share).unwrap_or(size),
            }
        });
        sizes.sum()
    }

    /// The size of the segments that start at an offset or later.
    #[must_use]
    pub fn segment_bytes_from(&self, from: Offset) -> u64 {
        let segments = self.shared.segments();
        segments
            .iter()
            .rev()
            .take_while(|segment| segment.base_offset >= from.0)
            .map(|segment| segment.size_bytes())
            .sum()
    }

    /// The state of the producers at an offset, for [`Log::install_producers`](crate::Log::install_producers).
    /// Waits for the disk.
    ///
    /// # Errors
    /// As [`Self::read`], also for the batches between the newest snapshot and the offset.
    pub fn producers_at(&self, offset: Offset, now: TimestampMs) -> Result<Bytes, ReadError> {
        self.check_range(offset, self.log_end())?;
        let log_start = self.log_start();
        let producers = self.replay_producers(log_start.0..offset.0, now);
        let changed = || self.io_error(io::ErrorKind::NotFound.into());
        // Retention may have removed the snapshot that the states should have started from.
        if self.log_start() != log_start {
            return Err(changed());
        }
        let mut producers = producers?;
        producers.set_aborted(offset.0, Vec::new());
        producers.snapshot(&self.partition(), offset.0, 0).map(Bytes::from).ok_or_else(changed)
    }

    /// The producers at the end of `offsets`, which begin at the log start.
    fn replay_producers(
        &self,
        offsets: Range<i64>,
        now: TimestampMs,
    ) -> Result<ProducerStates, ReadError> {
        let segments = self.shared.segments();
        let scan_to = |end| {
            let last = segments.last().ok_or(io::ErrorKind::NotFound)?;
            last.producers_at(&segments, offsets.start..end, now.0)
        };
        let scanned = scan_to(offsets.end).map_err(|error| self.io_error(error))?;
        let Some(unknown) = scanned.unknown() else { return Ok(scanned) };
        // A scan does not tell which batch is corrupt. A read does, and it skips the deleted ones.
        let mut next = Offset(unknown.gap_start.max(offsets.start));
        let mut producers = scan_to(next.0).map_err(|error| self.io_error(error))?;
        loop {
            let read = self.read(next, READ_BYTES_MAX, Offset(offsets.end), true)?;
            if read.len == 0 {
                return Ok(producers);
            }
            for slice in &read.slices {
                for batch in Batches::new(slice.bytes().map_err(|error| self.io_error(error))?) {
                    let batch =
                        batch.map_err(|source| ReadError::Batch { offset: next, source })?;
                    producers.apply(
                        batch.header(),
                        marker_in(batch.header(), batch.bytes()),
                        now.0,
                    );
                }
            }
            next = read.next_offset;
        }
    }

    fn io_error(&self, source: io::Error) -> ReadError {
        ReadError::Io { partition: self.partition(), source }
    }
}
