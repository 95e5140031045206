//! Reading and checking the batches after the checkpoint.

use std::io;

use varve_protocol::vocabulary::Offset;

use super::start::ScanStart;
use super::{DamagedEnd, LiveFile, Recovery};
use crate::disk::{Disk, DiskFile};
use crate::format::doubt::Doubt;
use crate::format::epochs::EpochCache;
use crate::format::scan::{CheckedScan, ScanError, ScannedBatch, is_damage};
use crate::format::segment_header::{JUMP_POSITION, Jumps, SECTOR, Seal};
use crate::producers::ProducerStates;
use crate::sabotage::{self, Sabotage};

/// The state of the log at the end of the scan.
pub(super) struct ScannedLog {
    /// The seal of the segment that becomes the active one.
    pub(super) seal: Seal,
    pub(super) log_end: i64,
    pub(super) producers: ProducerStates,
    pub(super) epochs: EpochCache,
    pub(super) closed: Vec<ClosedSegment>,
    /// The end before the last batch, if that is a jump which nothing confirms.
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
            let limit = next_base.unwrap_or(i64::MAX);
            if let Some(before) = self.scan_segment(number, limit, &mut scanned)? {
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
    /// If an earlier batch may have a corrupt offset or epoch, returns the end before that batch.
    fn scan_segment(
        &mut self,
        number: usize,
        limit: i64,
        scanned: &mut ScannedLog,
    ) -> io::Result<Option<Seal>> {
        let ScannedLog { seal, producers, epochs, before_jump, .. } = scanned;
        self.uncache(number, seal.end_position)?;
        let (file, appended_ms) = (self.open(number)?, self.appended_ms(number));
        let live = &self.live[number];
        // Compaction and repairs write whole files, without jumps.
        let is_unchecked = (self.is_checkpoint_lost && live.jumps.is_empty())
            || live.identity.rewrite > 0
            || sabotage::is_on(Sabotage::TrustJumps);
        let (mut scanned_bytes, mut unnoted) = (0, None);
        // The end before the batches that wait for the checksum in the first jump.
        let mut before_unconfirmed = None;
        let mut scan = CheckedScan::new(&*file, seal.end_position, live.len);
        while let Some(batch) = scan.next_batch()? {
            let header = &batch.header;
            let epoch = header.partition_leader_epoch;
            // The state file may know epochs that began later than this batch.
            let least = epochs.span_of(header).map(|(epoch, _)| epoch);
            if header.next_offset().0 > limit {
                break;
            }
            if header.base_offset.0 < seal.next_offset
                || least.is_some_and(|least| epoch < least && epoch.0 >= 0)
            {
                if before_jump.is_some() && !may_have_torn_offset(&batch) {
                    return Ok(before_unconfirmed.or(*before_jump));
                }
                break;
            }
            let is_next = header.base_offset.0 == seal.next_offset;
            let is_jump = !is_next || least.map_or(epochs.latest().is_none(), |it| epoch > it);
            let confirms = live.jumps.confirms(&batch, seal.next_offset);
            let is_journalled = live.is_journalled(&batch);
            match confirms {
                Some(true) => {}
                _ if is_journalled => {
                    let is_missing = confirms.is_some() || live.jumps.is_empty();
                    unnoted = is_missing.then_some((*header, *seal)).or(unnoted);
                }
                _ if is_unchecked => {}
                None if !live.jumps.is_empty() => {
                    before_unconfirmed.get_or_insert(*seal);
                }
                None if !is_jump || (is_next && least.is_none()) => {}
                _ => break,
            }
            *before_jump = (is_jump && !is_journalled && confirms != Some(true)).then_some(*seal);
            // The scan has just checked the CRC, so the batch is not corrupt.
            if let Err(ScanError::Io(error)) =
                producers.apply_stored((&*file, live.identity.base_offset), &batch, self.now_ms)
            {
                return Err(error);
            }
            // Below the log start, a batch may have no known epoch to compare its own with.
            if least.is_some() || is_jump || header.next_offset().0 > self.log_start() {
                epochs.assign(epoch, header.base_offset);
            }
            scanned_bytes += header.size() as u64;
            seal.extend(&batch, appended_ms);
            if let Some(is_intact) =
                live.jumps.confirms_headers(seal.end_position, seal.headers_crc)
                && let Some(before) = before_unconfirmed.take()
                && !is_intact
            {
                return Ok(Some(before));
            }
        }
        // A truncation can end the segment before its first jump.
        if before_unconfirmed.is_some() && seal.next_offset != limit {
            return Ok(before_unconfirmed);
        }
        // A power failure can remove the jump of a journalled batch. A start without a checkpoint
        // needs it.
        if let Some((header, before)) = unnoted {
            let mut jumps = Jumps::default();
            jumps.push(&header, before.end_position, before.headers_crc);
            file.write_at(JUMP_POSITION, &[&jumps.encode()])?;
        }
        self.scanned_bytes += scanned_bytes;
        let is_unsynced = self.synced_end.is_none_or(|end| seal.next_offset > end);
        self.live[number].needs_sync |= scanned_bytes > 0 && is_unsynced;
        Ok(None)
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
