//! The segment that a log appends to: its space, its writes, and when it is full.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use varve_protocol::records::{BatchHeader, HEADER_BYTES};
use varve_protocol::vocabulary::Offset;

use super::files::{LogFiles, WriteError};
use crate::config::LogConfig;
use crate::disk::{DirectoryFailed, Disk, DiskFile, is_full};
use crate::format::epochs::EpochStart;
use crate::format::scan::{ScannedBatch, headers_crc_append};
use crate::format::segment_header::{FIRST_POSITION, JUMP_POSITION, Jumps, Seal, written_ms};
use crate::journal::MarkedBatch;
use crate::segment::Segment;

/// Space is allocated in multiples of this.
const BLOCK_BYTES: u64 = 4096;

/// The segment that is open for appends.
#[derive(Debug)]
pub(crate) struct ActiveSegment<D: Disk> {
    segment: Arc<Segment<D>>,
    /// The size of the space that is allocated for it.
    allocated: u64,
    /// The end of leftovers of a failed write behind the segment's end.
    torn_end: u64,
    headers_crc: u32,
    /// The jumps that this process has written.
    jumps: Jumps,
    /// The batches for the next flush. Invariant: their segments have the generation of `segment`.
    unflushed: Vec<MarkedBatch>,
    /// The data from here on is not in `unreported` yet.
    unreported_from: u64,
    /// See [`Self::take_appended_ranges`]. It includes ranges of earlier segments.
    unreported: Vec<AppendedRange<D>>,
    /// See [`Self::take_appended_bytes`].
    appended_bytes: u64,
    /// When it got its first batch, by the broker's clock; none if it is empty.
    first_append_ms: Option<i64>,
}

impl<D: Disk> ActiveSegment<D> {
    /// Continues a segment whose file has `allocated` bytes.
    pub(super) fn new(segment: Arc<Segment<D>>, allocated: u64, now_ms: i64) -> Self {
        // Recovery may have taken it from a record's timestamp, which can have any value.
        let plausible = |first: i64| if first > 0 { first.min(now_ms) } else { now_ms };
        Self {
            allocated,
            torn_end: 0,
            headers_crc: segment.headers_crc(),
            jumps: Jumps::default(),
            unflushed: Vec::new(),
            unreported_from: segment.end_position(),
            unreported: Vec::new(),
            appended_bytes: 0,
            first_append_ms: segment.first_append_ms().map(plausible),
            segment,
        }
    }

    /// Continues with an empty segment.
    pub(super) fn replace(&mut self, segment: Arc<Segment<D>>, allocated: u64, now_ms: i64) {
        self.report_rest();
        let unreported = std::mem::take(&mut self.unreported);
        let appended_bytes = self.appended_bytes;
        if segment.generation != self.segment.generation {
            self.unflushed.clear();
        }
        let unflushed = self.take_unflushed();
        *self =
            Self { unflushed, unreported, appended_bytes, ..Self::new(segment, allocated, now_ms) };
    }

    pub(crate) fn segment(&self) -> &Arc<Segment<D>> {
        &self.segment
    }

    pub(crate) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// A maintenance job has allocated more space for a segment.
    pub(crate) fn on_allocated(&mut self, base_offset: i64, generation: u32, allocated: u64) {
        if (self.segment.base_offset, self.segment.generation) == (base_offset, generation) {
            self.allocated = self.allocated.max(allocated);
        }
    }

    pub(crate) fn first_append_ms(&self) -> Option<i64> {
        self.first_append_ms
    }

    /// A time in the future would delay the next roll.
    pub(super) fn limit_first_append(&mut self, now_ms: i64) {
        self.first_append_ms = self.first_append_ms.map(|first| first.min(now_ms));
    }

    /// Describes the batches that the segment has now.
    pub(super) fn seal(&self) -> Seal {
        let (end_position, next_offset) = self.segment.end();
        Seal {
            end_position,
            next_offset,
            max_timestamp: self.segment.max_timestamp(),
            first_append_ms: self.first_append_ms,
            headers_crc: self.headers_crc,
            newest_ms: self.segment.newest_ms(),
        }
    }

    /// Whether the offsets of a batch, relative to the segment's, need more than 31 bits.
    pub(super) fn lacks_offsets_for(&self, header: &BatchHeader) -> bool {
        header.next_offset().0 - self.segment.base_offset > i64::from(i32::MAX)
    }

    /// Whether a batch would make the segment too large or too old. `unwritten` is the size of
    /// earlier batches that are about to be written to it.
    pub(super) fn is_full_for(
        &self,
        header: &BatchHeader,
        unwritten: u64,
        config: &LogConfig,
        now_ms: i64,
    ) -> bool {
        let size = self.segment.size_bytes() + unwritten + header.size() as u64;
        let is_old = |first: i64| now_ms.saturating_sub(first) >= config.segment_ms;
        size > u64::from(config.segment_bytes_max())
            || self.first_append_ms.is_some_and(is_old)
            || self.segment.index_bytes() >= config.segment_index_bytes as usize
    }

    /// Writes batches after the end, without publishing them. `pieces` are their bytes, and `latest`
    /// is the log's newest epoch. After an error, no later scan takes the data for a batch.
    pub(super) fn write<'a>(
        &mut self,
        files: &LogFiles<D>,
        headers: impl Iterator<Item = &'a BatchHeader> + Clone,
        pieces: &[&[u8]],
        latest: Option<EpochStart>,
        config: &LogConfig,
    ) -> Result<(), WriteError> {
        let position = self.segment.end_position();
        let end = position + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.erase_torn(files)?;
        self.allocate_to(files, end, config)?;
        let file = self.file(files)?;
        let noted = self.write_jumps(&file, headers, latest);
        match noted.and_then(|()| file.write_at(position, pieces)) {
            Ok(()) => Ok(()),
            Err(error) if is_full(&error) => {
                self.torn_end = end;
                self.erase_torn(files).and(Err(WriteError::DiskFull))
            }
            Err(error) => Err(files.failed("write", &error).into()),
        }
    }

    /// Adds the next written batch to the segment's index and published end. `head` is its
    /// encoded header.
    pub(super) fn publish(
        &mut self,
        header: &BatchHeader,
        head: &[u8; HEADER_BYTES],
        config: &LogConfig,
        now_ms: i64,
    ) -> ScannedBatch {
        let batch = ScannedBatch { position: self.segment.end_position(), header: *header };
        self.headers_crc = headers_crc_append(self.headers_crc, head);
        self.segment.publish(&batch, self.headers_crc, config.index_interval_bytes);
        self.segment.note_written(written_ms(header, now_ms));
        self.first_append_ms.get_or_insert(now_ms);
        self.appended_bytes += header.size() as u64;
        // No flush takes cached batches.
        if !config.write_caching {
            self.unflushed.push(MarkedBatch { base_offset: header.base_offset.0, crc: header.crc });
        }
        batch
    }

    /// Takes the batches for the mark of a flush.
    pub(crate) fn take_unflushed(&mut self) -> Vec<MarkedBatch> {
        std::mem::take(&mut self.unflushed)
    }

    /// Takes the number of bytes that the log has appended since the last call.
    pub(crate) fn take_appended_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.appended_bytes)
    }

    /// Takes what was appended since the last call. Data of the active segment is left for later
    /// calls until it has at least `bytes_min`.
    pub(crate) fn take_appended_ranges(&mut self, bytes_min: u64) -> Vec<AppendedRange<D>> {
        let end = self.segment.end_position();
        if end >= self.unreported_from.saturating_add(bytes_min) {
            self.report_rest();
        }
        std::mem::take(&mut self.unreported)
    }

    fn report_rest(&mut self) {
        let end = self.segment.end_position();
        // A truncation may have lowered the end.
        if end > self.unreported_from {
            let positions = self.unreported_from..end;
            let segment = Arc::downgrade(&self.segment);
            self.unreported.push(AppendedRange { segment, positions });
            self.unreported_from = end;
        }
    }

    fn file(&self, files: &LogFiles<D>) -> Result<Arc<D::File>, DirectoryFailed> {
        self.segment.file().map_err(|error| files.failed("open", &error))
    }

    /// Writes the jump sector, if the batches that are about to be appended change it.
    fn write_jumps<'a>(
        &mut self,
        file: &D::File,
        headers: impl Iterator<Item = &'a BatchHeader> + Clone,
        latest: Option<EpochStart>,
    ) -> io::Result<()> {
        let Self { segment, jumps, headers_crc, .. } = self;
        let log_end = Offset(segment.next_offset());
        let mut position = segment.end_position();
        let mut crc = *headers_crc;
        let is_current = !jumps.truncate(position) && !jumps.is_empty();
        let latest = latest.filter(|latest| is_current && latest.start_offset < log_end);
        let mut expected = latest.map(|latest| (log_end, latest.epoch));
        // Most appends have no jump, so the checksum is extended only when one is found.
        let mut earlier = headers.clone();
        let mut covered = None;
        for (number, header) in headers.enumerate() {
            if expected != Some((header.base_offset, header.partition_leader_epoch)) {
                for earlier in earlier.by_ref().take(number - covered.unwrap_or(0)) {
                    position += earlier.size() as u64;
                    crc = headers_crc_append(crc, &earlier.encode());
                }
                jumps.push(header, position, crc);
                covered = Some(number);
            }
            expected = Some((header.next_offset(), header.partition_leader_epoch));
        }
        covered.map_or(Ok(()), |_| file.write_at(JUMP_POSITION, &[&jumps.encode()]))
    }

    /// Erases the data that a failed write has left after the segment's end. On a full disk even
    /// that can fail. The next append then tries again before it writes.
    fn erase_torn(&mut self, files: &LogFiles<D>) -> Result<(), WriteError> {
        let position = self.segment.end_position();
        if self.torn_end <= position {
            return Ok(());
        }
        let file = self.file(files)?;
        let to = file.len().unwrap_or(self.torn_end).min(self.torn_end);
        file.erase(position, to, false).map_err(|error| files.write_error("erase", &error))?;
        self.torn_end = 0;
        Ok(())
    }

    /// Allocates space up to `end`. The step grows with the segment: an idle partition has one or
    /// two pages, a busy one gets megabytes at once. For fast logs, maintenance allocates space
    /// ahead.
    fn allocate_to(
        &mut self,
        files: &LogFiles<D>,
        end: u64,
        config: &LogConfig,
    ) -> Result<(), WriteError> {
        if end <= self.allocated {
            return Ok(());
        }
        let step_max = u64::from(files.context().allocation_step_bytes_max());
        let used = self.segment.size_bytes();
        let limit = u64::from(config.segment_bytes_max()) + FIRST_POSITION;
        let limit = limit.next_multiple_of(BLOCK_BYTES);
        let exact = end.next_multiple_of(BLOCK_BYTES);
        // A segment can outgrow its settings; see `Log::has_room_to_roll`.
        let limit = if used > limit { u64::MAX } else { limit };
        let ahead = (end + used.min(step_max)).next_multiple_of(BLOCK_BYTES).min(limit).max(exact);
        let guard = files.disk().space_guard();
        let has_room = guard.has_room_for(ahead.saturating_sub(self.allocated));
        let requested = if has_room { ahead } else { exact };
        let file = self.file(files)?;
        let mut allocated = file.allocate(requested).map(|()| requested);
        if allocated.as_ref().is_err_and(is_full) && requested > exact {
            allocated = file.allocate(exact).map(|()| exact);
        }
        let allocated = allocated.map_err(|error| files.write_error("allocation", &error))?;
        guard.on_allocated(files.disk(), allocated.saturating_sub(self.allocated));
        self.allocated = allocated;
        Ok(())
    }
}

/// Appended data in one segment.
#[derive(Debug)]
pub(crate) struct AppendedRange<D: Disk> {
    /// A strong reference would delay the removal of deleted segments.
    pub(crate) segment: Weak<Segment<D>>,
    pub(crate) positions: Range<u64>,
}
