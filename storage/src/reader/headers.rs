//! Compares the headers of a segment with the checksum that they had when they were appended.

use std::io;

use crate::disk::DiskFile;
use crate::format::index::HeaderMark;
use crate::format::scan::{HeaderScan, ScanError, ScannedBatch, headers_crc_append};

/// The state of the comparison, which goes from mark to mark of an index.
pub(super) struct HeaderCheck {
    marks: Vec<HeaderMark>,
    /// The number of marks that were passed, at least 1. The current position is between the last
    /// of them and the next one.
    passed: usize,
    /// The end of the last batch.
    position: u64,
    /// The checksum of all headers before `position`.
    crc: u32,
}

impl HeaderCheck {
    /// Starts at the first mark.
    pub(super) fn new(marks: Vec<HeaderMark>) -> Self {
        let HeaderMark { position, headers_crc, .. } = marks[0];
        Self { marks, passed: 1, position, crc: headers_crc }
    }

    /// The end of the segment, if it is among the marks.
    pub(super) fn segment_end(&self) -> Option<u64> {
        self.marks.last().filter(|last| last.relative_offset.is_none()).map(|last| last.position)
    }

    /// The last mark that matched, and the next one.
    pub(super) fn around(&self) -> (HeaderMark, Option<HeaderMark>) {
        (self.marks[self.passed - 1], self.marks.get(self.passed).copied())
    }

    /// Whether the last batch ends at a mark.
    pub(super) fn is_at_mark(&self) -> bool {
        self.position == self.marks[self.passed - 1].position
    }

    /// Adds the next batch. Returns false if its end passes a mark that does not match.
    pub(super) fn take(&mut self, batch: &ScannedBatch) -> bool {
        self.crc = headers_crc_append(self.crc, &batch.header.encode());
        self.position = batch.end_position();
        let Some(mark) = self.marks.get(self.passed).filter(|mark| self.position >= mark.position)
        else {
            return true;
        };
        let fits = (self.position, self.crc) == (mark.position, mark.headers_crc);
        self.passed += usize::from(fits);
        fits
    }

    /// Continues to a position by reading only headers. Returns false if the headers do not match a
    /// mark, or do not lead to the position.
    pub(super) fn scan_to<F: DiskFile>(&mut self, file: &F, position: u64) -> io::Result<bool> {
        let mut scan = HeaderScan::new(file, self.position, position);
        loop {
            match scan.next_batch() {
                Ok(Some(batch)) if self.take(&batch) => {}
                Ok(None) => return Ok(true),
                Ok(Some(_)) | Err(ScanError::Corrupt { .. }) => return Ok(false),
                Err(ScanError::Io(error)) => return Err(error),
            }
        }
    }

    /// Continues to the next mark, unless the position is at one.
    pub(super) fn scan_to_mark<F: DiskFile>(&mut self, file: &F) -> io::Result<bool> {
        match self.marks.get(self.passed).copied() {
            _ if self.is_at_mark() => Ok(true),
            Some(mark) => self.scan_to(file, mark.position),
            None => Ok(false),
        }
    }
}
