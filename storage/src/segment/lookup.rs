//! Finding batches in a segment, by its index and the headers of the batches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{IndexState, Segment};
use crate::disk::{Disk, read_file};
use crate::format::index::{
    HeaderMark, INDEX_FILE_BYTES_MAX, IndexEntry, REBUILD_INTERVAL_BYTES, SegmentIndex,
};
use crate::format::layout::index_path;
use crate::format::max_timestamp::MaxTimestamp;
use crate::format::scan::{
    HeaderScan, MISPLACED_WRITE_BYTES_MAX, ScanError, ScannedBatch, headers_crc_append,
};
use crate::format::segment_header::{HEADER_PAGE_BYTES, Seal};

/// The result of a lookup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FoundBatch {
    pub(crate) batch: ScannedBatch,
    /// The end offset of the previous batch. The base offset of this batch is not lower.
    pub(crate) expected: i64,
}

impl<D: Disk> Segment<D> {
    fn with_index<T>(self: &Arc<Self>, lookup: impl FnOnce(&SegmentIndex) -> T) -> io::Result<T> {
        self.is_index_used.store(true, Ordering::Relaxed);
        loop {
            let state = self.index.read();
            if state.is_complete() {
                return Ok(lookup(&state.index));
            }
            drop(state);
            self.complete_index()?;
        }
    }

    /// Loads the index of a closed segment, or builds what is missing of it from the batches.
    fn complete_index(self: &Arc<Self>) -> io::Result<()> {
        let first = u64::from(HEADER_PAGE_BYTES);
        if self.is_sealed()
            && let Ok(file) = read_file(&self.files.disk, &self.index_path(), INDEX_FILE_BYTES_MAX)
            && let Ok(index) = SegmentIndex::decode(&file, self.end_position())
        {
            let mut state = self.index.write();
            if state.index.end() == index.end() {
                *state = IndexState { index, begins_at: first, has_gap: false };
                return Ok(());
            }
        }
        let (begins_at, headers_crc) = {
            let state = self.index.read();
            (state.begins_at, state.index.headers_crc_before())
        };
        let (built, has_gap) = self.build_index(begins_at, headers_crc)?;
        let mut state = self.index.write();
        // Otherwise it was completed, closed or truncated in the meantime.
        if state.begins_at == begins_at {
            state.index.prepend(built);
            state.begins_at = first;
            state.has_gap = has_gap;
        }
        Ok(())
    }

    /// Builds the index up to position `end`. `headers_crc` is the checksum that the headers before
    /// `end` had when they were written. Also returns whether one of them is corrupt.
    fn build_index(
        self: &Arc<Self>,
        end: u64,
        headers_crc: u32,
    ) -> io::Result<(SegmentIndex, bool)> {
        let first = u64::from(HEADER_PAGE_BYTES);
        let file = self.file()?;
        let mut scan = HeaderScan::new(&*file, first, end);
        let mut index = SegmentIndex::beginning_at(first, 0);
        let mut expected = self.base_offset;
        // Only the checksum at the end can tell a gap from a flipped offset.
        let mut before_gap = u64::MAX;
        let untrusted_from = loop {
            // Without an index, only batches before the corruption can be found.
            let batch = match scan.next_batch() {
                Ok(Some(batch)) if self.may_hold(&batch) => batch,
                Ok(None) if index.end().1 == headers_crc => return Ok((index, false)),
                // One of the batches was replaced, and it is unknown which.
                Ok(None) => break first,
                Ok(Some(ScannedBatch { position, .. })) | Err(ScanError::Corrupt { position }) => {
                    break position.saturating_sub(MISPLACED_WRITE_BYTES_MAX);
                }
                Err(ScanError::Io(error)) => return Err(error),
            };
            if batch.header.base_offset.0 < expected {
                break batch.position.saturating_sub(MISPLACED_WRITE_BYTES_MAX);
            }
            if batch.header.base_offset.0 > expected {
                before_gap = before_gap.min(batch.position);
            }
            expected = batch.header.next_offset().0;
            let headers_crc = headers_crc_append(index.end().1, &batch.header.encode());
            index.push(self.indexed(&batch, headers_crc), REBUILD_INTERVAL_BYTES);
        };
        // Readers cannot find valid headers after this position.
        index.forget_behind(untrusted_from.min(before_gap));
        Ok((index, true))
    }

    /// Whether a corrupt header below `log_start` may hide new batches from the next start, which
    /// rebuilds the index. No repair removes such a header, because no read finds it.
    pub(crate) fn may_hide_appends(&self, log_start: i64) -> bool {
        let state = self.index.read();
        state.has_gap || (!state.is_complete() && log_start >= self.next_offset())
    }

    pub(crate) fn may_hold(&self, batch: &ScannedBatch) -> bool {
        let relative = batch.header.base_offset.0.checked_sub(self.base_offset);
        relative.is_some_and(|relative| (0..=i64::from(i32::MAX)).contains(&relative))
    }

    pub(crate) fn index_path(&self) -> String {
        index_path(&self.path)
    }

    /// Encodes the index file of a closed segment.
    pub(crate) fn encode_index(self: &Arc<Self>) -> io::Result<Vec<u8>> {
        self.with_index(SegmentIndex::encode)
    }

    /// Finds the first batch that ends after `offset`. Reads only headers, from the nearest indexed
    /// batch on.
    ///
    /// # Errors
    /// [`ScanError::Corrupt`] if there is no batch at an expected position, or one that does not
    /// belong there.
    pub(crate) fn find_offset(
        self: &Arc<Self>,
        file: &D::File,
        offset: i64,
        end: u64,
    ) -> Result<Option<FoundBatch>, ScanError> {
        let (start, mut expected) = self.nearest(offset)?;
        let mut scan = HeaderScan::new(file, start, end);
        while let Some(batch) = scan.next_batch()? {
            // The index has its own checksum, so the offset of an indexed batch is known.
            let is_other = batch.position == start
                && start > u64::from(HEADER_PAGE_BYTES)
                && batch.header.base_offset.0 != expected;
            if !self.may_hold(&batch) || batch.header.base_offset.0 < expected || is_other {
                return Err(ScanError::Corrupt { position: batch.position });
            }
            if batch.header.last_offset().0 >= offset {
                return Ok(Some(FoundBatch { batch, expected }));
            }
            expected = batch.header.next_offset().0;
        }
        Ok(None)
    }

    /// Finds the last batch from `first` on that ends at or before `limit` and has only records
    /// below `upper`. Returns its end position and end offset. Reads only a few headers.
    ///
    /// Returns `None` if there is no such batch, or if the first or the last batch follows a gap.
    /// No CRC covers a base offset, so a gap may be corruption that a follower cannot detect. It
    /// detects a wrong offset between the two, because the next batch then goes back.
    pub(crate) fn find_end(
        self: &Arc<Self>,
        file: &D::File,
        first: FoundBatch,
        limit: u64,
        upper: i64,
    ) -> Result<Option<(u64, i64)>, ScanError> {
        let (segment_end, segment_next) = self.end();
        let limit = limit.min(segment_end);
        let upper = upper.min(segment_next);
        let end_of = |batch: &ScannedBatch| {
            let end = (batch.end_position(), batch.header.next_offset().0);
            (end.0 <= limit && end.1 <= upper).then_some(end)
        };
        let is_contiguous = first.batch.header.base_offset.0 == first.expected;
        let Some(mut end) = end_of(&first.batch).filter(|_| is_contiguous) else { return Ok(None) };
        if end.0 == limit {
            return Ok(Some(end));
        }
        // The scan must include the last batch. The batch at the last entry may exceed the limits.
        let entries_back = if (limit, upper) == (segment_end, segment_next) { 1 } else { 2 };
        let start_of = |entry: &IndexEntry| {
            (u64::from(entry.position), self.base_offset + i64::from(entry.relative_offset))
        };
        let known = self.with_index(|index| {
            let is_within =
                |entry: &IndexEntry| start_of(entry).0 < limit && start_of(entry).1 < upper;
            let count = index.entries().partition_point(is_within);
            count.checked_sub(entries_back).map(|at| start_of(&index.entries()[at]))
        })?;
        let mut next = known.filter(|known| known.0 > end.0).unwrap_or(end);
        let mut scan = HeaderScan::new(file, next.0, segment_end);
        while let Some(batch) = scan.next_batch()? {
            if batch.header.base_offset.0 != next.1 {
                return Ok(None);
            }
            let Some(batch_end) = end_of(&batch) else { break };
            end = batch_end;
            next = batch_end;
        }
        Ok(Some(end))
    }

    /// A position at or before the batch that contains `offset`, and the lowest possible offset of
    /// a batch at that position.
    pub(crate) fn nearest(self: &Arc<Self>, offset: i64) -> io::Result<(u64, i64)> {
        let relative = u32::try_from((offset - self.base_offset).max(0)).unwrap_or(u32::MAX);
        let entry = self.with_index(|index| index.entry_for_offset(relative))?;
        let first = (u64::from(HEADER_PAGE_BYTES), self.base_offset);
        Ok(entry.map_or(first, |entry| {
            (u64::from(entry.position), self.base_offset + i64::from(entry.relative_offset))
        }))
    }

    /// See [`SegmentIndex::marks`].
    pub(crate) fn marks(self: &Arc<Self>, from: u64, to: u64) -> io::Result<Vec<HeaderMark>> {
        self.with_index(|index| index.marks(from, to))
    }

    /// The seal of the batches below an offset, and whether it is exact. If the headers around the
    /// offset do not match their checksum, it ends at the mark before them. Earlier corrupt batches
    /// stay in the segment.
    pub(crate) fn seal_below(self: &Arc<Self>, offset: i64) -> io::Result<(Seal, bool)> {
        let file = self.file()?;
        let last = self.nearest(offset)?.0;
        let marks = self.marks(0, last + 1)?;
        let end = marks.last().map_or(last, |mark| mark.position);
        let newest_ms = self.newest_ms();
        let mut seal = Seal::empty(self.base_offset);
        let mut scan = HeaderScan::new(&*file, seal.end_position, end);
        let mut below = seal;
        for mark in &marks {
            let proven = below;
            while seal.end_position < mark.position {
                let Some(batch) = scan.next_intact()? else { break };
                seal.extend(&batch, newest_ms.unwrap_or(batch.header.max_timestamp.0));
                if seal.next_offset <= offset {
                    below = seal;
                }
            }
            if (seal.end_position, seal.headers_crc) == (mark.position, mark.headers_crc) {
                continue;
            }
            let at_mark = mark
                .relative_offset
                .map(|relative_offset| self.base_offset + i64::from(relative_offset));
            let next_offset = at_mark.unwrap_or(self.next_offset());
            if next_offset > offset {
                return Ok((proven, false));
            }
            let end_position = mark.position;
            let headers_crc = mark.headers_crc;
            let max_timestamp = self.max_timestamp();
            seal =
                Seal { end_position, next_offset, max_timestamp, headers_crc, newest_ms, ..seal };
            below = seal;
            scan = HeaderScan::new(&*file, end_position, end);
        }
        Ok((below, true))
    }

    /// An offset below which all records of the segment are earlier than `timestamp`.
    pub(crate) fn offset_before_timestamp(self: &Arc<Self>, timestamp: i64) -> io::Result<i64> {
        let entry = self.with_index(|index| index.entry_for_timestamp(timestamp))?;
        Ok(self.base_offset + entry.map_or(0, |entry| i64::from(entry.relative_offset)))
    }

    /// The last indexed offset up to `offset`, and the latest timestamp of the batches before it.
    pub(crate) fn max_timestamp_before(
        self: &Arc<Self>,
        offset: i64,
    ) -> io::Result<(i64, MaxTimestamp)> {
        let relative = u32::try_from((offset - self.base_offset).max(0)).unwrap_or(u32::MAX);
        let entry = self.with_index(|index| index.entry_for_offset(relative))?;
        Ok(entry.map_or((self.base_offset, MaxTimestamp::NONE), |entry| {
            (self.base_offset + i64::from(entry.relative_offset), entry.max_timestamp_before)
        }))
    }

    /// The approximate position of a batch, without any reads. `None` while the index is not in
    /// memory.
    pub(crate) fn estimate_position(&self, offset: i64) -> Option<u64> {
        let relative = u32::try_from((offset - self.base_offset).max(0)).unwrap_or(u32::MAX);
        let state = self.index.read();
        state.is_complete().then(|| u64::from(state.index.position_for_offset(relative)))
    }
}
