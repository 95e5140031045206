//! Checks every batch each time it is read.
//!
//! The rule is simple on purpose. A stored position up to which a segment was already checked would
//! save work, but would prove nothing: pages leave the page cache and are read again from a disk
//! that may have become corrupt. There is one exception: a follower receives batches that this
//! process has just appended without a check, because it checks what it appends
//! ([`super::LogReader::read_for_replication`]).
//!
//! A batch's CRC does not cover its base offset, length and leader epoch. A wrong length makes the
//! CRC wrong. The leader epoch is compared with the log's epochs. The base offset must not be lower
//! than the end of the previous batch.
//!
//! A misplaced write can replace a batch by another valid one, either completely or except for its
//! first bytes. So the headers between two marks of the index are compared with the checksum that
//! they had when they were appended. This includes headers before and after the requested range. If
//! the checksum differs, nothing between the two marks is returned.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;

use varve_protocol::records::{BatchHeader, HEADER_BYTES};
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::headers::HeaderCheck;
use super::{LogShared, OffsetsChecksum};
use crate::disk::{Disk, DiskFile, ReadAhead};
use crate::format::index::HeaderMark;
use crate::format::scan::{CheckedScan, ScanSource, ScannedBatch};
use crate::segment::{Corruption, CorruptionKind, FoundBatch, Segment};

thread_local! {
    /// The buffer for reads during a check. At most 256 KiB.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The requested part of a segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct RangeLimits {
    /// The range ends before a batch that ends past this position. With `at_least_one` the first
    /// batch is always included.
    pub(super) limit: u64,
    pub(super) at_least_one: bool,
    /// The range ends before a batch with records at or past this offset.
    pub(super) upper: i64,
    /// The segment's published end.
    pub(super) segment_end: (u64, i64),
}

/// A range of complete, valid batches.
#[derive(Debug, Clone)]
pub(super) struct CheckedRange {
    /// The end of the last batch. The start of the range if there is none.
    pub(super) end: u64,
    /// The offset at which the next read continues.
    pub(super) next_offset: i64,
    /// Covers the whole read up to the end of this range.
    pub(super) checksum: OffsetsChecksum,
    /// The corruption at which the range ends, if any.
    pub(super) corruption: Option<Corruption>,
}

impl CheckedRange {
    /// A range that does not need a check. It starts with `first`, and must be one run. Otherwise
    /// the follower rejects it, and its next fetch is checked.
    pub(super) fn trusted(
        first: &BatchHeader,
        end: u64,
        next_offset: i64,
        mut checksum: OffsetsChecksum,
    ) -> Self {
        checksum.add_run(first.base_offset..Offset(next_offset), first.partition_leader_epoch);
        Self { end, next_offset, checksum, corruption: None }
    }
}

/// Checks the requested batches from `first` on, and adds them to `checksum`.
pub(super) fn check_range<D: Disk>(
    shared: &LogShared<D>,
    segment: &Arc<Segment<D>>,
    file: &D::File,
    first: FoundBatch,
    wanted: RangeLimits,
    checksum: OffsetsChecksum,
    read_ahead: Option<ReadAhead<'_>>,
) -> io::Result<CheckedRange> {
    let begin = first.batch.position;
    let marks = segment.marks(begin, wanted.limit.max(first.batch.end_position()))?;
    let headers = HeaderCheck::new(marks);
    let (mut segment_end, _) = wanted.segment_end;
    if let Some(end) = headers.segment_end() {
        // The segment may have been truncated a moment ago.
        segment_end = segment_end.min(end);
    }
    let range =
        CheckedRange { end: begin, next_offset: first.expected, checksum, corruption: None };
    if begin >= segment_end {
        return Ok(range);
    }
    // The header after the last requested batch must be read to detect the end of the range.
    let ahead_end = wanted.limit.saturating_add(HEADER_BYTES as u64);
    let source = Source { file, read_ahead: read_ahead.map(RefCell::new) };
    let scan = CheckedScan::within(&source, begin..segment_end, ahead_end, BUFFER.take());
    let verified = range.clone();
    let mut check = RangeCheck { shared, segment, scan, range, headers, verified, epoch: None };
    let result = check.run(file, wanted);
    BUFFER.set(check.scan.into_buffer());
    result.map(|()| check.range)
}

/// A file, and its read-ahead if the kernel does none.
struct Source<'a, F> {
    file: &'a F,
    read_ahead: Option<RefCell<ReadAhead<'a>>>,
}

impl<F: DiskFile> ScanSource for Source<'_, F> {
    fn fill(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(read_ahead) = &self.read_ahead {
            read_ahead.borrow_mut().load(self.file, position..position + buffer.len() as u64);
        }
        self.file.fill(position, buffer)
    }
}

struct RangeCheck<'a, D: Disk> {
    shared: &'a LogShared<D>,
    segment: &'a Arc<Segment<D>>,
    scan: CheckedScan<'a, Source<'a, D::File>>,
    range: CheckedRange,
    headers: HeaderCheck,
    /// The part whose headers are known to be valid.
    verified: CheckedRange,
    /// The epoch that was looked up last, and the offset at which it ends.
    epoch: Option<(LeaderEpoch, Offset)>,
}

impl<D: Disk> RangeCheck<'_, D> {
    fn run(&mut self, file: &D::File, wanted: RangeLimits) -> io::Result<()> {
        let fits = self.headers.scan_to(file, self.range.end)?
            && self.check_batches(wanted)?
            && self.headers.scan_to_mark(file)?;
        if !fits {
            self.set_header_corruption();
        }
        Ok(())
    }

    /// Adds the requested batches up to the first corrupt one. Returns false if the headers do not
    /// match their checksum.
    fn check_batches(&mut self, wanted: RangeLimits) -> io::Result<bool> {
        let (_, segment_next) = wanted.segment_end;
        let begin = self.range.end;
        loop {
            let position = self.scan.position();
            let expected = self.range.next_offset;
            if position >= self.scan.end() || (position >= wanted.limit && position > begin) {
                return Ok(true);
            }
            let Some(header) = self.scan.peek()? else {
                self.set_corruption(CorruptionKind::Header, None);
                return Ok(true);
            };
            let found = header.base_offset;
            if found.0 < expected || header.next_offset().0 > segment_next {
                self.set_corruption(CorruptionKind::BaseOffset { found }, None);
                return Ok(true);
            }
            if let Some(kind) = self.wrong_epoch(&header) {
                self.set_corruption(kind, Some(header.next_offset()));
                return Ok(true);
            }
            let end = position + header.size() as u64;
            let fits = end <= wanted.limit || (wanted.at_least_one && position == begin);
            if !fits || header.next_offset().0 > wanted.upper {
                return Ok(true);
            }
            if !self.scan.take(&header)? {
                // A wrong length also gives a wrong CRC. Then there is no batch at the next
                // position.
                self.set_corruption(
                    CorruptionKind::Crc { stored: header.crc },
                    Some(header.next_offset()),
                );
                return Ok(true);
            }
            self.range.end = end;
            self.range.next_offset = header.next_offset().0;
            self.range.checksum.add_batch(&header);
            if !self.headers.take(&ScannedBatch { position, header }) {
                return Ok(false);
            }
            if self.headers.is_at_mark() {
                self.verified = self.range.clone();
            }
        }
    }

    /// Ends the range before a corrupt batch.
    fn set_corruption(&mut self, kind: CorruptionKind, next_offset: Option<Offset>) {
        let position = self.range.end;
        let offset = self.range.next_offset;
        let kind = if self.scan.has_read_error() { CorruptionKind::Unreadable } else { kind };
        self.range.corruption = Some(self.corruption_at(position, offset, kind, next_offset));
    }

    /// Ends the range at the last mark up to which all headers are valid. The range may become
    /// empty. It is not known which of the later headers are valid.
    fn set_header_corruption(&mut self) {
        let (mark, next) = self.headers.around();
        let offset =
            |mark: HeaderMark| Some(self.segment.base_offset + i64::from(mark.relative_offset?));
        let from = offset(mark).unwrap_or(self.range.next_offset);
        let segment_next = || self.segment.is_sealed().then(|| self.segment.next_offset());
        let next_offset = next.and_then(offset).or_else(segment_next).map(Offset);
        let kind = CorruptionKind::Headers { end: next.unwrap_or(mark).position };
        let corruption = self.corruption_at(mark.position, from, kind, next_offset);
        self.range = CheckedRange { corruption: Some(corruption), ..self.verified };
    }

    fn corruption_at(
        &self,
        position: u64,
        offset: i64,
        kind: CorruptionKind,
        next_offset: Option<Offset>,
    ) -> Corruption {
        let log_start = self.shared.log_start().0;
        Corruption { next_offset, ..self.segment.corruption(position, offset.max(log_start), kind) }
    }

    fn wrong_epoch(&mut self, header: &BatchHeader) -> Option<CorruptionKind> {
        let base = header.base_offset;
        let found = header.partition_leader_epoch;
        if self.epoch.is_none_or(|(_, end)| base >= end) {
            // The log has no epochs below its start.
            self.epoch = self.shared.epochs().span_of(header);
        }
        let (expected, _) = self.epoch?;
        (found != expected).then_some(CorruptionKind::LeaderEpoch { expected, found })
    }
}

/// Checks a segment after a search for `offset` has failed. The search reads only headers, so the
/// first corrupt batch may be before the position where it ended.
pub(super) fn find_corruption<D: Disk>(
    shared: &LogShared<D>,
    segment: &Arc<Segment<D>>,
    file: &D::File,
    offset: i64,
) -> io::Result<Option<Corruption>> {
    let nearest = segment.nearest(offset).ok().filter(|(start, _)| *start < segment.end_position());
    let Some((start, expected)) = nearest else { return Ok(None) };
    let mut head = [0; HEADER_BYTES];
    file.fill(start, &mut head)?;
    let Ok(header) = BatchHeader::parse(&head) else {
        let offset = expected.max(shared.log_start().0);
        return Ok(Some(segment.corruption(start, offset, CorruptionKind::Header)));
    };
    let batch = ScannedBatch { position: start, header };
    let wanted = RangeLimits {
        limit: u64::MAX,
        at_least_one: true,
        upper: i64::MAX,
        segment_end: segment.end(),
    };
    let first = FoundBatch { batch, expected };
    let range =
        check_range(shared, segment, file, first, wanted, OffsetsChecksum::default(), None)?;
    Ok(range.corruption)
}
