//! Confirms the base offset and the epoch of a batch, which its CRC does not cover.

use std::io;

use varve_sabotage::{self as sabotage, Sabotage};

use super::expected::Expected;
use super::files::SegmentFile;
use crate::disk::DiskFile;
use crate::format::scan::{HeaderScan, ScannedBatch, headers_crc_append};
use crate::format::segment_header::Seal;

/// Compares the batches of one segment with what was stored outside them: the journal, the jumps,
/// and the header checksums in the seal, the first jump and the checkpoint.
pub(super) struct HeaderCheck<'a, F> {
    file: &'a F,
    segment: &'a SegmentFile,
    expected: &'a Expected,
    /// The position of the last checksum that matches. Calculated when the first batch needs it.
    checked_end: Option<u64>,
}

impl<'a, F: DiskFile> HeaderCheck<'a, F> {
    pub(super) fn new(file: &'a F, segment: &'a SegmentFile, expected: &'a Expected) -> Self {
        Self { file, segment, expected, checked_end: None }
    }

    /// Whether `batch` is known to have the offset and epoch that it was written with. `before`
    /// describes the earlier batches. Call it in the order of the batches.
    pub(super) fn confirms(&mut self, before: &Seal, batch: &ScannedBatch) -> io::Result<bool> {
        if self.expected.is_foreign(self.segment, batch) {
            return Ok(false);
        }
        if self.segment.is_journalled(batch)
            || self.segment.jumps().confirms(batch, before.next_offset) == Some(true)
            || sabotage::is_on(Sabotage::TrustJumps)
        {
            return Ok(true);
        }
        if self.checked_end.is_none() {
            self.checked_end = Some(self.find_checked_end(before)?);
        }
        Ok(Some(batch.end_position()) <= self.checked_end)
    }

    /// Whether all batches before `end_position` are confirmed.
    pub(super) fn confirms_all(mut self, end_position: u64) -> io::Result<bool> {
        let mut seal = Seal::empty(self.segment.base_offset());
        let mut scan =
            HeaderScan::new(self.file, seal.end_position, end_position.min(self.segment.len()));
        while let Some(batch) = scan.next_intact()?
            && self.confirms(&seal, &batch)?
        {
            seal.extend(&batch, self.segment.header().created_ms);
        }
        Ok(seal.end_position == end_position)
    }

    /// Also reads the batches that a truncation has discarded, because the checksums include them.
    fn find_checked_end(&self, start: &Seal) -> io::Result<u64> {
        let record = self
            .expected
            .record()
            .filter(|record| record.active_base == self.segment.base_offset());
        let checksums = [
            self.segment.seal().map(|seal| (seal.end_position, seal.headers_crc)),
            self.segment.jumps().first_checksum(),
            record.map(|record| (record.position, record.headers_crc)),
        ];
        let last = checksums.iter().flatten().map(|(position, _)| *position).max().unwrap_or(0);
        let mut scan = HeaderScan::new(self.file, start.end_position, last.min(self.segment.len()));
        let mut headers_crc = start.headers_crc;
        let mut checked_end = start.end_position;
        while let Some(batch) = scan.next_intact()? {
            headers_crc = headers_crc_append(headers_crc, &batch.header.encode());
            if checksums.contains(&Some((batch.end_position(), headers_crc))) {
                checked_end = batch.end_position();
            }
        }
        Ok(checked_end)
    }
}
