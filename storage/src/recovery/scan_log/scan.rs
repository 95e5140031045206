//! Reading and checking the batches after the checkpoint.

use std::io;

use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::start::ScanStart;
use super::{DamagedEnd, LiveFile, Recovery};
use crate::doubt::Doubt;
use crate::epochs::EpochCache;
use crate::file::{Disk, DiskFile};
use crate::producer_state::ProducerStates;
use crate::sabotage::{self, Sabotage};
use crate::scan::{CheckedScan, ScanError, ScannedBatch, is_damage};
use crate::segment_header::{JUMP_POSITION, LastJump, SECTOR, Seal};

/// The state of the log at the end of the scan.
pub(super) struct ScannedLog {
    /// The seal of the segment that becomes the active one.
    pub(super) seal: Seal,
    pub(super) log_end: i64,
    pub(super) producers: ProducerStates,
    pub(super) epochs: EpochCache,
    pub(super) closed: Vec<ClosedSegment>,
    /// The end before the jump that may be corrupt.
    before_jump: Option<Seal>,
}

/// A segment that the scan found complete.
pub(super) struct ClosedSegment {
    pub(super) number: usize,
    pub(super) seal: Seal,
    /// The producers at its end, as a snapshot file.
    pub(super) snapshot: Option<Vec<u8>>,
}

impl<D: Disk> Recovery<'_, D> {
    /// Reads and checks everything from `start` on.
    pub(super) fn scan(&mut self, start: &ScanStart) -> io::Result<Result<ScannedLog, DamagedEnd>> {
        let mut scanned = ScannedLog {
            seal: start.seal,
            log_end: start.seal.next_offset,
            producers: self.producers_before(start)?,
            epochs: self.known_epochs(),
            closed: Vec::new(),
            before_jump: None,
        };
        let mut number = start.number;
        loop {
            let next_base = self.live.get(number + 1).map(|next| next.identity.base_offset);
            let is_refuted =
                self.scan_segment(number, next_base.unwrap_or(i64::MAX), &mut scanned)?;
            if let Some(before) = scanned.before_jump.filter(|_| is_refuted) {
                return Ok(Err(self.damaged_after(number, &before)));
            }
            if next_base != Some(scanned.seal.next_offset) {
                break;
            }
            self.close_segment(number, &mut scanned);
            number += 1;
        }
        let (offset, start) = (scanned.seal.next_offset, self.log_start());
        if self.gap_before(0).is_some() && scanned.epochs.epoch_at(Offset(start)).is_none() {
            let reason = format!("{}: the first segments and their epochs are missing", self.dir);
            let durable_end = self.durable_end_at_least(offset);
            return Ok(Err(DamagedEnd { durable_end, ..self.damaged_end(start, reason) }));
        }
        let has_rest = match self.open(number)?.has_data_from(scanned.seal.end_position) {
            Err(error) if is_damage(&error) => true,
            has_rest => has_rest?,
        };
        let is_torn = has_rest || number + 1 < self.live.len();
        if self.was_durable(offset) {
            return Ok(Err(self.damaged_after(number, &scanned.seal)));
        }
        if is_torn {
            self.cut(number, &scanned.seal)?;
        }
        scanned.log_end = offset;
        scanned.epochs.truncate_from_end(Offset(offset.saturating_add(1)));
        Ok(Ok(scanned))
    }

    fn damaged_after(&self, number: usize, end: &Seal) -> DamagedEnd {
        let (path, position, offset) = (&self.live[number].path, end.end_position, end.next_offset);
        let reason = format!("{path}: no valid batch at position {position} for offset {offset}");
        DamagedEnd { position: Some(position), ..self.damaged_end(offset, reason) }
    }

    /// Reads the batches of a segment, up to the first one that is invalid or not below `limit`.
    /// Returns whether the next batch or the [`LastJump`] shows that an earlier jump is corrupt.
    fn scan_segment(
        &mut self,
        number: usize,
        limit: i64,
        scanned: &mut ScannedLog,
    ) -> io::Result<bool> {
        let ScannedLog { seal, producers, epochs, before_jump, .. } = scanned;
        self.uncache(number, seal.end_position)?;
        let (file, appended_ms) = (self.open(number)?, self.appended_ms(number));
        let base_offset = self.live[number].identity.base_offset;
        let (mut scanned_bytes, mut is_refuted, mut last_journalled) = (0, false, None);
        let (last_jump, mut before_first_jump) = (self.live[number].last_jump, None);
        let mut scan = CheckedScan::new(&*file, seal.end_position, self.live[number].len);
        while let Some(batch) = scan.next_batch()? {
            let header = &batch.header;
            let epoch = header.partition_leader_epoch;
            // The state file may know epochs that began later than this batch.
            let least = epochs.span_of(header).map(|(epoch, _)| epoch);
            if header.next_offset().0 > limit {
                break;
            }
            let is_lower = header.base_offset.0 < seal.next_offset
                || least.is_some_and(|least| epoch < least && epoch.0 >= 0);
            is_refuted = is_lower && !may_have_torn_offset(&batch);
            let is_jump = header.base_offset.0 > seal.next_offset
                || least.map_or(epochs.latest().is_none(), |it| epoch > it);
            if is_lower || (is_jump && !self.is_known_jump(number, &batch, seal.next_offset, least))
            {
                break;
            }
            let is_journalled = self.live[number].is_journalled(&batch);
            last_journalled = is_journalled.then_some((*header, *seal)).or(last_journalled);
            *before_jump = (is_jump && !is_journalled).then_some(*seal);
            before_first_jump = before_first_jump.or(*before_jump);
            // The scan has just checked the CRC, so the batch is not corrupt.
            if let Err(ScanError::Io(error)) =
                producers.apply_stored((&*file, base_offset), &batch, self.now_ms)
            {
                return Err(error);
            }
            // Below the log start, a batch may have no known epoch to compare its own with.
            if least.is_some() || is_jump || header.next_offset().0 > self.log_start() {
                epochs.assign(epoch, header.base_offset);
            }
            scanned_bytes += header.size() as u64;
            seal.extend(&batch, appended_ms);
            if before_first_jump.is_some()
                && last_jump.is_some_and(|jump| jump.contradicts(seal))
                && !sabotage::is_on(Sabotage::TrustJumps)
            {
                *before_jump = before_first_jump;
                return Ok(true);
            }
        }
        // A power failure can remove the jump of a journalled batch. A start without a checkpoint
        // needs it.
        if let Some((header, before)) = last_journalled
            && !last_jump.is_some_and(|jump| jump.covers(&header))
        {
            let jump = LastJump::new(&header, before.end_position, before.headers_crc);
            file.write_at(JUMP_POSITION, &[&jump.encode()])?;
        }
        self.scanned_bytes += scanned_bytes;
        let is_unsynced = self.synced_end.is_none_or(|end| seal.next_offset > end);
        self.live[number].needs_sync |= scanned_bytes > 0 && is_unsynced;
        Ok(is_refuted)
    }

    /// Whether a batch that does not continue the log at `expected` and in `epoch` was written so.
    fn is_known_jump(
        &self,
        number: usize,
        batch: &ScannedBatch,
        expected: i64,
        epoch: Option<LeaderEpoch>,
    ) -> bool {
        let live = &self.live[number];
        let is_first = epoch.is_none() && batch.header.base_offset.0 == expected;
        // Compaction and repairs write whole files, without jumps.
        let is_unchecked =
            (!self.has_jumps && live.last_jump.is_none()) || live.identity.rewrite > 0;
        let is_noted = live.last_jump.map_or(is_first, |jump| jump.covers(&batch.header));
        is_unchecked
            || is_noted
            || live.is_journalled(batch)
            || sabotage::is_on(Sabotage::TrustJumps)
    }

    /// The segment is complete: the next one begins where it ends.
    fn close_segment(&mut self, number: usize, scanned: &mut ScannedLog) {
        let live = &mut self.live[number];
        let end_offset = scanned.seal.next_offset;
        let seal = std::mem::replace(&mut scanned.seal, Seal::empty(end_offset));
        live.needs_sync |= live.seal.is_none();
        live.seal = Some(seal);
        let snapshot = scanned.producers.snapshot(&self.tp, end_offset, live.identity.generation);
        scanned.closed.push(ClosedSegment { number, seal, snapshot });
    }

    /// Ends the log where the scan ended, in segment `number`. Removes later segments, and erases
    /// the rest of this one, so that no later scan can take it for data.
    fn cut(&mut self, number: usize, seal: &Seal) -> io::Result<()> {
        let file = self.open(number)?;
        self.raise_doubt(Doubt::TornEnd)?;
        self.is_torn = true;
        if self.doubt == Some(Doubt::Damaged) {
            // The rest may have been confirmed.
            self.set_aside_end(&self.damaged_after(number, seal))?;
        }
        for live in self.live.drain(number + 1..).collect::<Vec<_>>() {
            self.disk().remove(&live.path)?;
            self.names_changed = true;
        }
        let live = &mut self.live[number];
        file.erase(seal.end_position, live.len, false)?;
        live.needs_sync = true;
        Ok(())
    }
}

impl LiveFile {
    fn is_journalled(&self, batch: &ScannedBatch) -> bool {
        let index = self.journalled.partition_point(|positions| positions.end <= batch.position);
        self.journalled.get(index).is_some_and(|positions| positions.contains(&batch.position))
    }
}

/// Whether a power failure may have lost the sector with the start of the base offset. The CRC of
/// such a batch is correct.
fn may_have_torn_offset(batch: &ScannedBatch) -> bool {
    let in_first_sector = SECTOR - (batch.position % SECTOR as u64) as usize;
    let header = batch.header.encode();
    header.get(..in_first_sector).is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0))
}
