//! Which logs start to write their page cache to the disk; see `disk/write_back.rs`.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::TopicIdPartition;

use super::job::Work;
use crate::disk::Disk;
use crate::log::Log;
use crate::shard::tracked_map::TrackedMap;

/// A log that receives little is written back once in this many turns.
const TURNS: usize = 5;

/// The schedule of write-back. One job runs at a time.
#[derive(Debug, Default)]
pub(super) struct WriteBacks {
    is_in_flight: bool,
    /// Logs that may have something to write back.
    due: BTreeSet<TopicIdPartition>,
    /// Counts the calls of maintenance.
    turn: usize,
}

impl WriteBacks {
    pub(super) fn add(&mut self, tp: TopicIdPartition) {
        self.due.insert(tp);
    }

    /// The job has run.
    pub(super) fn end(&mut self) {
        self.is_in_flight = false;
    }

    /// Starts to write what was appended a moment ago, so that the sync of the next checkpoint finds
    /// little to do and no flush waits behind it.
    pub(super) fn take_due<D: Disk>(
        &mut self,
        logs: &TrackedMap<TopicIdPartition, Log<D>>,
    ) -> Option<Work<D>> {
        if self.is_in_flight || self.due.is_empty() {
            return None;
        }
        let due = std::mem::take(&mut self.due);
        self.begin(due.iter().filter_map(|tp| logs.get(tp)), false)
    }

    /// Logs that receive little each, of which there may be thousands, take turns: each is written
    /// back every few seconds, and a checkpoint does not find all of them at once.
    pub(super) fn take_rest<D: Disk>(
        &mut self,
        logs: &TrackedMap<TopicIdPartition, Log<D>>,
    ) -> Option<Work<D>> {
        self.turn = self.turn.wrapping_add(1);
        if self.is_in_flight {
            return None;
        }
        self.begin(logs.values().skip(self.turn % TURNS).step_by(TURNS), true)
    }

    fn begin<'a, D: Disk>(
        &mut self,
        logs: impl Iterator<Item = &'a Log<D>>,
        takes_rest: bool,
    ) -> Option<Work<D>> {
        let ranges: Vec<_> =
            logs.flat_map(|log| log.unsynced().take_write_back(takes_rest)).collect();
        self.is_in_flight = !ranges.is_empty();
        self.is_in_flight.then_some(Work::WriteBack(ranges))
    }
}
