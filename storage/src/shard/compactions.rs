//! Which log is compacted next, and how its new segments take the place of the old ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_protocol::vocabulary::TopicIdPartition;

use super::job::ReplaceSegmentsJob;
use crate::compaction::{CompactedLog, CompactionJob, InstallStep, priority};
use crate::config::LogConfig;
use crate::disk::{DirectoryFailed, Disk};
use crate::log::{Log, ShardContext};
use crate::shard::tracked_map::TrackedMap;

/// The schedule of compaction. One round runs at a time.
#[derive(Debug)]
pub(super) struct Compactions<D: Disk> {
    /// The logs whose policy includes compaction, and maybe some that were deleted.
    compacted: BTreeSet<TopicIdPartition>,
    /// The logs that have got a rewritten segment since the owner of the shard took this set.
    rewritten: BTreeSet<TopicIdPartition>,
    /// The logs whose last round has failed, and that still need one.
    failed: BTreeSet<TopicIdPartition>,
    is_in_flight: bool,
    /// A round that the next maintenance continues.
    paused: Option<Box<CompactionJob<D>>>,
    /// Rewritten segments that wait until the name of the previous one is durable.
    installing: Option<Box<CompactedLog<D>>>,
    /// Makes the name of the last installed segment durable.
    replacement: Option<ReplaceSegmentsJob<D>>,
    /// After a search without result, the next one starts no earlier than this, on the shard's
    /// clock.
    not_before_ms: i64,
}

impl<D: Disk> Compactions<D> {
    pub(super) fn new() -> Self {
        Self {
            compacted: BTreeSet::new(),
            rewritten: BTreeSet::new(),
            failed: BTreeSet::new(),
            is_in_flight: false,
            paused: None,
            installing: None,
            replacement: None,
            not_before_ms: 0,
        }
    }

    pub(super) fn take_rewritten(&mut self) -> BTreeSet<TopicIdPartition> {
        std::mem::take(&mut self.rewritten)
    }

    pub(super) fn failed(&self) -> &BTreeSet<TopicIdPartition> {
        &self.failed
    }

    #[cfg(test)]
    pub(super) fn compacted(&self) -> &BTreeSet<TopicIdPartition> {
        &self.compacted
    }

    /// Maintenance has visited a log with these settings.
    pub(super) fn note_config(&mut self, tp: TopicIdPartition, config: &LogConfig) {
        if config.cleanup.compact {
            self.compacted.insert(tp);
        } else {
            self.compacted.remove(&tp);
        }
    }

    /// Starts the next part of a round, if there is one. A new round needs the time `now_ms`.
    pub(super) fn begin(
        &mut self,
        logs: &TrackedMap<TopicIdPartition, Log<D>>,
        context: &Arc<ShardContext<D>>,
        elapsed_ms: i64,
        now_ms: Option<i64>,
    ) -> Option<CompactionJob<D>> {
        let is_stopped = context.is_compaction_stopped();
        if self.is_in_flight || self.installing.is_some() || is_stopped {
            return None;
        }
        let paused = self.paused.take();
        let paused =
            paused.filter(|job| logs.get(&job.partition()).is_some_and(|log| job.is_valid(log)));
        let job = match paused {
            Some(paused) => Some(*paused),
            None => self.choose(logs, context, elapsed_ms, now_ms?),
        };
        self.is_in_flight = job.is_some();
        job
    }

    /// Starts a round for the log with the highest [`priority`].
    fn choose(
        &mut self,
        logs: &TrackedMap<TopicIdPartition, Log<D>>,
        context: &Arc<ShardContext<D>>,
        elapsed_ms: i64,
        now_ms: i64,
    ) -> Option<CompactionJob<D>> {
        if elapsed_ms < self.not_before_ms {
            return None;
        }
        self.compacted.retain(|tp| logs.contains_key(tp));
        self.failed.retain(|tp| self.compacted.contains(tp));
        let compacted = self.compacted.iter().filter_map(|tp| logs.get(tp));
        let candidates = compacted.filter_map(|log| {
            let config = log.config().filter(|config| config.cleanup.compact)?;
            let is_due = elapsed_ms >= log.cleanup().compaction_due_ms();
            is_due.then_some((log, config))
        });
        let mut best: Option<(f64, &Log<D>, &Arc<LogConfig>)> = None;
        let mut backoff_ms = 0;
        for (log, config) in candidates {
            backoff_ms = backoff_ms.max(config.compaction_backoff_ms);
            let Some(found) = priority(log, config, now_ms) else {
                self.failed.remove(&log.partition());
                continue;
            };
            if best.is_none_or(|(highest, ..)| found > highest) {
                best = Some((found, log, config));
            }
        }
        if best.is_none() {
            self.not_before_ms = elapsed_ms.saturating_add(backoff_ms);
        }
        let (_, log, config) = best?;
        CompactionJob::take(log, config, context, now_ms)
    }

    /// The job has run, successfully or not.
    pub(super) fn end(&mut self) {
        self.is_in_flight = false;
    }

    /// Installs the result of a job.
    pub(super) fn install(
        &mut self,
        mut compacted: Box<CompactedLog<D>>,
        logs: &mut TrackedMap<TopicIdPartition, Log<D>>,
        elapsed_ms: i64,
    ) -> Result<(), DirectoryFailed> {
        self.paused = compacted.take_rest();
        if compacted.failure().is_some() {
            self.failed.insert(compacted.partition());
        } else if self.paused.is_none() {
            self.failed.remove(&compacted.partition());
        }
        self.installing = Some(compacted);
        self.install_next(logs, elapsed_ms)
    }

    /// Installs the next rewritten segment. The name of each is durable before the next one changes.
    /// Otherwise a power failure could remove a tombstone but restore the record that it deleted.
    pub(super) fn install_next(
        &mut self,
        logs: &mut TrackedMap<TopicIdPartition, Log<D>>,
        elapsed_ms: i64,
    ) -> Result<(), DirectoryFailed> {
        let Some(mut compacted) = self.installing.take() else { return Ok(()) };
        let Some(log) = logs.get_mut(&compacted.partition()) else { return Ok(()) };
        let step = compacted.install_next(log, elapsed_ms).map_err(|error| {
            log.files().disk().latch().fail("installing a compacted segment", &error)
        })?;
        match step {
            InstallStep::Installed(installed) => {
                self.rewritten.insert(compacted.partition());
                self.replacement = Some(ReplaceSegmentsJob::new(log, installed));
                self.installing = Some(compacted);
            }
            InstallStep::Done => {}
            InstallStep::Void => self.paused = None,
        }
        Ok(())
    }

    pub(super) fn take_replacement(&mut self) -> Option<ReplaceSegmentsJob<D>> {
        self.replacement.take()
    }
}
