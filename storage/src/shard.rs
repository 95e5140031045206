//! A log shard: the logs that one thread owns, and their shared journal.
//!
//! ```text
//! append* ─► take_flush ─► FlushJob::run (sync thread) ─► finish_flush ─► durable ends
//!            maintain ─► MaintenanceJob::run (maintenance thread) ─► finish_maintenance
//! ```
//! The shard's thread never waits for the disk, except in rare operations whose docs say so
//! (truncation, DeleteRecords, deletion of a log).

mod cache_window;
mod checkpoints;
mod clock;
mod compactions;
mod confirmations;
mod doubts;
mod erasures;
mod flush;
mod indexes;
mod job;
mod maintain;
mod removals;
mod repairs;
pub(crate) mod retention;
mod tracked_map;
mod visits;
mod write_backs;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{
    Disposal, LeaderEpoch, Offset, SetAsideReason, TimestampMs, TopicIdPartition,
};

use self::cache_window::CacheWindow;
use self::checkpoints::Checkpoints;
use self::clock::ShardClock;
use self::compactions::Compactions;
use self::erasures::Erasures;
use self::flush::{Confirmation, FlushedLog};
pub use self::flush::{FlushDone, FlushJob};
use self::job::RetainJob;
pub use self::job::{MaintenanceDone, MaintenanceJob, MaintenanceTally};
use self::removals::Removals;
use self::repairs::Repairs;
pub use self::tracked_map::TrackedMap;
use self::visits::Visits;
use self::write_backs::WriteBacks;

use crate::config::{LogConfig, ShardId, ShardOptions};
use crate::disk::{AppendOrigin, DirectoryFailed, Disk, is_full};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::layout::{PARTITIONS_DIR, partition_dir, shard_dir, shard_of};
use crate::journal::checkpoint::Lineage;
use crate::journal::{
    DurableMark, ENTRY_HEADER_BYTES, EntryKind, Journal, OutgoingEntry, encode_durable_marks,
};
use crate::log::{
    AppendBatchesError, AppendError, Appended, AppendedBatches, Log, LogId, LogParts, NewBatch,
    ShardContext, TruncateError,
};
use crate::producers::TransactionCheck;
use crate::recovery::{OpenError, RecoveredShard, RecoveryReport, recover_shard};

/// The part of [`ShardOptions::journal_append_bytes_max`] that applies in a large flush: by default
/// about 24 KiB. With smaller writes, a cloud volume runs out of operations before it runs out of bytes.
const LARGE_FLUSH_APPEND_PERCENT: u64 = 38;

/// Why a log was not created, deleted or put in doubt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogSetError {
    #[error("the partition already has a log")]
    Exists,
    /// There is no such log.
    #[error("the partition has no log on this broker")]
    Unknown,
    /// Another shard owns the partition.
    #[error("the partition belongs to shard {owner}")]
    OtherShard { owner: ShardId },
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

/// The logs of one shard. Owned by one thread.
#[derive(Debug)]
pub struct LogShard<D: Disk> {
    id: ShardId,
    options: ShardOptions,
    context: Arc<ShardContext<D>>,
    logs: TrackedMap<TopicIdPartition, Log<D>>,
    /// The maintenance of logs that do not change.
    visits: Visits,
    /// See [`Self::logs_with_new_start`].
    new_starts: Vec<TopicIdPartition>,
    /// See [`Self::visited_logs`].
    visited: Vec<TopicIdPartition>,
    /// All logs with acknowledged records that are not synced yet (`write.caching`), and maybe
    /// others.
    cached: BTreeSet<TopicIdPartition>,
    journal: Journal<D>,
    /// Logs with data for the next flush.
    dirty: Vec<TopicIdPartition>,
    is_flush_in_flight: bool,
    /// To be written with the next flush.
    marks: Vec<DurableMark>,
    /// The marks must be flushed now, even if nothing was appended.
    are_marks_due: bool,
    /// In the order of their requests; at most one for each log and epoch.
    confirmations: Vec<Confirmation>,
    clock: ShardClock,
    /// See [`Self::set_clock_trusted`].
    is_clock_trusted: bool,
    /// See [`Self::set_configs_current`].
    are_configs_current: bool,
    checkpoints: Checkpoints,
    /// That of the last checkpoint that was taken.
    lineage: Lineage,
    /// See [`Self::shard_doubt`].
    doubt: Option<Doubt>,
    /// No log is created until this checkpoint is durable. See [`Self::on_complete`].
    complete_checkpoint: u64,
    /// The markers on the disk, and the first checkpoint that contains their doubt.
    markers: BTreeMap<DoubtMarker, u64>,
    compactions: Compactions<D>,
    repairs: Repairs<D>,
    erasures: Erasures<D>,
    write_backs: WriteBacks,
    /// When the memory of the indexes was checked, on the shard's clock.
    indexes_checked_ms: i64,
    cache_window: CacheWindow<D>,
    /// A job syncs what logs acknowledged from the page cache.
    is_sync_in_flight: bool,
    removals: Removals<D>,
    /// Retention jobs that a full disk interrupted.
    unretained: Vec<RetainJob<D>>,
}

impl<D: Disk> LogShard<D> {
    /// Opens the shard and recovers all of its logs.
    ///
    /// Everything that was durable is there. `durable_end` equals `log_end` for every log.
    /// The logs have no settings yet: see [`Log::set_config`].
    ///
    /// # Errors
    /// [`OpenError`]. A corrupt log is no error: see [`RecoveryReport::corrupt`].
    pub fn open(
        disk: D,
        id: ShardId,
        options: ShardOptions,
        now: TimestampMs,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let mut report = RecoveryReport::default();
        let RecoveredShard {
            context,
            logs,
            journal,
            lineage,
            doubt,
            markers,
            deleted_dirs,
            needs_checkpoint,
        } = recover_shard(&disk, id, &options, now, &mut report)?;
        let mut shard = Self {
            id,
            cache_window: CacheWindow::new(options.page_cache_bytes_max),
            options,
            context,
            logs: logs.into_iter().collect(),
            visits: Visits::default(),
            new_starts: Vec::new(),
            visited: Vec::new(),
            is_clock_trusted: true,
            are_configs_current: true,
            cached: BTreeSet::new(),
            journal,
            dirty: Vec::new(),
            is_flush_in_flight: false,
            marks: Vec::new(),
            are_marks_due: false,
            confirmations: Vec::new(),
            clock: ShardClock::new(now),
            checkpoints: Checkpoints::default(),
            lineage,
            doubt,
            complete_checkpoint: 0,
            markers: BTreeMap::new(),
            compactions: Compactions::new(),
            repairs: Repairs::new(now),
            erasures: Erasures::new(),
            write_backs: WriteBacks::default(),
            indexes_checked_ms: 0,
            is_sync_in_flight: false,
            removals: Removals::new(),
            unretained: Vec::new(),
        };
        shard.apply_markers(&markers);
        report.logs_in_doubt = shard.logs().filter(|log| log.doubt().is_some()).count();
        if needs_checkpoint {
            // The names of the logs' directories must be durable before a checkpoint lists them.
            let synced = disk.sync_dir(PARTITIONS_DIR);
            synced
                .map_err(|source| OpenError::of_disk(&disk, PARTITIONS_DIR.to_owned(), source))?;
            shard.close()?;
        }
        // Not earlier: until this checkpoint, some records exist only in the journal.
        let renewed = shard.journal.renew_files(id, shard.options.journal_file_bytes);
        renewed.map_err(|source| OpenError::of_disk(&disk, shard_dir(id), source))?;
        // Until the new checkpoint, only the renamed directories show that their journal entries
        // are obsolete. Now maintenance can remove them, so that the start does not wait for that.
        shard.delete_dirs(deleted_dirs);
        Ok((shard, report))
    }

    #[must_use]
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Whether the shard has more than [`ShardOptions::segments_max`].
    #[must_use]
    pub fn has_too_many_segments(&self) -> bool {
        self.context.has_too_many_segments()
    }

    /// The number of shards in the data directory.
    #[must_use]
    pub fn shard_count(&self) -> u32 {
        self.options.shard_count
    }

    #[must_use]
    pub fn log(&self, tp: &TopicIdPartition) -> Option<&Log<D>> {
        self.logs.get(tp)
    }

    /// One log, to change its settings, its epochs, or to truncate it.
    pub fn log_mut(&mut self, tp: &TopicIdPartition) -> Option<&mut Log<D>> {
        self.logs.get_mut(tp)
    }

    /// The log that a job belongs to; none if it was deleted, even if the partition has a new log.
    fn log_of(&mut self, id: LogId) -> Option<&mut Log<D>> {
        self.logs.get_mut(&id.tp).filter(|log| log.id() == id)
    }

    /// All logs, in the order of their ids.
    pub fn logs(&self) -> impl Iterator<Item = &Log<D>> {
        self.logs.values()
    }

    /// The time that the shard was given last.
    #[must_use]
    pub fn now(&self) -> TimestampMs {
        TimestampMs(self.clock.now_ms())
    }

    /// The failed write or sync after which nothing can be written, if there was one.
    #[must_use]
    pub fn failure(&self) -> Option<DirectoryFailed> {
        self.context.disk().latch().failure()
    }

    /// Creates the log of a partition. It is durable with its first flush. A power cut before that
    /// may remove the empty log, which can then be created again.
    ///
    /// Until maintenance has written the checkpoint that [`Self::on_complete`] requires, the error
    /// is [`LogSetError::DiskFull`], so wait while [`Self::is_creation_delayed`].
    ///
    /// # Errors
    /// [`LogSetError`]. Nothing has changed then.
    pub fn create_log(
        &mut self,
        tp: TopicIdPartition,
        config: impl Into<Arc<LogConfig>>,
    ) -> Result<&mut Log<D>, LogSetError> {
        self.context.disk().latch().check()?;
        let owner = shard_of(&tp, self.options.shard_count);
        if owner != self.id {
            return Err(LogSetError::OtherShard { owner });
        }
        if self.logs.contains_key(&tp) {
            return Err(LogSetError::Exists);
        }
        if self.is_completion_pending() {
            return Err(LogSetError::DiskFull);
        }
        let disk = self.context.disk();
        let dir = partition_dir(&tp);
        // The remaining space is reserved for operations that free space.
        if disk.space_guard().refuses(AppendOrigin::Replication)
            || self.removals.is_name_taken(&dir)
        {
            return Err(LogSetError::DiskFull);
        }
        let generation = self.context.take_generation();
        let header = self.context.first_header(tp, 0, generation, self.clock.now_ms());
        let parts = match LogParts::create(&self.context, &header) {
            Ok(parts) => parts,
            Err(error) if is_full(&error) => {
                // Recovery would take an empty directory for a log. This must be durable before a
                // log of the same name is created. If it fails, the latch is closed.
                let _ = disk.remove(&dir).and_then(|()| disk.sync_dir(PARTITIONS_DIR));
                return Err(LogSetError::DiskFull);
            }
            Err(error) => return Err(self.failed("new log", &error).into()),
        };
        let now_ms = self.clock.now_ms();
        let mut log = Log::from_parts(&self.context, Some(config.into()), parts, now_ms);
        log.checkpoint_mut().raise_doubt(self.doubt);
        self.checkpoints.note_changed();
        self.logs.insert(tp, log);
        Ok(self.logs.get_mut(&tp).expect("it was just added"))
    }

    /// Like [`Log::remove`], for whole logs and with one sync. Durable on return. Maintenance
    /// removes the files. Returns the results in the order of `logs`.
    ///
    /// After [`LogSetError::DiskFull`], a log still exists if it could not be set aside. Otherwise it
    /// is deleted, but not durably until maintenance finds space.
    pub fn remove_logs(
        &mut self,
        logs: &[(TopicIdPartition, Disposal)],
        now: TimestampMs,
    ) -> Vec<Result<(), LogSetError>> {
        let mut results: Vec<_> =
            logs.iter().map(|(tp, disposal)| self.remove_log(tp, *disposal, now)).collect();
        if results.iter().any(Result::is_ok)
            && let Err(error) = self.context.disk().sync_dir(PARTITIONS_DIR)
        {
            let failed = self.failed("deletion", &error);
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(failed.clone().into());
            }
        }
        let gone: HashSet<_> =
            logs.iter().map(|(tp, _)| tp).filter(|tp| !self.logs.contains_key(tp)).collect();
        self.dirty.retain(|dirty| !gone.contains(dirty));
        self.marks.retain(|mark| !gone.contains(&mark.tp));
        results
    }

    /// Sets all records of a log aside. The log keeps them too.
    ///
    /// # Errors
    /// [`LogSetError`].
    pub fn set_aside_records(
        &self,
        tp: &TopicIdPartition,
        reason: SetAsideReason,
        now: TimestampMs,
    ) -> Result<(), LogSetError> {
        self.prepare_removal(tp, Disposal::SetAside(reason), now)
    }

    fn prepare_removal(
        &self,
        tp: &TopicIdPartition,
        disposal: Disposal,
        now: TimestampMs,
    ) -> Result<(), LogSetError> {
        let log = self.logs.get(tp).ok_or(LogSetError::Unknown)?;
        log.prepare_removal(log.log_start()..log.log_end(), disposal, now).map_err(|error| {
            match error {
                TruncateError::DirectoryFailed(failed) => failed.into(),
                _ => LogSetError::DiskFull,
            }
        })
    }

    /// Removes one log and renames its directory. The rename is durable after a sync.
    fn remove_log(
        &mut self,
        tp: &TopicIdPartition,
        disposal: Disposal,
        now: TimestampMs,
    ) -> Result<(), LogSetError> {
        self.prepare_removal(tp, disposal, now)?;
        let log = self.logs.remove(tp).ok_or(LogSetError::Unknown)?;
        log.files().release();
        log.segments().iter().for_each(|segment| segment.retire());
        // Journal entries up to this generation belong to the deleted log.
        let generation = self.context.take_generation();
        let renamed = self.removals.add_log(&log, generation, self.checkpoints.taken() + 1);
        self.checkpoints.note_changed();
        match renamed {
            Err(error) if is_full(&error) => Err(LogSetError::DiskFull),
            Err(error) => Err(self.failed("deletion", &error).into()),
            Ok(()) => Ok(()),
        }
    }

    fn failed(&self, what: &str, error: &std::io::Error) -> DirectoryFailed {
        self.context.disk().latch().fail(&format!("{what} in shard {}", self.id), error)
    }

    /// Appends a batch. It can be read at once, and is durable when a flush reports it.
    ///
    /// A duplicate is not appended again. Its result has the offsets of the first append, which may
    /// not be committed yet. With `write.caching` the durable end moves with the append.
    ///
    /// A client's transactional batch needs a [`TransactionCheck`]. Other batches ignore it.
    ///
    /// # Errors
    /// [`AppendError`]. Nothing has changed then.
    pub fn append(
        &mut self,
        tp: &TopicIdPartition,
        batch: &ValidatedBatch,
        leader_epoch: LeaderEpoch,
        origin: AppendOrigin,
        transaction: Option<TransactionCheck>,
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        self.clock.advance(now);
        let log = self.logs.get_mut(tp).ok_or(AppendError::UnknownPartition)?;
        let had_pending = log.unsynced().has_pending();
        let was_due = log.is_write_back_due();
        let appended = log.append(NewBatch { batch, leader_epoch, origin, transaction }, now)?;
        if !was_due && log.is_write_back_due() {
            self.write_backs.add(*tp);
        }
        if !had_pending && log.unsynced().has_pending() {
            self.dirty.push(*tp);
        }
        if !appended.duplicate {
            self.cache_window.add(log);
            self.checkpoints.note_appended(batch.bytes.len());
        }
        Ok(appended)
    }

    /// Appends batches that a follower fetched, unchanged. They can be read at once, and are
    /// durable when a flush reports them.
    ///
    /// # Errors
    /// [`AppendBatchesError`].
    pub fn append_batches(
        &mut self,
        tp: &TopicIdPartition,
        records: &Bytes,
        now: TimestampMs,
    ) -> Result<AppendedBatches, AppendBatchesError> {
        self.clock.advance(now);
        let log = self.logs.get_mut(tp).ok_or(AppendBatchesError::UnknownPartition)?;
        let had_pending = log.unsynced().has_pending();
        let was_due = log.is_write_back_due();
        let appended = log.append_batches(records, now);
        if !was_due && log.is_write_back_due() {
            self.write_backs.add(*tp);
        }
        // A full disk may have interrupted it.
        if !had_pending && log.unsynced().has_pending() {
            self.dirty.push(*tp);
        }
        self.cache_window.add(log);
        if appended.is_ok() {
            self.checkpoints.note_appended(records.len());
        }
        appended
    }

    /// Whether there is something to flush.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        !self.dirty.is_empty() || self.are_marks_due || self.due_confirmation_count() > 0
    }

    /// Whether a flush is running.
    #[must_use]
    pub fn is_flush_in_flight(&self) -> bool {
        self.is_flush_in_flight
    }

    /// Returns a job that makes everything durable that was appended since the last flush. It can
    /// run on any thread. `None` if there is nothing to flush, or another flush is running.
    pub fn take_flush(&mut self) -> Option<FlushJob<D>> {
        if self.is_flush_in_flight || !self.has_pending() {
            return None;
        }
        let (confirmations, epochs) = self.take_confirmations();
        let mut entries: Vec<_> = self.take_marks().into_iter().chain(epochs).collect();
        let used: u64 = entries.iter().map(OutgoingEntry::size).sum();
        let mut budget = self.journal.room().saturating_sub(used);
        let append_bytes_max = self.journal_append_bytes_max();
        if !self.dirty.is_empty() {
            self.context.disk().cold_reads().on_commit();
        }
        let mut job = FlushJob::new(self.context.disk(), confirmations);
        for tp in std::mem::take(&mut self.dirty) {
            let Some(log) = self.logs.get_mut(&tp) else { continue };
            let appends = job.add_log(log, budget.min(append_bytes_max));
            let size: u64 = appends.iter().map(OutgoingEntry::size).sum();
            assert!(size <= budget);
            budget -= size;
            entries.extend(appends);
        }
        if !entries.is_empty() {
            job.set_journal_write(self.journal.prepare_write(entries));
        }
        self.is_flush_in_flight = true;
        Some(job)
    }

    /// The largest entries of one log that the next flush writes to the journal.
    ///
    /// The journal takes the least time, because one sync covers all logs. But it writes each byte
    /// twice. A flush grows while the disk is the limit, and then bytes matter more than time.
    fn journal_append_bytes_max(&self) -> u64 {
        let logs = self.dirty.iter().filter_map(|tp| self.logs.get(tp));
        let bytes: usize = logs.map(|log| log.unsynced().journal_bytes()).sum();
        // All shards use the same disk.
        if bytes * self.options.shard_count as usize <= self.options.small_flush_bytes_max {
            return u64::MAX;
        }
        self.options.journal_append_bytes_max as u64 * LARGE_FLUSH_APPEND_PERCENT / 100
    }

    fn take_marks(&mut self) -> Option<OutgoingEntry> {
        let mut marks = std::mem::take(&mut self.marks);
        self.are_marks_due = false;
        // Marks only make recovery cheaper and more precise, so appends take precedence.
        let fits = |marks: &[DurableMark]| {
            let len: usize = marks.iter().map(DurableMark::size_bytes).sum();
            (len + 2 * ENTRY_HEADER_BYTES) as u64 <= self.journal.room() / 4
        };
        if !fits(&marks) {
            for mark in &mut marks {
                mark.batches.clear();
            }
        }
        (fits(&marks) && !marks.is_empty()).then(|| encode_durable_marks(EntryKind::Marks, &marks))
    }

    /// Processes a finished flush. Returns the logs whose durable end or confirmed epoch has
    /// moved, with their durable ends.
    ///
    /// # Errors
    /// [`DirectoryFailed`]: nothing of the flush counts as durable, and nothing ever will again.
    pub fn finish_flush(
        &mut self,
        done: FlushDone,
    ) -> Result<Vec<(TopicIdPartition, Offset)>, DirectoryFailed> {
        assert!(self.is_flush_in_flight);
        self.is_flush_in_flight = false;
        let (logs, confirmations) = done.finish(&mut self.journal)?;
        let mut durable = Vec::with_capacity(logs.len());
        for FlushedLog { end, is_direct } in logs {
            let Some(log) = self.logs.get_mut(&end.tp) else { continue };
            let Some(durable_end) = log.on_durable(end.generation, end.value) else { continue };
            durable.push((end.tp, durable_end));
            if is_direct {
                self.marks.push(end);
            }
        }
        durable.extend(
            confirmations.into_iter().filter_map(|confirmation| self.on_confirmed(confirmation)),
        );
        Ok(durable)
    }
}
