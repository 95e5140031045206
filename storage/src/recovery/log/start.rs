//! The start of the scan, and the state of the log there.

use std::io;

use super::{DamagedEnd, LiveFile, Recovery};
use crate::disk::Disk;
use crate::format::epochs::EpochCache;
use crate::format::layout::segment_name;
use crate::format::segment_header::Seal;
use crate::journal::checkpoint::{LogRecord, RecordedProducers};
use crate::producers::ProducerStates;
use crate::recovery::generations::void_range;
use crate::segment::{Replay, newest_snapshot};

/// Where the scan begins.
pub(super) struct ScanStart {
    /// The segment.
    pub(super) number: usize,
    /// Describes the batches of the segment that come before the scan.
    pub(super) seal: Seal,
}

impl<D: Disk> Recovery<'_, D> {
    /// Chooses the start of the scan, and finds the seals of the segments before it.
    pub(super) fn choose_start(&mut self) -> io::Result<Result<ScanStart, DamagedEnd>> {
        let recorded = self.recorded_end();
        let start = match recorded {
            Some((active_base, seal)) => match self.start_at_checkpoint(active_base, seal) {
                Some(start) => start,
                None => {
                    let path = format!("{}/{}", self.dir, segment_name(active_base));
                    let reason = format!("{path} is missing or too short");
                    return Ok(Err(self.damaged_end(seal.next_offset, reason)));
                }
            },
            None => self.start_after_truncation(),
        };
        for number in 0..start.number {
            let limit = self.live[number + 1].identity.base_offset;
            self.live[number].seal = Some(self.find_seal(number, limit)?);
        }
        // The checkpoint covers its active segment and those before it. Of the others, not even the
        // header is known to be on the disk.
        let start_base = self.live[start.number].identity.base_offset;
        let is_recorded = recorded.is_some_and(|(active_base, _)| active_base == start_base);
        for live in self.live.iter_mut().skip(start.number + usize::from(is_recorded)) {
            live.needs_sync = true;
            self.names_changed = true;
        }
        Ok(Ok(start))
    }

    /// The base offset of the segment that was active at the checkpoint, and its end there. None if
    /// the log was truncated before that end, or if the state file has the epochs up to a later
    /// truncation.
    fn recorded_end(&self) -> Option<(i64, Seal)> {
        let record = self.record.as_ref()?;
        let saved = record.generation + 1..=self.state.as_ref().map_or(0, |state| state.generation);
        if self.live.iter().any(|live| saved.contains(&live.identity.generation)) {
            return None;
        }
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

    /// `None` if records that were appended after the checkpoint may be lost with the segment's end.
    fn start_at_checkpoint(&self, active_base: i64, seal: Seal) -> Option<ScanStart> {
        let is_active = |live: &LiveFile| live.identity.base_offset == active_base;
        let active = self.live.iter().position(is_active);
        if let Some(number) = active.filter(|number| self.live[*number].len >= seal.end_position) {
            return Some(ScanStart { number, seal });
        }
        let next =
            self.live.iter().position(|live| live.identity.base_offset >= seal.next_offset)?;
        let needed = self.lowest_start().max(seal.next_offset);
        (self.live[next].identity.base_offset <= needed).then(|| self.start_of(next))
    }

    /// After a truncation, everything from the cut on is unknown.
    fn start_after_truncation(&self) -> ScanStart {
        let number = self.record.as_ref().and_then(|record| {
            let void = void_range(&self.identities, record.generation);
            self.live.iter().position(|live| void.contains(live.identity.base_offset))
        });
        // A power failure can bring back some of the segments that retention has removed.
        let is_deleted = |next: &&LiveFile| {
            self.is_checkpoint_lost && next.identity.base_offset <= self.lowest_start()
        };
        let deleted = self.live.iter().skip(1).take_while(is_deleted).count();
        self.start_of(number.unwrap_or(deleted))
    }

    fn start_of(&self, number: usize) -> ScanStart {
        ScanStart { number, seal: Seal::empty(self.live[number].identity.base_offset) }
    }

    pub(super) fn producers_before(&mut self, start: &ScanStart) -> io::Result<ProducerStates> {
        let record =
            self.record.as_ref().filter(|record| record.end_offset == Some(start.seal.next_offset));
        if let Some(LogRecord { producers: RecordedProducers::Inline(producers), .. }) = record {
            return Ok(producers.clone());
        }
        let is_valid =
            |generation, offset| void_range(&self.identities, generation).keeps_all_below(offset);
        let snapshot = newest_snapshot(self.disk(), &self.dir, start.seal.next_offset, is_valid);
        let segments = self.live.iter().map(|live| (live.identity.base_offset, live.dirty_from));
        let offsets = self.log_start()..start.seal.next_offset;
        let mut replay = Replay::new(snapshot, segments, offsets, self.now_ms);
        for number in 0..=start.number {
            let LiveFile { identity, seal, .. } = self.live[number];
            let seal = seal.filter(|_| number < start.number).unwrap_or(start.seal);
            if replay.needs(identity.base_offset..seal.next_offset) {
                replay.add(self.open(number), identity.base_offset, &seal)?;
            }
        }
        Ok(replay.finish())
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
}
