//! Opens a shard, and recovers logs that contain every acknowledged record after any crash.
//!
//! 1. The checkpoint contains, for each log, the position up to which its segments are on the disk.
//! 2. Later journal entries are written to the segments again where the two differ.
//! 3. Each log is scanned from the checkpointed position on. Every byte is checked: whole batches,
//!    CRC, consecutive offsets, epochs that never decrease. The scan ends at the first bytes that
//!    fail. Above the known durable end these are a torn tail, which is truncated. Below it they
//!    are a damaged end, which is set aside and truncated. Missing segments before the checkpoint
//!    become unreadable ranges.
//! 4. Data that was read but may not be on the disk is synced, and a new checkpoint is written.
//!
//! Damage to the shard's files never prevents the start. It raises the [`Doubt`] of the logs that
//! may lack confirmed records, and that doubt is durable before its evidence is destroyed.
//!
//! The cost depends on what was appended since the last checkpoint. Several threads recover the
//! logs.

mod evidence;
mod generations;
mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use varve_protocol::vocabulary::{Offset, TimestampMs, TopicIdPartition};

use crate::config::{ShardId, ShardOptions};
use crate::disk::{DirectoryFailed, Disk, is_full, is_unreadable};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::fields::GENERATION_MAX;
use crate::format::layout::{
    DELETED_SUFFIX, PARTITIONS_DIR, parse_partition_dir, shard_dir, shard_of,
};
use crate::journal::checkpoint::{Checkpoint, CheckpointCopies, CheckpointError, Lineage};
use crate::journal::{Journal, JournalContent, JournalFault, ReplayEntry};
use crate::log::{Log, ShardContext};
use crate::set_aside::{SetAside, SetAsideReason, renew_dir};
use crate::shard::LogShard;
use crate::spawn::in_parallel;

pub(crate) use evidence::LogEvidence;
pub(crate) use generations::{SegmentIdentity, VoidRange, is_void, void_range};
use log::{RecoverError, RecoveredLog, recover_log};
pub(crate) use log::{payload_below, payload_end};

/// Why a shard did not open. No data was removed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The checkpoint is intact, but has an unknown format.
    #[error(
        "{path} has version {version}, which a newer varve wrote; start the broker with that \
         version of varve"
    )]
    NewerFormat {
        /// The file.
        path: String,
        /// The version of its format.
        version: u32,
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

/// A log that has lost durable records. It has an unreadable range, or its end was cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptLog {
    /// Whose log.
    pub partition: TopicIdPartition,
    /// The first lost offset.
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
    /// Logs that have lost durable records.
    pub corrupt: Vec<CorruptLog>,
    /// The segment files whose corrupt header was replaced.
    pub rebuilt: Vec<String>,
    /// The damage to the shard's own files: each file, and what is wrong with it.
    pub damage: Vec<String>,
    /// Logs that are in doubt.
    pub logs_in_doubt: usize,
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
        let in_shard = |source| explain(&disk, RecoverError { what: shard_dir(id), source });
        make_dirs(&disk, id, now).map_err(in_shard)?;
        let copies = Checkpoint::load(&disk, id).map_err(in_shard)?;
        check_copies(&copies, &options)?;
        let sequence = copies.newest.as_ref().map(|checkpoint| checkpoint.sequence);
        let content = JournalContent::read(&disk, id, sequence).map_err(in_shard)?;
        let doubt = find_doubt(&copies, &content, &options, &mut report);
        secure_evidence(&disk, id, (doubt, &content.faults), now).map_err(in_shard)?;
        let journal =
            Journal::open(&disk, id, options.journal_file_bytes, &content.end).map_err(in_shard)?;
        report.journal_entries = content.entries.len();
        let checkpoint = copies.newest;
        let stored = checkpoint.as_ref().map(|checkpoint| checkpoint.lineage);
        let lineage = next_lineage(stored, id, &options);
        let shard_doubt = checkpoint.as_ref().and_then(|checkpoint| checkpoint.doubt);
        let next_generation = checkpoint.as_ref().map_or(1, |found| found.next_generation);
        let (mut evidence, deleted_dirs) =
            gather(&disk, id, &options, checkpoint, content.entries)?;
        let markers = DoubtMarker::load(&disk, id).map_err(in_shard)?;
        assign_doubt(&mut evidence, shard_doubt, &markers);
        let next_generation = next_generation.max(highest_generation(&evidence) + 1);
        let context = ShardContext::new(&disk, id, &options, next_generation);
        let (logs, are_logs_changed) = recover_logs(&context, evidence, now, &mut report)?;
        let is_changed = are_logs_changed
            || journal.wants_checkpoint()
            || !deleted_dirs.is_empty()
            || !copies.are_equal
            || stored != Some(lineage);
        let mut shard =
            Self::from_parts(options, context, logs, journal, (lineage, shard_doubt), now);
        // The recovery of the logs has added markers.
        let markers = DoubtMarker::load(&disk, id).map_err(in_shard)?;
        shard.apply_markers(&markers);
        report.logs_in_doubt = shard.logs().filter(|log| log.doubt().is_some()).count();
        if is_changed || !markers.is_empty() {
            // The names of the logs' directories must be durable before a checkpoint lists them.
            let synced = disk.sync_dir(PARTITIONS_DIR);
            let what = PARTITIONS_DIR.to_owned();
            synced.map_err(|source| explain(&disk, RecoverError { what, source }))?;
            shard.close()?;
        }
        // Not earlier: until this checkpoint, some records exist only in the journal.
        shard.renew_journal().map_err(in_shard)?;
        // Until the new checkpoint, only the renamed directories show that their journal entries
        // are obsolete. Now maintenance can remove them, so that the start does not wait for that.
        shard.delete_dirs(deleted_dirs);
        Ok((shard, report))
    }
}

/// Rejects a directory that this process must not use.
fn check_copies(copies: &CheckpointCopies, options: &ShardOptions) -> Result<(), OpenError> {
    for (path, fault) in &copies.faults {
        if let CheckpointError::Newer(version) = *fault {
            return Err(OpenError::NewerFormat { path: path.clone(), version });
        }
    }
    match copies.newest.as_ref().map(|checkpoint| checkpoint.shard_count) {
        Some(found) if found != options.shard_count => {
            Err(OpenError::ShardCount { found, expected: options.shard_count })
        }
        _ => Ok(()),
    }
}

/// The doubt that the shard's own files put on all of its logs. A new shard is in doubt too,
/// because it looks like one that has lost everything.
fn find_doubt(
    copies: &CheckpointCopies,
    journal: &JournalContent,
    options: &ShardOptions,
    report: &mut RecoveryReport,
) -> Option<Doubt> {
    let has_run = copies.newest.is_some() || !journal.entries.is_empty();
    for (path, fault) in &copies.faults {
        if has_run || !matches!(fault, CheckpointError::Missing) {
            report.damage.push(format!("{path}: {fault}"));
        }
    }
    for fault in journal.faults.iter().filter(|fault| fault.doubt == Doubt::Damaged) {
        report.damage.push(format!("{}: {}", fault.path, fault.what));
    }
    let Some(checkpoint) = &copies.newest else { return Some(Doubt::Damaged) };
    let (epoch, epoch_min) = (checkpoint.lineage.broker_epoch, options.broker_epoch_min);
    if epoch < epoch_min {
        report.damage.push(format!(
            "the shard is an old copy: it has broker epoch {epoch}, but served in epoch {epoch_min}"
        ));
        return Some(Doubt::Damaged);
    }
    journal.doubt()
}

/// Makes the shard's doubt durable, and sets damaged journal files aside.
fn secure_evidence<D: Disk>(
    disk: &D,
    id: ShardId,
    (doubt, faults): (Option<Doubt>, &[JournalFault]),
    now: TimestampMs,
) -> io::Result<()> {
    // Also syncs the name of a checkpoint that a killed process has left.
    let marker = doubt.map(|doubt| DoubtMarker { log: None, doubt });
    DoubtMarker::store(disk, id, marker.as_slice())?;
    for fault in faults.iter().filter(|fault| fault.doubt == Doubt::Damaged) {
        let item = SetAside::create(disk, SetAsideReason::Corrupt, &shard_dir(id), now);
        let set_aside = item.and_then(|mut item| {
            item.copy(&fault.path)?;
            item.finish()
        });
        match set_aside {
            Err(error) if is_full(&error) || is_unreadable(&error) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            set_aside => drop(set_aside?),
        }
    }
    Ok(())
}

/// The lineage that the checkpoints of this run continue.
fn next_lineage(stored: Option<Lineage>, id: ShardId, options: &ShardOptions) -> Lineage {
    let stored = stored.unwrap_or(Lineage { shard: id, number: 0, broker_epoch: -1 });
    let broker_epoch = Some(options.broker_epoch).filter(|epoch| *epoch >= 0);
    Lineage { broker_epoch: broker_epoch.unwrap_or(stored.broker_epoch), ..stored }
}

/// Gives each log the doubt that the checkpoint and the markers contain.
fn assign_doubt(
    evidence: &mut [(TopicIdPartition, LogEvidence)],
    shard_doubt: Option<Doubt>,
    markers: &[DoubtMarker],
) {
    let mut marked: BTreeMap<Option<TopicIdPartition>, Doubt> = BTreeMap::new();
    for marker in markers {
        let doubt = marked.entry(marker.log).or_insert(marker.doubt);
        *doubt = marker.doubt.max(*doubt);
    }
    for (tp, log) in evidence {
        log.drop_deleted();
        let stored = log.record.as_ref().map_or(shard_doubt, |record| record.doubt);
        log.doubt = stored.max(marked.get(&None).max(marked.get(&Some(*tp))).copied());
    }
}

/// Also returns whether the logs differ from the checkpoint.
fn recover_logs<D: Disk>(
    context: &Arc<ShardContext<D>>,
    evidence: Vec<(TopicIdPartition, LogEvidence)>,
    now: TimestampMs,
    report: &mut RecoveryReport,
) -> Result<(BTreeMap<TopicIdPartition, Log<D>>, bool), OpenError> {
    let recovered = in_parallel(context.disk.parallelism(), evidence, |(tp, evidence)| {
        (evidence.doubt, evidence.confirmed_epoch(), recover_log(context, tp, evidence, now.0))
    });
    let mut logs = BTreeMap::new();
    let mut is_changed = false;
    for (doubt, confirmed_epoch, recovered) in recovered {
        let Some(found) = recovered.map_err(|error| explain(&context.disk, error))? else {
            is_changed = true;
            continue;
        };
        note(report, &found);
        let found_doubt = doubt.max(found.corruption.as_ref().map(|_| Doubt::Damaged));
        is_changed |= found.is_changed || found_doubt != doubt;
        context.next_generation.fetch_max(found.parts.generation + 1, Ordering::Relaxed);
        let mut log = Log::from_parts(context, None, found.parts, now.0);
        log.doubt = found_doubt;
        (log.confirmed_epoch, log.confirming_epoch) = (confirmed_epoch, confirmed_epoch);
        logs.insert(log.partition(), log);
    }
    report.logs = logs.len();
    Ok((logs, is_changed))
}

fn make_dirs<D: Disk>(disk: &D, id: ShardId, now: TimestampMs) -> io::Result<()> {
    // A damaged directory of the shard is replaced by one without a checkpoint.
    renew_dir(disk, &shard_dir(id), now)?;
    disk.create_dir(PARTITIONS_DIR)?;
    remove_unfinished(disk, &shard_dir(id));
    disk.sync_dir("")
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
    let is_checkpoint_lost = checkpoint.is_none();
    for record in checkpoint.map(|checkpoint| checkpoint.logs).unwrap_or_default() {
        let tp = record.tp;
        evidence.entry(tp).or_default().record = Some(record);
    }
    for entry in entries {
        LogEvidence::add_entry(&mut evidence, entry);
    }
    for (tp, generation) in deleted {
        let log = evidence.entry(tp).or_default();
        log.deleted_generation = log.deleted_generation.max(Some(generation));
    }
    // A misdirected write can bring entries of another shard.
    evidence.retain(|tp, _| shard_of(tp, options.shard_count) == id);
    for log in evidence.values_mut() {
        log.is_checkpoint_lost = is_checkpoint_lost;
    }
    Ok((evidence.into_iter().collect(), deleted_dirs))
}

fn highest_generation(evidence: &[(TopicIdPartition, LogEvidence)]) -> u32 {
    let of_log = |log: &LogEvidence| {
        let entries = log.entries.iter().map(|entry| entry.target.generation);
        let marks = log.marks.iter().chain(&log.epochs).map(|mark| mark.generation);
        let entries = entries.chain(marks).max();
        entries.max(log.deleted_generation).max(log.record.as_ref().map(|record| record.generation))
    };
    evidence.iter().filter_map(|(_, log)| of_log(log)).max().unwrap_or(0)
}

fn note<D: Disk>(report: &mut RecoveryReport, log: &RecoveredLog<D>) {
    report.scanned_bytes += log.scanned_bytes;
    report.replayed_bytes += log.replayed_bytes;
    report.torn_tails += usize::from(log.is_torn);
    report.rebuilt.extend_from_slice(&log.rebuilt);
    if let Some((offset, reason)) = &log.corruption {
        report.corrupt.push(CorruptLog {
            partition: log.parts.tp,
            corrupt_from: Offset(*offset),
            reason: reason.clone(),
        });
    }
}

fn explain<D: Disk>(disk: &D, error: RecoverError) -> OpenError {
    match disk.latch().failure() {
        Some(failed) => OpenError::DirectoryFailed(failed),
        None => OpenError::Io { what: error.what, source: error.source },
    }
}
