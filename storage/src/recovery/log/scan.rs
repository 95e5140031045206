//! Reads and checks the batches after the checkpoint.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::Offset;

use super::damaged_end::{DamagedEnd, RecoverError};
use super::expected::Expected;
use super::files::{SegmentFile, SegmentFiles};
use super::header_check::HeaderCheck;
use super::start::ScanStart;
use crate::disk::{Disk, DiskFile};
use crate::format::doubt::Doubt;
use crate::format::epochs::EpochCache;
use crate::format::scan::{CheckedScan, ScanError, is_damage};
use crate::format::segment_header::{JUMP_POSITION, Jumps, Seal};
use crate::log::RolledSegment;
use crate::producers::ProducerStates;
use crate::segment::Segment;

/// The state of the log up to the last valid batch.
pub(super) struct ScannedLog {
    /// The segment that contains the end.
    number: usize,
    seal: Seal,
    producers: ProducerStates,
    epochs: EpochCache,
    closed: Vec<ClosedSegment>,
    bytes: u64,
}

/// A segment that the scan found complete.
struct ClosedSegment {
    number: usize,
    seal: Seal,
    /// The producers at its end, as a snapshot file.
    snapshot: Option<Vec<u8>>,
    /// The discarded batches may be needed for a checksum, until the new seal is durable.
    is_truncated: bool,
}

impl ScannedLog {
    /// Reads and checks everything from `start` on.
    pub(super) fn scan<D: Disk>(
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
        start: &ScanStart,
    ) -> Result<Self, RecoverError> {
        let mut scanned = Self {
            number: start.number(),
            seal: start.seal(),
            producers: start.read_producers(files, expected)?,
            epochs: expected.epochs(),
            closed: Vec::new(),

            bytes: 0,
        };
        loop {
            let next_base = files.segments().get(scanned.number + 1).map(SegmentFile::base_offset);
            scanned.scan_segment(files, expected, next_base.unwrap_or(i64::MAX))?;
            if next_base != Some(scanned.seal.next_offset) {
                return Ok(scanned);
            }
            scanned.close_segment(files);
        }
    }

    /// Checks that the log has all durable records, and removes whatever follows the end. Returns
    /// whether there was such a torn tail.
    pub(super) fn check_end<D: Disk>(
        &mut self,
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
    ) -> Result<bool, RecoverError> {
        let start = expected.log_start(files.segments());
        let end = self.seal.next_offset;
        if expected.gap_before(files.segments(), 0).is_some()
            && self.epochs.epoch_at(Offset(start)).is_none()
        {
            let dir = files.dir().path();
            let reason = format!("{dir}: the first segments and their epochs are missing");
            return Err(DamagedEnd::at(start, reason).with_durable_end(end).into());
        }
        let has_rest = match files.open(self.number)?.has_data_from(self.seal.end_position) {
            Err(error) if is_damage(&error) => true,
            has_rest => has_rest?,
        };
        if expected.was_durable(end) {
            return Err(DamagedEnd::after(&files.segments()[self.number], &self.seal).into());
        }
        let is_torn = has_rest || self.number + 1 < files.segments().len();
        if is_torn {
            self.remove_tail(files)?;
        }
        self.epochs.truncate_from_end(Offset(end.saturating_add(1)));
        Ok(is_torn)
    }

    /// The end of the segment that becomes the active one.
    pub(super) fn end(&self) -> Seal {
        self.seal
    }

    /// The size of the batches that were checked.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the producers and the epochs at the end, and the segments that need a seal. `segments`
    /// has one segment for each file.
    pub(super) fn finish<D: Disk>(
        self,
        segments: &[Arc<Segment<D>>],
    ) -> (ProducerStates, EpochCache, Vec<RolledSegment<D>>) {
        let rolled = self.closed.into_iter().map(
            |ClosedSegment { number, seal, snapshot, is_truncated }| {
                let segment = Arc::clone(&segments[number]);
                RolledSegment { segment, seal, snapshot, is_truncated }
            },
        );
        (self.producers, self.epochs, rolled.collect())
    }

    /// Reads the batches of the last segment, up to the first one that is invalid, unconfirmed or not below `limit`.
    fn scan_segment<D: Disk>(
        &mut self,
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
        limit: i64,
    ) -> Result<(), RecoverError> {
        let Self { number, seal, producers, epochs, .. } = self;
        let number = *number;
        let log_start = expected.log_start(files.segments());
        let file = files.open_uncached(number, seal.end_position)?;
        let now_ms = files.dir().now_ms();
        let appended_ms = files.appended_ms(number);
        let segment = &files.segments()[number];
        let jumps = segment.jumps();
        let mut check = HeaderCheck::new(&*file, segment, expected);
        let mut scanned_bytes = 0;
        let mut unnoted = None;

        let mut scan = CheckedScan::new(&*file, seal.end_position, segment.len());
        while let Some(batch) = scan.next_batch()? {
            let header = &batch.header;
            let epoch = header.partition_leader_epoch;
            // The state file may know epochs that began later than this batch.
            let least = epochs.span_of(header).map(|(epoch, _)| epoch);
            if header.next_offset().0 > limit
                || header.base_offset.0 < seal.next_offset
                || least.is_some_and(|least| epoch < least && epoch.0 >= 0)
            {
                break;
            }
            let by_jumps = jumps.confirms(&batch, seal.next_offset);
            let is_before_jumps = by_jumps.is_none() && !jumps.is_empty();
            if !check.confirms(seal, &batch)? {
                // Later jumps have replaced its own, so the batch may have been synced.
                if is_before_jumps {
                    return Err(DamagedEnd::after(segment, seal).into());
                }
                break;
            }
            if segment.is_journalled(&batch) && by_jumps != Some(true) && !is_before_jumps {
                unnoted = Some((*header, *seal));
            }
            // The scan has just checked the CRC, so the batch is not corrupt.
            if let Err(ScanError::Io(error)) =
                producers.apply_stored(&*file, segment.base_offset(), &batch, now_ms)
            {
                return Err(error.into());
            }
            let is_jump = header.base_offset.0 != seal.next_offset || epochs.latest().is_none();
            // Below the log start, a batch may have no known epoch to compare its own with.
            if least.is_some() || is_jump || header.next_offset().0 > log_start {
                epochs.assign_batch(header, Offset(seal.next_offset));
            }
            scanned_bytes += header.size() as u64;
            seal.extend(&batch, appended_ms);
        }
        // A power failure can remove the jump of a journalled batch. A start without a checkpoint
        // needs it.
        if let Some((header, before)) = unnoted {
            let mut jumps = Jumps::default();
            jumps.push(&header, before.end_position, before.headers_crc);
            file.write_at(JUMP_POSITION, &[&jumps.encode()])?;
        }
        if scanned_bytes > 0 && !expected.is_synced_to(seal.next_offset) {
            files.require_sync(number);
        }
        self.bytes += scanned_bytes;
        Ok(())
    }

    /// Continues with the next segment, which begins where this one ends.
    fn close_segment<D: Disk>(&mut self, files: &mut SegmentFiles<'_, D>) {
        let number = self.number;
        let end_offset = self.seal.next_offset;
        let seal = std::mem::replace(&mut self.seal, Seal::empty(end_offset));
        if files.segments()[number].seal().is_none() {
            files.require_sync(number);
        }
        files.set_seal(number, seal);
        let header = files.segments()[number].header();
        let snapshot = self.producers.snapshot(&header.tp, end_offset, header.generation);
        let is_truncated = !files.segments()[number + 1].header().is_rolled;
        self.closed.push(ClosedSegment { number, seal, snapshot, is_truncated });
        self.number += 1;
    }

    /// Removes later segments, and erases the rest of the last one, so that no later scan can take
    /// it for data.
    fn remove_tail<D: Disk>(&self, files: &mut SegmentFiles<'_, D>) -> io::Result<()> {
        let file = files.open(self.number)?;
        files.dir().raise_doubt(Doubt::TornEnd)?;
        let segment = &files.segments()[self.number];
        let end = DamagedEnd::after(segment, &self.seal);
        if files.dir().doubt() == Some(Doubt::Damaged) {
            // The rest may have been confirmed.
            end.set_aside_rest(files, Some(segment.base_offset()))?;
        } else {
            end.set_aside_torn(files, Some(segment.base_offset()))?;
        }
        files.remove_from(self.number + 1)?;
        file.erase(self.seal.end_position, files.segments()[self.number].len(), false)?;
        files.require_sync(self.number);
        Ok(())
    }
}
