//! Reading and checking the batches after the checkpoint.

use std::io;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::start::ScanStart;
use super::{DamagedEnd, Recovery};
use crate::doubt::Doubt;
use crate::epochs::EpochCache;
use crate::file::{Disk, DiskFile, is_full};
use crate::producer_state::ProducerStates;
use crate::scan::{CheckedScan, ScanError, is_damage};
use crate::segment_header::Seal;
use crate::set_aside::{SetAside, SetAsideReason};

/// The state of the log at the end of the scan.
pub(super) struct ScannedLog {
    /// The seal of the segment that becomes the active one.
    pub(super) seal: Seal,
    pub(super) log_end: i64,
    pub(super) producers: ProducerStates,
    pub(super) epochs: EpochCache,
    pub(super) closed: Vec<ClosedSegment>,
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
        };
        let mut number = start.number;
        loop {
            let next_base = self.live.get(number + 1).map(|next| next.identity.base_offset);
            self.scan_segment(number, next_base.unwrap_or(i64::MAX), &mut scanned)?;
            if next_base != Some(scanned.seal.next_offset) {
                break;
            }
            self.close_segment(number, &mut scanned);
            number += 1;
        }
        let (Seal { end_position, next_offset: offset, .. }, start) =
            (scanned.seal, self.log_start());
        if self.gap_before(0).is_some() && scanned.epochs.epoch_at(Offset(start)).is_none() {
            let reason = format!("{}: the first segments and their epochs are missing", self.dir);
            let durable_end = self.durable_end_at_least(offset);
            return Ok(Err(DamagedEnd { durable_end, ..self.damaged_end(start, reason) }));
        }
        if self.was_durable(offset) {
            let reason = format!(
                "{}: no valid batch at position {end_position} for offset {offset}, which was \
                 acknowledged",
                self.live[number].path
            );
            let end = self.damaged_end(offset, reason);
            return Ok(Err(DamagedEnd { position: Some(end_position), ..end }));
        }
        self.cut(number, &scanned.seal)?;
        scanned.log_end = offset;
        scanned.epochs.truncate_from_end(Offset(offset.saturating_add(1)));
        Ok(Ok(scanned))
    }

    /// Reads the batches of a segment, up to the first one that is invalid or not below `limit`.
    fn scan_segment(
        &mut self,
        number: usize,
        limit: i64,
        scanned: &mut ScannedLog,
    ) -> io::Result<()> {
        let ScannedLog { seal, producers, epochs, .. } = scanned;
        self.uncache(number, seal.end_position)?;
        let (file, appended_ms) = (self.open(number)?, self.appended_ms(number));
        let base_offset = self.live[number].identity.base_offset;
        let mut scanned_bytes = 0;
        let mut scan = CheckedScan::new(&*file, seal.end_position, self.live[number].len);
        while let Some(batch) = scan.next_batch()? {
            let header = &batch.header;
            let epoch = header.partition_leader_epoch;
            // The state file may know epochs that began later than this batch.
            let least = epochs.epoch_at(header.base_offset);
            let is_next = header.base_offset.0 >= seal.next_offset
                && header.next_offset().0 <= limit
                && least.is_none_or(|least| epoch >= least || epoch.0 < 0);
            if !is_next {
                break;
            }
            // The scan has just checked the CRC, so the batch is not corrupt.
            if let Err(ScanError::Io(error)) =
                producers.apply_stored((&*file, base_offset), &batch, self.now_ms)
            {
                return Err(error);
            }
            epochs.assign(epoch, header.base_offset);
            scanned_bytes += header.size() as u64;
            seal.extend(&batch, appended_ms);
        }
        self.scanned_bytes += scanned_bytes;
        let is_unsynced = self.synced_end.is_none_or(|end| seal.next_offset > end);
        self.live[number].needs_sync |= scanned_bytes > 0 && is_unsynced;
        Ok(())
    }

    /// The segment is complete: the next one begins where it ends.
    fn close_segment(&mut self, number: usize, scanned: &mut ScannedLog) {
        let live = &mut self.live[number];
        let end_offset = scanned.seal.next_offset;
        let seal = std::mem::replace(&mut scanned.seal, Seal::empty(end_offset));
        live.needs_sync |= live.seal.is_none();
        live.seal = Some(seal);
        let snapshot = scanned.producers.snapshot(end_offset, live.identity.generation);
        scanned.closed.push(ClosedSegment { number, seal, snapshot });
    }

    /// Ends the log where the scan ended, in segment `number`. Removes later segments, and erases
    /// the rest of this one, so that no later scan can take it for data.
    fn cut(&mut self, number: usize, seal: &Seal) -> io::Result<()> {
        let file = self.open(number)?;
        let has_rest = match file.has_data_from(seal.end_position) {
            Err(error) if is_damage(&error) => true,
            has_rest => has_rest?,
        };
        if !has_rest && number + 1 == self.live.len() {
            return Ok(());
        }
        self.raise_doubt(Doubt::TornEnd)?;
        self.is_torn = true;
        if self.doubt == Some(Doubt::Damaged) {
            match self.set_aside_rest(number, seal.end_position) {
                // The disk needs the space.
                Err(error) if is_full(&error) => {}
                set_aside => set_aside?,
            }
        }
        for live in self.live.drain(number + 1..).collect::<Vec<_>>() {
            self.disk().remove(&live.path)?;
            self.names_changed = true;
        }
        if has_rest {
            let live = &mut self.live[number];
            file.erase(seal.end_position, live.len, false)?;
            live.needs_sync = true;
        }
        Ok(())
    }

    /// Sets everything aside that follows `position` in segment `number`. In a damaged log, these
    /// bytes may have been confirmed.
    fn set_aside_rest(&self, number: usize, position: u64) -> io::Result<()> {
        let now = TimestampMs(self.now_ms);
        let mut item = SetAside::create(self.disk(), SetAsideReason::Corrupt, &self.dir, now)?;
        item.copy_batches(&self.live[number].path, position..u64::MAX)?;
        for live in &self.live[number + 1..] {
            item.link(&live.path)?;
        }
        item.finish().map(drop)
    }
}
