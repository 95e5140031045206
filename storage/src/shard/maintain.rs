//! Work outside the append path: checkpoints, sealing, allocation ahead, retention, compaction, and
//! removing files that no reader uses.
//!
//! `maintain` decides on the shard's thread and returns jobs. The jobs write on another thread.
//! `finish_maintenance` takes their results. At most one checkpoint and one compaction run at a
//! time. Retention and compaction change only segments before the last durable checkpoint, so that
//! no recovery needs what they remove.

mod log_work;

use std::collections::BTreeSet;

use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use self::log_work::{active_rules, next_visit_ms, prepare, retain, roll_if_late};
use super::LogShard;
use super::job::{
    CheckpointJob, JobKind, MaintenanceDone, MaintenanceJob, Outcome, RecordedLog, SealWork, Work,
};
use crate::disk::{AppendOrigin, DirectoryFailed, Disk};
use crate::journal::checkpoint::Checkpoint;
use crate::segment::BatchCopies;

impl<D: Disk> LogShard<D> {
    /// Whether [`Self::maintain`] should be called now rather than at its next regular turn: the
    /// journal or the creation of logs waits for a checkpoint.
    #[must_use]
    pub fn is_maintenance_due(&self) -> bool {
        self.checkpoints.may_start(self.clock.elapsed_ms())
            && (self.journal.wants_checkpoint()
                || self.is_creation_delayed()
                || self.checkpoints.is_full(self.options.checkpoint_bytes_max))
    }

    /// Sets whether `now` and the next readings of the wall clock are right. While they are not,
    /// neither records nor producers expire, and no round of compaction starts. The clock is trusted
    /// until this is called.
    pub fn set_clock_trusted(&mut self, is_trusted: bool, now: TimestampMs) {
        let is_trusted = is_trusted || sabotage::is_on(Sabotage::TrustOwnClock);
        if is_trusted && !self.is_clock_trusted {
            self.logs.values_mut().for_each(|log| log.on_clock_trusted(now.0));
        }
        self.is_clock_trusted = is_trusted;
    }

    /// Sets whether the logs are known to have their latest settings. While they are not, neither retention nor
    /// compaction removes records, and no producer expires. They are current until this is called.
    pub fn set_configs_current(&mut self, are_current: bool) {
        self.are_configs_current = are_current;
    }

    /// Takes the logs in which compaction has replaced a segment since the last call.
    pub fn take_rewritten_logs(&mut self) -> BTreeSet<TopicIdPartition> {
        self.compactions.take_rewritten()
    }

    /// Returns the jobs that are due. Call it about once a second, and whenever
    /// [`Self::is_maintenance_due`] returns true.
    pub fn maintain(&mut self, now: TimestampMs) -> Vec<MaintenanceJob<D>> {
        self.clock.advance(now);
        if self.context.disk().latch().is_closed() {
            return Vec::new();
        }
        self.context.disk().cold_reads().on_tick(self.clock.elapsed_ms());
        // Later readers get the batches from the disk, and so check it.
        *self.context.batch_copies() = BatchCopies::default();
        self.limit_indexes(now.0);
        let mut work = self.maintain_logs(now.0);
        work.extend(self.repairs.maintain(&mut self.logs, &mut self.checkpoints, now));
        let elapsed_ms = self.clock.elapsed_ms();
        let now_ms = self.is_clock_trusted.then_some(now.0);
        if self.are_configs_current {
            let compaction = self.compactions.begin(&self.logs, &self.context, elapsed_ms, now_ms);
            work.extend(compaction.map(|job| Work::Compact(Box::new(job))));
        }
        work.extend(std::mem::take(&mut self.unretained).into_iter().map(Work::Retain));
        work.extend(self.compactions.take_replacement().map(Work::ReplaceSegments));
        work.extend(self.write_backs.take_rest(&self.logs));
        work.extend(self.cache_window.take_rest());
        match self.take_checkpoint() {
            Some(job) => work.push(Work::Checkpoint(job)),
            None => work.extend(self.sync_cached()),
        }
        let disk = self.context.disk();
        work.extend(self.removals.take_unused(disk, self.checkpoints.done()));
        work.into_iter().map(|work| MaintenanceJob::new(disk, work)).collect()
    }

    fn maintain_logs(&mut self, now_ms: i64) -> Vec<Work<D>> {
        let mut work = Vec::new();
        let elapsed_ms = self.clock.elapsed_ms();
        let is_space_low = self.context.disk().space_guard().refuses(AppendOrigin::Client);
        self.new_starts.clear();
        self.visited.clear();
        // Without a mark, recovery takes a corrupt last batch for a torn write, and removes it.
        self.are_marks_due = !self.marks.is_empty();
        for tp in self.take_due_logs() {
            let Some(log) = self.logs.get_mut(&tp) else { continue };
            self.visited.push(tp);
            self.removals.add_segments(log.files_mut().take_discarded());
            self.repairs.visit(log);
            // Without its settings, nothing of a log is deleted.
            if let Some(mut config) = active_rules(log, self.is_clock_trusted) {
                config.cleanup.delete &= !self.options.is_cleanup_paused;
                config.cleanup.compact &= !self.options.is_cleanup_paused;
                self.compactions.note_config(tp, &config);
                config.cleanup.delete &= self.are_configs_current;
                if self.are_configs_current {
                    log.expire_producers(&config, now_ms);
                }
                prepare(log, &config, self.options.fast_append_bytes, &mut work);
                if elapsed_ms >= log.cleanup().retention_due_ms() {
                    let before = (log.log_start(), log.expired_end());
                    let waits_for_checkpoint = retain(log, &config, now_ms, &mut work);
                    let is_late = roll_if_late(log, &config, now_ms);
                    // Segments that wait for a checkpoint are removed as soon as there is one.
                    let interval_ms = if waits_for_checkpoint || !self.are_configs_current {
                        0
                    } else {
                        config.retention_check_ms
                    };
                    log.cleanup_mut().delay_retention(elapsed_ms.saturating_add(interval_ms));
                    if is_late || (is_space_low && waits_for_checkpoint) {
                        self.checkpoints.request();
                    }
                    if (log.log_start(), log.expired_end()) != before {
                        self.new_starts.push(tp);
                    }
                }
                let visit_ms = match self.are_configs_current {
                    true => next_visit_ms(log, &config, elapsed_ms, now_ms),
                    false => elapsed_ms,
                };
                self.visits.plan(tp, visit_ms);
            }
            if log.checkpoint().is_changed() {
                self.checkpoints.note_changed();
            }
            if log.unsynced().has_cached() {
                self.cached.insert(tp);
            }
        }
        // The loop has borrowed the logs. Without this, the next turn would visit them again.
        self.logs.take_changed();
        work
    }

    /// Takes the logs that may need maintenance: those that may have changed since their last visit,
    /// and those whose time has come.
    fn take_due_logs(&mut self) -> BTreeSet<TopicIdPartition> {
        let mut due = self.logs.take_changed();
        due.extend(self.visits.take_due(self.clock.elapsed_ms()));
        due
    }

    /// The logs that had an unreadable range at the last call of [`Self::maintain`].
    pub fn damaged_logs(&self) -> impl Iterator<Item = &TopicIdPartition> {
        self.repairs.damaged().iter()
    }

    /// The number of logs whose last round of compaction has failed.
    #[must_use]
    pub fn failed_compaction_count(&self) -> usize {
        self.compactions.failed().len()
    }

    /// The logs whose start or expired end the last call of [`Self::maintain`] has moved.
    #[must_use]
    pub fn logs_with_new_start(&self) -> &[TopicIdPartition] {
        &self.new_starts
    }

    /// The logs that the last call of [`Self::maintain`] has visited. They include all logs whose
    /// producers have changed since the call before it.
    #[must_use]
    pub fn visited_logs(&self) -> &[TopicIdPartition] {
        &self.visited
    }

    /// Ends a running round of compaction, and starts no other. A shutdown would otherwise wait for
    /// the rest of a segment. No data is lost.
    pub fn stop_compaction(&self) {
        self.context.stop_compaction();
    }

    /// Returns a job that should not wait for the next turn of [`Self::maintain`]. Call it after every
    /// step. The job may block while the disk's queue is full, so run it on a thread on which no
    /// append or flush waits.
    pub fn take_prompt_job(&mut self) -> Option<MaintenanceJob<D>> {
        let work = match self.compactions.take_replacement() {
            Some(job) => Work::ReplaceSegments(job),
            None => {
                let write_back = self.write_backs.take_due(&self.logs);
                let work = write_back.or_else(|| self.cache_window.take_due());
                let work = work.or_else(|| self.repairs.take_prompt(&mut self.logs));
                work.or_else(|| self.take_erasure_work())?
            }
        };
        Some(MaintenanceJob::new(self.context.disk(), work))
    }

    /// `write.caching` acknowledges records before they are synced. Every turn syncs them, so that a
    /// power failure loses about a second of records, not those of a checkpoint interval.
    fn sync_cached(&mut self) -> Option<Work<D>> {
        if self.is_sync_in_flight {
            return None;
        }
        let mut segments = Vec::new();
        let mut logs = Vec::new();
        // This includes logs whose setting was turned off in the meantime.
        self.cached.retain(|tp| {
            let log = self.logs.get(tp).filter(|log| log.unsynced().has_cached());
            if let Some(log) = log {
                segments.extend(log.unsynced().segments());
                logs.push(log.id());
            }
            log.is_some()
        });
        self.is_sync_in_flight = !logs.is_empty();
        self.is_sync_in_flight.then_some(Work::Sync { segments, logs })
    }

    fn take_checkpoint(&mut self) -> Option<CheckpointJob<D>> {
        let elapsed_ms = self.clock.elapsed_ms();
        if !self.checkpoints.may_start(elapsed_ms) {
            return None;
        }
        let interval_ms = self.options.checkpoint_interval_ms;
        if !self.checkpoints.is_due(elapsed_ms, interval_ms) && !self.is_maintenance_due() {
            return None;
        }
        let number = self.checkpoints.begin(elapsed_ms);
        Some(self.checkpoint_job(number))
    }

    fn checkpoint_job(&mut self, number: u64) -> CheckpointJob<D> {
        self.lineage.number += 1;
        self.context.on_checkpoint_taken();
        let head = Checkpoint {
            sequence: self.journal.sequence(),
            next_generation: self.context.next_generation(),
            shard_count: self.options.shard_count,
            lineage: self.lineage,
            doubt: self.doubt,
            logs: Vec::new(),
        };
        CheckpointJob::take(number, &head, self.logs.values_mut())
    }

    /// Processes the result of a job.
    ///
    /// # Errors
    /// [`DirectoryFailed`] once a write or sync has failed.
    pub fn finish_maintenance(&mut self, done: MaintenanceDone<D>) -> Result<(), DirectoryFailed> {
        let kind = done.kind();
        match kind {
            JobKind::Checkpoint => self.checkpoints.end(),
            JobKind::Compaction => self.compactions.end(),
            JobKind::Sync => self.is_sync_in_flight = false,
            JobKind::WriteBack => self.write_backs.end(),
            JobKind::Release => self.cache_window.end(),
            JobKind::ReplaceSegments | JobKind::Other => {}
        }
        let elapsed_ms = self.clock.elapsed_ms();
        match done.into_outcome()? {
            Outcome::Nothing => {}
            Outcome::Synced(logs) => {
                for id in logs {
                    if let Some(log) = self.log_of(id) {
                        log.unsynced_mut().drop_synced();
                    }
                }
            }
            Outcome::Checkpoint { sequence, number, logs } => {
                self.on_checkpoint(sequence, number, logs);
            }
            Outcome::Postponed(seals) => self.postpone_checkpoint(seals),
            Outcome::Allocated { log, base_offset, generation, len } => {
                if let Some(log) = self.log_of(log) {
                    log.active_mut().on_allocated(base_offset, generation, len);
                }
            }
            Outcome::Prepared { log, path, prepared } => match self.log_of(log) {
                Some(log) => log.files_mut().preparation_mut().on_prepared(prepared),
                None => self.removals.add_file(path),
            },
            Outcome::Discarded(discarded) => self.removals.add_segments(discarded),
            Outcome::Unretained(job) => self.unretained.push(job),
            Outcome::Remaining(paths) => self.delete_dirs(paths),
            Outcome::Repaired(job) => self.repairs.finish(*job, &mut self.logs)?,
            Outcome::Erased(job) => self.finish_erasure(*job)?,
            Outcome::JournalReplaced(replaced) => self.journal.on_replaced(replaced),
            Outcome::Compacted(compacted) => {
                self.compactions.install(compacted, &mut self.logs, elapsed_ms)?;
            }
        }
        if kind == JobKind::ReplaceSegments {
            self.compactions.install_next(&mut self.logs, elapsed_ms)?;
        }
        Ok(())
    }

    fn on_checkpoint(&mut self, sequence: u64, number: u64, logs: Vec<RecordedLog>) {
        self.journal.on_checkpoint(sequence);
        self.remove_markers(number);
        self.checkpoints.on_durable(number);
        for RecordedLog { id, generation, active_base } in logs {
            let Some(log) = self.log_of(id) else { continue };
            log.unsynced_mut().drop_synced();
            if log.generation() == generation {
                log.checkpoint_mut().on_durable(generation, active_base);
            }
        }
    }

    fn postpone_checkpoint(&mut self, seals: Vec<SealWork<D>>) {
        self.checkpoints.postpone(self.clock.elapsed_ms());
        for log in self.logs.values_mut() {
            log.checkpoint_mut().note_changed();
            log.checkpoint_mut().take_snapshot_base();
        }
        for seal in seals {
            if let Some(log) = self.log_of(seal.log()) {
                seal.requeue(log);
            }
        }
    }

    /// Adds directories of deleted logs. Maintenance removes them once the last checkpoint that was
    /// taken is durable. A full disk may have postponed it.
    pub(super) fn delete_dirs(&mut self, paths: Vec<String>) {
        self.removals.add_dirs(paths, self.checkpoints.taken());
    }

    /// Makes everything durable and writes a checkpoint, so that the next start has nothing to
    /// replay. For an orderly shutdown; the shard can continue afterwards. If the disk is full, the
    /// checkpoint may be missing. The next start then replays the journal.
    ///
    /// # Errors
    /// [`DirectoryFailed`].
    ///
    /// # Panics
    /// If a flush is in flight: finish it first.
    pub fn close(&mut self) -> Result<(), DirectoryFailed> {
        assert!(!self.is_flush_in_flight);
        if let Some(job) = self.take_flush() {
            let done = job.run();
            let _ = self.finish_flush(done)?;
        }
        let number = self.checkpoints.begin_last();
        self.write_checkpoint(number)
    }

    /// Takes a checkpoint, and writes it on this thread.
    pub(super) fn write_checkpoint(&mut self, number: u64) -> Result<(), DirectoryFailed> {
        // An earlier job may never have written its snapshots.
        for log in self.logs.values_mut() {
            log.checkpoint_mut().take_snapshot_base();
        }
        let work = Work::Checkpoint(self.checkpoint_job(number));
        let done = MaintenanceJob::new(self.context.disk(), work).run();
        self.finish_maintenance(done)
    }
}

#[cfg(test)]
mod tests;
