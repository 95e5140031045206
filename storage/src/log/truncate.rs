//! Finds the position at which a log is truncated.
//!
//! Readers may hold any byte below an end that was ever published, so such bytes are never written
//! again. A truncation therefore closes the segment at a lower end and starts a new file. The
//! header of that file has a new generation, and the truncation takes effect when this header is
//! durable: recovery then ignores all files and journal entries of a lower generation at or past
//! the new file's base offset. So the order is: first make the remaining records durable, then the
//! new segment, and only then change the state in memory.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::checkpoint::RolledSegment;
use super::files::{LogFiles, WriteError};
use crate::disk::{DirectoryFailed, Disk};
use crate::format::scan::is_damage;
use crate::format::segment_header::Seal;
use crate::producers::ProducerStates;
use crate::reader::LogShared;
use crate::segment::{Segment, SegmentStart};

/// Why a truncation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TruncateError {
    #[error("offset {offset} is outside the log, {log_start} to {log_end}")]
    OutOfRange { offset: Offset, log_start: Offset, log_end: Offset },
    /// The disk has no space for the new segment. Nothing has changed.
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

impl From<WriteError> for TruncateError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::DiskFull => Self::DiskFull,
            WriteError::DirectoryFailed(failed) => failed.into(),
        }
    }
}

/// The position at which the log is truncated.
pub(super) struct Truncation {
    /// The segment that contains the new end.
    number: usize,
    /// The end of the part that remains.
    seal: Seal,
    /// If it is after the seal and the log start, the records in between are missing.
    end_offset: i64,
}

impl Truncation {
    /// Before the batch that contains `offset`, or before the unreadable range around it.
    pub(super) fn find<D: Disk>(log: &LogShared<D>, offset: Offset) -> io::Result<Self> {
        let segments = log.segments();
        let number = segments.partition_point(|segment| segment.base_offset <= offset.0);
        let number = number.saturating_sub(1);
        let segment = &segments[number];
        let (seal, is_exact) = match segment.seal_below(offset.0) {
            Err(error) if is_damage(&error) => (Seal::empty(segment.base_offset), false),
            found => found?,
        };
        let end_offset = if is_exact { seal.next_offset.max(log.log_start().0) } else { offset.0 };
        Ok(Self { number, seal, end_offset })
    }

    /// After the last batch, which `seal` describes. The log continues at `end_offset`.
    pub(super) fn after_end<D: Disk>(log: &LogShared<D>, seal: Seal, end_offset: i64) -> Self {
        Self { number: log.segments().len() - 1, seal, end_offset }
    }

    pub(super) fn end_offset(&self) -> i64 {
        self.end_offset
    }

    /// The producer states at the new end.
    pub(super) fn read_producers<D: Disk>(
        &self,
        files: &LogFiles<D>,
        log: &LogShared<D>,
        now: TimestampMs,
    ) -> io::Result<ProducerStates> {
        let log_start = log.log_start().0;
        let kept_end = self.seal.next_offset.max(log_start);
        let mut producers = files.read_producers(log, kept_end, now)?;
        if kept_end < self.end_offset {
            producers.note_gap(kept_end..self.end_offset, producers.first_open(), log_start);
        }
        Ok(producers)
    }

    /// The number of segments that keep records.
    pub(super) fn kept_count<D: Disk>(&self, segments: &[Arc<Segment<D>>]) -> usize {
        self.number + usize::from(segments[self.number].base_offset < self.seal.next_offset)
    }

    /// Closes the segment that contains the new end, unless none of its records remain. `snapshot`
    /// has the producers at the new end.
    pub(super) fn close_last<D: Disk>(
        &self,
        kept: &[Arc<Segment<D>>],
        snapshot: Option<Vec<u8>>,
    ) -> Option<RolledSegment<D>> {
        let segment = Arc::clone(kept.get(self.number)?);
        segment.cut(&self.seal);
        Some(RolledSegment { segment, seal: self.seal, snapshot, is_truncated: true })
    }

    /// The segment that stands for the missing records before the new end, if there are any.
    pub(super) fn missing_segment<D: Disk>(
        &self,
        files: &LogFiles<D>,
        segments: &[Arc<Segment<D>>],
        now: TimestampMs,
    ) -> Option<Arc<Segment<D>>> {
        let lost = Some(self.seal.next_offset..self.end_offset).filter(|lost| !lost.is_empty())?;
        let holder = &segments[self.number];
        let start = SegmentStart::missing(holder.tp, lost, holder.generation, Some(now.0));
        Some(Segment::missing(files.context().open_files(), files.dir().path(), start))
    }
}
