//! Loads `partition.state`, and replaces what is lost with it.

use std::io;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::start::ScanStart;
use super::{DamagedEnd, FIRST, Recovery};
use crate::disk::{Disk, is_unreadable};
use crate::format::doubt::Doubt;
use crate::format::epochs::EpochCache;
use crate::format::layout::STATE_FILE;
use crate::format::partition_state::{PartitionState, PartitionStateError};
use crate::format::scan::{HeaderScan, ScanError};
use crate::recovery::generations::void_range;
use crate::set_aside::set_aside_corrupt;

impl<D: Disk> Recovery<'_, D> {
    /// Loads the state file. A corrupt one is set aside.
    pub(super) fn load_state(&mut self) -> io::Result<()> {
        match PartitionState::load(self.disk(), &self.dir) {
            Ok(state) => self.state = state,
            Err(PartitionStateError::Io(error)) if !is_unreadable(&error) => return Err(error),
            Err(_) => {
                self.raise_doubt(Doubt::Damaged)?;
                self.is_state_lost = true;
                let path = format!("{}/{STATE_FILE}", self.dir);
                set_aside_corrupt(self.disk(), &path, TimestampMs(self.now_ms))?;
            }
        }
        Ok(())
    }

    /// Sets segments aside that are older than the state file says. Their offsets become a gap.
    pub(super) fn set_aside_outdated(&mut self) -> io::Result<()> {
        for live in std::mem::take(&mut self.live) {
            let identity = &live.identity;
            if identity.rewrite >= self.rewrite_min(identity.base_offset, identity.generation) {
                self.live.push(live);
                continue;
            }
            self.raise_doubt(Doubt::Damaged)?;
            self.open = None;
            set_aside_corrupt(self.disk(), &live.path, TimestampMs(self.now_ms))?;
        }
        Ok(())
    }

    /// If the state file is older than a segment, other segments may be old copies too. The log then
    /// has no cleaned end, so that a follower copies it again.
    pub(super) fn check_cleaned_end(&mut self) -> io::Result<()> {
        if self.live.iter().any(|live| live.cleaned_end > self.cleaned_end()) {
            self.raise_doubt(Doubt::Damaged)?;
            self.state.iter_mut().for_each(|state| state.cleaned_end = 0);
        }
        Ok(())
    }

    pub(super) fn cleaned_end(&self) -> i64 {
        self.state.as_ref().map_or(0, |state| state.cleaned_end)
    }

    pub(super) fn rewrite_min(&self, base_offset: i64, generation: u32) -> u32 {
        self.state.as_ref().map_or(0, |state| state.rewrite_min(base_offset, generation))
    }

    /// If the state file is lost, reads the epochs before `start` from the batches. If an epoch may
    /// start in an unreadable range, no copy could be verified, so the log ends before that range.
    pub(super) fn restore_epochs(&mut self, start: &ScanStart) -> io::Result<Option<DamagedEnd>> {
        if !self.is_state_lost && !self.is_state_behind() {
            return Ok(None);
        }
        self.raise_doubt(Doubt::Damaged)?;
        self.is_changed = true;
        let mut starts = self.known_epochs().starts().to_vec();
        let mut found = EpochCache::default();
        // The end of the last batch, and the offset to cut at if unreadable offsets follow it.
        let (mut end, mut cut) = (self.log_start(), None);
        for number in 0..=start.number {
            let base_offset = self.live[number].identity.base_offset;
            cut = cut.or((end < base_offset).then_some(end));
            let seal =
                if number == start.number { Some(start.seal) } else { self.live[number].seal };
            let Some(seal) = seal else { continue };
            let file = self.open(number)?;
            let mut scan = HeaderScan::new(&*file, FIRST, seal.end_position);
            loop {
                match scan.next_batch() {
                    Ok(Some(batch)) => {
                        let header = batch.header;
                        let is_new =
                            found.assign(header.partition_leader_epoch, header.base_offset);
                        if let Some(offset) = cut.take().filter(|_| is_new) {
                            return Ok(Some(self.lost_epochs(offset)));
                        }
                    }
                    Err(ScanError::Io(error)) if !is_unreadable(&error) => return Err(error),
                    Err(_) => break cut = cut.or(Some(base_offset)),
                    Ok(None) => break,
                }
            }
            end = seal.next_offset;
        }
        let is_known = |offset: &i64| starts.first().is_some_and(|it| it.start_offset.0 <= *offset);
        if let Some(offset) = cut.filter(|offset| !is_known(offset)) {
            return Ok(Some(self.lost_epochs(offset)));
        }
        starts.extend_from_slice(found.starts());
        starts.sort();
        let mut epochs = EpochCache::default();
        for known in starts {
            epochs.assign(known.epoch, known.start_offset);
        }
        epochs.truncate_from_start(Offset(self.log_start()));
        // The next checkpoint contains all epochs, because the state file has none.
        if let Some(state) = &mut self.state {
            state.epochs.clear();
        }
        if let Some(record) = &mut self.record {
            record.epochs = epochs.starts().to_vec();
        }
        Ok(None)
    }

    fn lost_epochs(&self, offset: i64) -> DamagedEnd {
        let reason =
            format!("{}: records from offset {offset} on and their epochs are lost", self.dir);
        self.damaged_end(offset, reason)
    }

    /// Whether the checkpoint relies on epochs that the state file does not have.
    fn is_state_behind(&self) -> bool {
        let Some(record) = &self.record else { return false };
        let Some(saved) = record.saved_epoch else { return false };
        let Some(state) = &self.state else { return true };
        let is_truncated =
            void_range(&self.identities, record.generation).contains(saved.start_offset.0);
        !is_truncated && state.epochs.last().is_none_or(|last| last.epoch < saved.epoch)
    }
}
