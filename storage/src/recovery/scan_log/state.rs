//! Loads `partition.state`, and replaces what is lost with it.

use std::io;

use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::start::ScanStart;
use super::{FIRST, Recovery};
use crate::doubt::Doubt;
use crate::epochs::EpochCache;
use crate::file::{Disk, is_unreadable};
use crate::layout::STATE_FILE;
use crate::partition_state::{PartitionState, PartitionStateError};
use crate::recovery::generations::void_range;
use crate::scan::{HeaderScan, ScanError};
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

    /// If the state file is lost, reads the epochs before `start` from the batches.
    pub(super) fn restore_epochs(&mut self, start: &ScanStart) -> io::Result<()> {
        if !self.is_state_lost && !self.is_state_behind() {
            return Ok(());
        }
        self.raise_doubt(Doubt::Damaged)?;
        self.is_changed = true;
        let mut starts = self.known_epochs().starts().to_vec();
        let mut found = EpochCache::default();
        for number in 0..=start.number {
            let seal =
                if number == start.number { Some(start.seal) } else { self.live[number].seal };
            let Some(seal) = seal else { continue };
            let file = self.open(number)?;
            let mut scan = HeaderScan::new(&*file, FIRST, seal.end_position);
            loop {
                match scan.next_batch() {
                    Ok(Some(batch)) => {
                        found.assign(batch.header.partition_leader_epoch, batch.header.base_offset);
                    }
                    Err(ScanError::Io(error)) if !is_unreadable(&error) => return Err(error),
                    // Readers of the batches detect and report the corruption.
                    Ok(None) | Err(_) => break,
                }
            }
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
        Ok(())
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
