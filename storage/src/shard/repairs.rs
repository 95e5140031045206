//! When the damaged segments of a shard are written again.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};

use super::checkpoints::Checkpoints;
use super::job::{ReplaceSegmentsJob, Work};
use crate::disk::{DirectoryFailed, Disk};
use crate::log::{Log, RepairJob};
use crate::shard::tracked_map::TrackedMap;

type Logs<D> = TrackedMap<TopicIdPartition, Log<D>>;

/// The schedule of repairs.
#[derive(Debug)]
pub(super) struct Repairs<D: Disk> {
    /// The logs with an unreadable range, as of the last turn of maintenance.
    damaged: BTreeSet<TopicIdPartition>,
    installed: Vec<ReplaceSegmentsJob<D>>,
    /// The time of the last turn.
    now: TimestampMs,
}

impl<D: Disk> Repairs<D> {
    pub(super) fn new(now: TimestampMs) -> Self {
        Self { damaged: BTreeSet::new(), installed: Vec::new(), now }
    }

    pub(super) fn damaged(&self) -> &BTreeSet<TopicIdPartition> {
        &self.damaged
    }

    /// Maintenance visits a log that may have changed.
    pub(super) fn visit(&mut self, log: &Log<D>) {
        if log.has_unreadable_range() {
            self.damaged.insert(log.partition());
        }
    }

    /// The jobs of a turn of maintenance.
    pub(super) fn maintain(
        &mut self,
        logs: &mut Logs<D>,
        checkpoints: &mut Checkpoints,
        now: TimestampMs,
    ) -> Vec<Work<D>> {
        self.now = now;
        let mut work: Vec<_> = self.installed.drain(..).map(Work::IndexRepaired).collect();
        self.damaged.retain(|tp| {
            let Some(log) = logs.get_mut(tp) else { return false };
            if log.prepare_repairs(now) {
                checkpoints.request();
            }
            work.extend(log.take_repair_job().map(|job| Work::Repair(Box::new(job))));
            log.has_unreadable_range()
        });
        work
    }

    /// A job that writes copies. Waiting for the next turn would make long repairs slow.
    pub(super) fn take_prompt(&self, logs: &mut Logs<D>) -> Option<Work<D>> {
        let tp = self.damaged.iter().find(|tp| logs.get(tp).is_some_and(Log::has_copies))?;
        Some(Work::Repair(Box::new(logs.get_mut(tp)?.take_repair_job()?)))
    }

    pub(super) fn finish(
        &mut self,
        job: RepairJob<D>,
        logs: &mut Logs<D>,
    ) -> Result<(), DirectoryFailed> {
        let id = job.log();
        let Some(log) = logs.get_mut(&id.tp).filter(|log| log.id() == id) else { return Ok(()) };
        log.files().disk().latch().check()?;
        // Only a restart creates the directory again.
        if job.lacks_directory() {
            let error = std::io::ErrorKind::NotFound.into();
            return Err(log.files().disk().latch().fail("creating a file for a repair", &error));
        }
        let installed = log.finish_repair_job(job, self.now).map_err(|error| {
            log.files().disk().latch().fail("installing a repaired segment", &error)
        })?;
        self.installed
            .extend(installed.map(|replacement| ReplaceSegmentsJob::new(log, replacement)));
        Ok(())
    }
}
