//! The start of the scan, and the state of the log there.

use std::io;

use super::{FIRST, LiveFile, Recovery};
use crate::checkpoint::{LogRecord, RecordedProducers};
use crate::epochs::EpochCache;
use crate::file::Disk;
use crate::layout::segment_name;
use crate::log::newest_snapshot;
use crate::producer_state::ProducerStates;
use crate::recovery::generations::void_range;
use crate::scan::{HeaderScan, ScanError};
use crate::segment_header::Seal;

/// Where the scan begins.
pub(super) struct ScanStart {
    /// The segment.
    pub(super) number: usize,
    /// Describes the batches of the segment that come before the scan.
    pub(super) seal: Seal,
}

impl<D: Disk> Recovery<'_, D> {
    /// Chooses the start of the scan, and checks the segments before it.
    pub(super) fn choose_start(&mut self) -> io::Result<ScanStart> {
        let recorded = self.recorded_end();
        let start = match recorded {
            Some((active_base, seal)) => self.start_at_checkpoint(active_base, seal),
            None => self.start_after_truncation(),
        };
        if self.lacks_first_segment() {
            let first_base = self.live[0].identity.base_offset;
            let reason = format!("{}: segments before offset {first_base} are missing", self.dir);
            self.note_corruption(self.log_start()..first_base, reason);
        }
        for number in 0..start.number {
            self.check_closed_segment(number)?;
        }
        // The checkpoint covers its active segment and those before it. Of the others, not even the
        // header is known to be on the disk.
        let start_base = self.live[start.number].identity.base_offset;
        let is_recorded = recorded.is_some_and(|(active_base, _)| active_base == start_base);
        for live in self.live.iter_mut().skip(start.number + usize::from(is_recorded)) {
            live.needs_sync = true;
            self.names_changed = true;
        }
        Ok(start)
    }

    /// The base offset of the segment that was active at the checkpoint, and its end there. None if
    /// the log was truncated since.
    fn recorded_end(&self) -> Option<(i64, Seal)> {
        let record = self.record.as_ref()?;
        let seal = Seal {
            end_position: record.position,
            next_offset: record.end_offset?,
            max_timestamp: record.max_timestamp,
            first_append_ms: record.first_append_ms,
            headers_crc: record.headers_crc,
            newest_ms: record.newest_ms,
        };
        Some((record.active_base, seal))
    }

    fn start_at_checkpoint(&mut self, active_base: i64, seal: Seal) -> ScanStart {
        let is_active = |live: &LiveFile| live.identity.base_offset == active_base;
        if let Some(number) = self.live.iter().position(is_active) {
            let newest_ms = seal.newest_or(self.appended_ms(number));
            return ScanStart { number, seal: Seal { newest_ms, ..seal } };
        }
        let next = self.live.iter().position(|live| live.identity.base_offset >= seal.next_offset);
        let is_dropped =
            next == Some(0) && self.known_start().is_some_and(|start| start >= seal.next_offset);
        if !is_dropped {
            let reason = format!("{}/{} is missing", self.dir, segment_name(active_base));
            self.note_corruption(active_base..i64::MAX, reason);
        }
        self.start_of(next.unwrap_or(self.live.len() - 1))
    }

    /// After a truncation, everything from the cut on is unknown.
    fn start_after_truncation(&self) -> ScanStart {
        let number = self.record.as_ref().and_then(|record| {
            let void = void_range(&self.identities, record.generation);
            self.live.iter().position(|live| void.contains(live.identity.base_offset))
        });
        self.start_of(number.unwrap_or(0))
    }

    fn start_of(&self, number: usize) -> ScanStart {
        ScanStart { number, seal: Seal::empty(self.live[number].identity.base_offset) }
    }

    /// Makes sure that a closed segment before the scan has a seal, and that the next one follows.
    pub(super) fn check_closed_segment(&mut self, number: usize) -> io::Result<()> {
        let limit = self.live[number + 1].identity.base_offset;
        let seal = self.find_seal(number, limit)?;
        let live = &self.live[number];
        if seal.next_offset < limit && self.live[number].identity.rewrite == 0 {
            let reason = format!("{} ends at offset {}", live.path, seal.next_offset);
            if self.known_start().is_none_or(|start| limit > start) {
                self.note_corruption(seal.next_offset..limit, reason);
            }
        }
        self.live[number].seal = Some(seal);
        Ok(())
    }

    pub(super) fn producers_before(&mut self, start: &ScanStart) -> io::Result<ProducerStates> {
        let record =
            self.record.as_ref().filter(|record| record.end_offset == Some(start.seal.next_offset));
        if let Some(LogRecord { producers: RecordedProducers::Inline(producers), .. }) = record {
            return Ok(producers.clone());
        }
        let is_valid =
            |generation, offset| void_range(&self.identities, generation).keeps_all_below(offset);
        let (mut producers, from) =
            newest_snapshot(self.disk(), &self.dir, start.seal.next_offset, is_valid);
        if let Some(from) = from {
            let segments =
                self.live.iter().map(|live| (live.identity.base_offset, live.dirty_from));
            producers.forget_compacted_transactions(from, segments);
        }
        let is_after_snapshot = |end_offset| from.is_none_or(|from| end_offset > from);
        for number in 0..=start.number {
            let end = match self.live[number].seal {
                _ if number == start.number => start.seal.end_position,
                Some(seal) if is_after_snapshot(seal.next_offset) => seal.end_position,
                _ => continue,
            };
            let file = self.open(number)?;
            let log_file = (&*file, self.live[number].identity.base_offset);
            let mut scan = HeaderScan::new(&*file, FIRST, end);
            loop {
                let applied = match scan.next_batch() {
                    Ok(Some(batch)) if is_after_snapshot(batch.header.next_offset().0) => {
                        producers.apply_stored(log_file, &batch, self.now_ms)
                    }
                    Ok(Some(_)) => Ok(()),
                    Ok(None) => break,
                    Err(error) => Err(error),
                };
                match applied {
                    Ok(()) => {}
                    // Readers of the batches detect and report the corruption.
                    Err(ScanError::Corrupt { .. }) => break,
                    Err(ScanError::Io(error)) => return Err(error),
                }
            }
        }
        Ok(producers)
    }

    pub(super) fn known_epochs(&self) -> EpochCache {
        let mut epochs = EpochCache::default();
        let state = self.state.iter().flat_map(|state| &state.epochs);
        let record = self.record.iter().flat_map(|record| &record.epochs);
        for start in state.chain(record) {
            epochs.assign(start.epoch, start.start_offset);
        }
        epochs
    }

    /// The checkpoint record with which the next start would detect the same corruption again.
    pub(super) fn base_record(&self, start: &ScanStart) -> LogRecord {
        let live = &self.live[start.number];
        let epochs = self.known_epochs().starts().to_vec();
        LogRecord {
            tp: self.tp,
            generation: live.identity.generation,
            log_start: self.log_start(),
            active_base: live.identity.base_offset,
            position: start.seal.end_position,
            end_offset: Some(start.seal.next_offset),
            durable_end: self.durable_end_at_least(start.seal.next_offset),
            high_watermark: self.known_high_watermark(),
            headers_crc: start.seal.headers_crc,
            max_timestamp: start.seal.max_timestamp,
            first_append_ms: start.seal.first_append_ms,
            newest_ms: start.seal.newest_ms,
            doubt: None,
            saved_epoch: None,
            epochs,
            producers: RecordedProducers::Snapshot,
        }
    }
}
