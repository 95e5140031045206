//! Erases purged records from the logs and the journal of a shard. The owner repeats its calls until
//! they report success, so a restart needs no state.

use std::collections::{BTreeSet, VecDeque};

use varve_protocol::vocabulary::{Offset, TimestampMs, TopicIdPartition};

use super::LogShard;
use super::job::{ReplaceSegmentsJob, Work};
use crate::disk::{DirectoryFailed, Disk};
use crate::format::layout::partition_dir;
use crate::log::{ErasureStep, RepairJob};

/// The schedule of the rewrites that erase records. One runs at a time.
#[derive(Debug)]
pub(super) struct Erasures<D: Disk> {
    /// The logs whose first segment waits for its rewrite.
    due: BTreeSet<TopicIdPartition>,
    is_in_flight: bool,
    installed: VecDeque<ReplaceSegmentsJob<D>>,
}

impl<D: Disk> Erasures<D> {
    pub(super) fn new() -> Self {
        Self { due: BTreeSet::new(), is_in_flight: false, installed: VecDeque::new() }
    }
}

impl<D: Disk> LogShard<D> {
    /// Continues to erase the records of a log below `end`. The owner moves the log start there.
    ///
    /// Returns whether no segment has them any more, and no job can write them again. After that,
    /// [`Self::erase_journal`] and [`erase_files`](crate::erase_files) remove the other copies.
    pub fn erase_log(&mut self, tp: &TopicIdPartition, end: Offset, now: TimestampMs) -> bool {
        let Some(log) = self.logs.get_mut(tp) else {
            return !self.removals.is_name_taken(&partition_dir(tp));
        };
        let step = log.erase_before(end, now);
        match step {
            ErasureStep::Checkpoint => self.checkpoints.request(),
            ErasureStep::Rewrite => _ = self.erasures.due.insert(*tp),
            ErasureStep::Wait | ErasureStep::Done => {}
        }
        step == ErasureStep::Done
    }

    /// Begins to erase everything that the journal has now. Appends continue in the meantime.
    pub fn erase_journal(&mut self) {
        self.journal.erase();
    }

    /// Whether the last call of [`Self::erase_journal`] has taken effect, durably.
    #[must_use]
    pub fn is_journal_erased(&self) -> bool {
        self.journal.is_erased()
    }

    pub(super) fn take_erasure_work(&mut self) -> Option<Work<D>> {
        if let Some(replacement) = self.journal.take_replacement(self.id) {
            return Some(Work::ReplaceJournal(replacement));
        }
        if let Some(job) = self.erasures.installed.pop_front() {
            return Some(Work::IndexRepaired(job));
        }
        while !self.erasures.is_in_flight {
            let tp = self.erasures.due.pop_first()?;
            if let Some(job) = self.logs.get(&tp).and_then(|log| log.erasure_job()) {
                self.erasures.is_in_flight = true;
                return Some(Work::Erase(Box::new(job)));
            }
        }
        None
    }

    pub(super) fn finish_erasure(&mut self, job: RepairJob<D>) -> Result<(), DirectoryFailed> {
        self.erasures.is_in_flight = false;
        let now = self.now();
        let Some(log) = self.log_of(job.log()) else { return Ok(()) };
        log.files().disk().latch().check()?;
        let installed = log.finish_erasure_job(job, now).map_err(|error| {
            log.files().disk().latch().fail("installing a segment without purged records", &error)
        })?;
        let job = installed.map(|installed| ReplaceSegmentsJob::new(log, installed));
        self.erasures.installed.extend(job);
        Ok(())
    }
}
