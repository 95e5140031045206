//! Opens a shard, and recovers logs that contain every acknowledged record after any crash.
//!
//! 1. The checkpoint contains, for each log, the position up to which its segments are on the disk.
//! 2. Later journal entries are written to the segments again where the two differ.
//! 3. Each log is scanned from the checkpointed position on. Every byte is checked: whole batches,
//!    CRC, consecutive offsets, epochs that never decrease. The scan ends at the first bytes that
//!    fail. Above the known durable end these are a torn tail, which is truncated. Below it they
//!    are corrupt: they are kept but not served, and the log accepts no more appends.
//! 4. Data that was read but may not be on the disk is synced, and a new checkpoint is written.
//!
//! The cost depends on what was appended since the last checkpoint. Several threads recover the
//! logs.

mod evidence;
mod generations;
mod scan_log;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::{Offset, TimestampMs, TopicIdPartition};

use crate::checkpoint::{Checkpoint, CheckpointError};
use crate::config::{ShardId, ShardOptions};
use crate::durable_mark::decode_durable_marks;
use crate::fields::GENERATION_MAX;
use crate::file::{DirectoryFailed, Disk};
use crate::journal::{EntryKind, ReplayEntry, open_journal};
use crate::layout::{
    DELETED_SUFFIX, PARTITIONS_DIR, checkpoint_file, parse_partition_dir, shard_dir, shard_of,
};
use crate::log::Log;
use crate::sabotage::{self, Sabotage};
use crate::shard::LogShard;
use crate::shard_context::ShardContext;
use crate::spawn::in_parallel;

pub(crate) use evidence::LogEvidence;
pub(crate) use generations::{SegmentIdentity, VoidRange, is_void, void_range};
use scan_log::{RecoverError, RecoveredLog, recover_log};
pub(crate) use scan_log::{payload_below, payload_end};

/// Why a shard did not open. No data was removed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The checkpoint cannot be read.
    #[error(
        "{path} is corrupt: {reason}. The segments still have the acknowledged records; restore \
         the file from a backup, or remove it, so that the broker reads every log from its start"
    )]
    CheckpointCorrupt {
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Synced bytes of the journal are corrupt.
    #[error(
        "{path} is corrupt at byte {position}, in records that were acknowledged. Restore the \
         file from a backup; in a cluster, you can also start this broker with an empty data \
         directory, so that it copies its partitions from the others"
    )]
    JournalCorrupt {
        /// The file.
        path: String,
        /// Where.
        position: u64,
    },
    /// The data directory was written with another number of shards.
    #[error("the data directory has {found} log shards, but this process expected {expected}")]
    ShardCount {
        /// The number in the checkpoint.
        found: u32,
        /// The number in the options.
        expected: u32,
    },
    /// An error of the disk.
    #[error("failed to open {what}: {source}")]
    Io {
        /// The file or directory.
        what: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A write or sync failed.
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

/// A log that is corrupt below its durable end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptLog {
    /// Whose log.
    pub partition: TopicIdPartition,
    /// The first offset that cannot be served.
    pub corrupt_from: Offset,
    /// The file, the position, and what was found.
    pub reason: String,
}

/// What opening a shard found and did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Logs that the shard has now.
    pub logs: usize,
    /// Entries of the journal after the checkpoint.
    pub journal_entries: usize,
    /// Bytes of batches that were read and checked.
    pub scanned_bytes: u64,
    /// Bytes that were copied from the journal to segments that lacked them.
    pub replayed_bytes: u64,
    /// Logs whose torn tail was truncated.
    pub torn_tails: usize,
    /// Logs that are corrupt below their durable end.
    pub corrupt: Vec<CorruptLog>,
    /// The segment files whose corrupt header was replaced.
    pub rebuilt: Vec<String>,
    /// The journal was corrupt, and the options accepted that.
    pub journal_corruption_accepted: bool,
}

/// The log and the generation in the name of a deleted log's directory.
pub(crate) fn parse_deleted_dir(name: &str) -> Option<(TopicIdPartition, u32)> {
    let (log, rest) = name.split_at(name.find('.')?);
    let generation = rest.strip_prefix(DELETED_SUFFIX)?;
    let generation = generation.trim_start_matches('-').parse().unwrap_or(0);
    let generation = if generation > GENERATION_MAX { 0 } else { generation };
    Some((parse_partition_dir(log)?, generation))
}

impl<D: Disk> LogShard<D> {
    /// Opens the shard and recovers all of its logs.
    ///
    /// Everything that was durable is there. `durable_end` equals `log_end` for every log that is
    /// not corrupt. The logs have no settings yet: see [`Log::set_config`].
    ///
    /// # Errors
    /// [`OpenError`]. A corrupt log is no error: see [`RecoveryReport::corrupt`].
    pub fn open(
        disk: D,
        id: ShardId,
        options: ShardOptions,
        now: TimestampMs,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let checkpoint = load_checkpoint(&disk, id, &options)?;
        make_dirs(&disk, id)?;
        remove_unfinished(&disk, &shard_dir(id));
        let sequence = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.sequence);
        let opened = open_journal(&disk, id, options.journal_file_bytes, sequence)
            .map_err(|source| OpenError::Io { what: shard_dir(id), source })?;
        let mut report = RecoveryReport::default();
        if let Some(corruption) = opened.corruption {
            if !options.accept_journal_corruption {
                let (path, position) = (corruption.path, corruption.position);
                return Err(OpenError::JournalCorrupt { path, position });
            }
            report.journal_corruption_accepted = true;
        }
        report.journal_entries = opened.entries.len();
        let has_entries = !opened.entries.is_empty();
        let mut next_generation = checkpoint.as_ref().map_or(1, |found| found.next_generation);
        let (evidence, deleted_dirs) = gather(&disk, id, &options, checkpoint, opened.entries)?;
        next_generation = next_generation.max(highest_generation(&evidence) + 1);
        let context = ShardContext::new(&disk, &options, next_generation);
        let recovered = in_parallel(disk.parallelism(), evidence, |(tp, evidence)| {
            recover_log(&context, tp, evidence, now.0)
        });
        let mut logs = BTreeMap::new();
        let mut is_changed =
            has_entries || !deleted_dirs.is_empty() || report.journal_corruption_accepted;
        let mut highest = next_generation;
        for recovered in recovered {
            let Some(log) = recovered.map_err(|error| explain(&disk, error))? else {
                is_changed = true;
                continue;
            };
            is_changed |= log.is_changed;
            highest = highest.max(log.parts.generation + 1);
            note(&mut report, &log);
            let tp = log.parts.tp;
            let config = sabotage::is_on(Sabotage::DefaultSettings).then(Arc::default);
            logs.insert(tp, Log::from_parts(&context, config, log.parts, now.0));
        }
        context.next_generation.fetch_max(highest, std::sync::atomic::Ordering::Relaxed);
        report.logs = logs.len();
        let mut shard = Self::from_parts(id, options, context, logs, opened.journal, now);
        if is_changed {
            // The names of the logs' directories must be durable before a checkpoint lists them.
            let synced = disk.sync_dir(PARTITIONS_DIR);
            let what = PARTITIONS_DIR.to_owned();
            synced.map_err(|source| explain(&disk, RecoverError { what, source }))?;
            shard.close()?;
        }
        // Not earlier: until this checkpoint, some records exist only in the journal.
        shard
            .renew_journal(report.journal_corruption_accepted)
            .map_err(|source| OpenError::Io { what: shard_dir(id), source })?;
        // Until the new checkpoint, only the renamed directories show that their journal entries
        // are obsolete. Now maintenance can remove them, so that the start does not wait for that.
        shard.delete_dirs(deleted_dirs);
        Ok((shard, report))
    }
}

fn load_checkpoint<D: Disk>(
    disk: &D,
    id: ShardId,
    options: &ShardOptions,
) -> Result<Option<Checkpoint>, OpenError> {
    let path = checkpoint_file(id);
    let checkpoint = match Checkpoint::load(disk, id) {
        Ok(checkpoint) => checkpoint,
        Err(CheckpointError::Io(source)) if source.kind() != io::ErrorKind::InvalidData => {
            return Err(OpenError::Io { what: path, source });
        }
        Err(error) => {
            return Err(OpenError::CheckpointCorrupt { path, reason: error.to_string() });
        }
    };
    if let Some(found) = checkpoint.as_ref().map(|checkpoint| checkpoint.shard_count)
        && found != options.shard_count
    {
        return Err(OpenError::ShardCount { found, expected: options.shard_count });
    }
    Ok(checkpoint)
}

fn make_dirs<D: Disk>(disk: &D, id: ShardId) -> Result<(), OpenError> {
    let explain = |what: &str, source| OpenError::Io { what: what.to_owned(), source };
    for dir in [shard_dir(id), PARTITIONS_DIR.to_owned()] {
        disk.create_dir(&dir).map_err(|source| explain(&dir, source))?;
    }
    disk.sync_dir("").map_err(|source| explain("the data directory", source))
}

/// Removes leftovers of an interrupted or failed write, which would waste space on a full disk.
fn remove_unfinished<D: Disk>(disk: &D, dir: &str) {
    for entry in disk.list(dir).unwrap_or_default() {
        if entry.name.ends_with(".new") {
            // If this fails, the next such write replaces the file.
            let _ = disk.remove(&format!("{dir}/{}", entry.name));
        }
    }
}

/// Groups the contents of checkpoint, journal and directories by log.
#[expect(clippy::type_complexity, reason = "a list of pairs, used once")]
fn gather<D: Disk>(
    disk: &D,
    id: ShardId,
    options: &ShardOptions,
    checkpoint: Option<Checkpoint>,
    entries: Vec<ReplayEntry>,
) -> Result<(Vec<(TopicIdPartition, LogEvidence)>, Vec<String>), OpenError> {
    let mut evidence: BTreeMap<TopicIdPartition, LogEvidence> = BTreeMap::new();
    let mut deleted_dirs = Vec::new();
    let listed = disk
        .list(PARTITIONS_DIR)
        .map_err(|source| OpenError::Io { what: PARTITIONS_DIR.to_owned(), source })?;
    let mut deleted = BTreeSet::new();
    for entry in listed {
        let is_ours =
            |tp: &TopicIdPartition| shard_of(tp, options.shard_count) == id && entry.is_dir;
        if let Some(tp) = parse_partition_dir(&entry.name).filter(is_ours) {
            evidence.entry(tp).or_default().has_dir = true;
        } else if let Some(dead) = parse_deleted_dir(&entry.name).filter(|(tp, _)| is_ours(tp)) {
            deleted.insert(dead);
            deleted_dirs.push(format!("{PARTITIONS_DIR}/{}", entry.name));
        }
    }
    for record in checkpoint.map(|checkpoint| checkpoint.logs).unwrap_or_default() {
        let tp = record.tp;
        evidence.entry(tp).or_default().record = Some(record);
    }
    for entry in entries {
        match entry.target.kind {
            EntryKind::Append => {
                let tp = entry.target.tp;
                evidence.entry(tp).or_default().entries.push(entry);
            }
            EntryKind::Marks => {
                for mark in decode_durable_marks(&entry.payload) {
                    evidence.entry(mark.tp).or_default().marks.push(mark);
                }
            }
        }
    }
    for (tp, generation) in deleted {
        let log = evidence.entry(tp).or_default();
        log.deleted_generation = log.deleted_generation.max(Some(generation));
    }
    Ok((evidence.into_iter().collect(), deleted_dirs))
}

fn highest_generation(evidence: &[(TopicIdPartition, LogEvidence)]) -> u32 {
    let of_log = |log: &LogEvidence| {
        let entries = log.entries.iter().map(|entry| entry.target.generation).max();
        entries.max(log.deleted_generation).max(log.record.as_ref().map(|record| record.generation))
    };
    evidence.iter().filter_map(|(_, log)| of_log(log)).max().unwrap_or(0)
}

fn note<D: Disk>(report: &mut RecoveryReport, log: &RecoveredLog<D>) {
    report.scanned_bytes += log.scanned_bytes;
    report.replayed_bytes += log.replayed_bytes;
    report.torn_tails += usize::from(log.is_torn);
    report.rebuilt.extend_from_slice(&log.rebuilt);
    if let Some(range) = &log.parts.corrupt_range {
        report.corrupt.push(CorruptLog {
            partition: log.parts.tp,
            corrupt_from: Offset(range.start),
            reason: log.corruption.clone().unwrap_or_default(),
        });
    }
}

fn explain<D: Disk>(disk: &D, error: RecoverError) -> OpenError {
    match disk.latch().failure() {
        Some(failed) => OpenError::DirectoryFailed(failed),
        None => OpenError::Io { what: error.what, source: error.source },
    }
}
