//! Reads a whole data directory and reports what is corrupt. Changes nothing.
//!
//! Every file is checked by the same rules as at a start: the batches, seals and indexes of
//! segments, producer snapshots, partition states, the shards' journals and checkpoints, and entry
//! logs such as the metadata log. The content of records is not checked.
//!
//! Use it on a stopped broker. On a running one, the end of an open file may look torn.

mod log;
mod replayed;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};

use crate::config::ShardId;
use crate::disk::{DirEntry, Disk};
use crate::entry_log::{EntryLogError, SYNCED_SUFFIX, inspect_entries, is_entry_log_file};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::layout::{
    CHECKPOINT_FILES, PARTITIONS_DIR, parse_deleted_dir, parse_partition_dir, shard_dir, shard_of,
};
use crate::journal::JournalContent;
use crate::journal::checkpoint::{Checkpoint, CheckpointError};
use crate::recovery::LogEvidence;

/// A problem in the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The file, relative to the data directory.
    pub path: String,
    /// The position in the file, if it is known.
    pub position: Option<u64>,
    /// What was found, and what was expected.
    pub what: String,
    /// The effect of the problem, and what to do.
    pub remedy: Remedy,
}

impl Problem {
    /// The severity of the problem.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self.remedy {
            Remedy::None => Severity::Note,
            Remedy::NextStart => Severity::Repaired,
            Remedy::RestoreLog | Remedy::RestoreShard | Remedy::RestoreEntries => {
                Severity::Corruption
            }
            Remedy::OtherVersion => Severity::Unsupported,
        }
    }
}

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It has no effect.
    Note,
    /// The next start repairs it: a torn tail, or derived data.
    Repaired,
    /// Durable data cannot be read.
    Corruption,
    /// A newer release has written the file. Other problems may only follow from that.
    Unsupported,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Note => "note",
            Self::Repaired => "repairable",
            Self::Corruption => "corruption",
            Self::Unsupported => "unsupported",
        })
    }
}

/// The effect of a problem, and what an operator can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// No action is needed.
    None,
    /// The next start repairs it.
    NextStart,
    /// One log has an unreadable range, or loses its end.
    RestoreLog,
    /// Any log of the shard may lack its last records.
    RestoreShard,
    /// The broker does not start.
    RestoreEntries,
    /// A newer varve wrote the file.
    OtherVersion,
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "no action needed",
            Self::NextStart => "the broker repairs this at its next start",
            Self::RestoreLog => {
                "start the broker and remove nothing: it copies these records from any other \
                 replica, and serves the rest; if no replica has them, see \
                 docs/tasks/recovery/corrupt-data.md"
            }
            Self::RestoreShard => {
                "start the broker and remove nothing: it keeps every intact record, and copies \
                 missing ones from the other replicas; a partition without other replicas may \
                 lack its last records"
            }
            Self::OtherVersion => "use the version of varve that wrote the file",
            Self::RestoreEntries => {
                "in a cluster, the broker sets the files aside and copies the log from the others; \
                 a single broker does not start if entries are missing, and its error says how to \
                 continue"
            }
        })
    }
}

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    pub logs: u64,
    pub segments: u64,
    /// The number of batches with a valid CRC.
    pub batches: u64,
    /// The number of records in these batches.
    pub records: u64,
    /// The size of these batches.
    pub bytes: u64,
    /// The number of journal entries that the next start replays.
    pub journal_entries: u64,
    /// The number of entries in entry logs, including the metadata log.
    pub entries: u64,
    /// All problems that were found.
    pub problems: Vec<Problem>,
    /// Each log that has a segment.
    pub ends: BTreeMap<TopicIdPartition, CheckedLog>,
}

/// Where a log starts and ends after the next start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckedLog {
    pub start: Offset,
    /// The offset after the last batch.
    pub end: Offset,
    /// The leader epoch of the last batch; −1 without one.
    pub epoch: LeaderEpoch,
    /// The log had all records before this leader epoch.
    pub confirmed_epoch: Option<LeaderEpoch>,
    /// Whether all its durable records can be read, and its shard's journal too.
    pub is_intact: bool,
}

impl CheckReport {
    /// Whether all durable data can be read.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.is_intact_since(0)
    }

    /// Ignores the first `reported` problems.
    fn is_intact_since(&self, reported: usize) -> bool {
        self.problems[reported..].iter().all(|problem| problem.severity() < Severity::Corruption)
    }

    fn note(&mut self, path: &str, position: Option<u64>, remedy: Remedy, what: impl ToString) {
        let path = path.to_owned();
        let what = what.to_string();
        self.problems.push(Problem { path, position, what, remedy });
    }
}

/// The progress of a check, for a progress bar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckProgress {
    /// The number of segments that were checked.
    pub segments_done: u64,
    /// The total number of segments.
    pub segments: u64,
    /// The size of the batches that were read.
    pub bytes: u64,
}

/// Reads and checks every byte of a data directory.
///
/// # Errors
/// If a directory or file cannot be read. Corruption is reported as a [`Problem`].
pub fn check<D: Disk>(
    disk: &D,
    shard_count: u32,
    mut on_progress: impl FnMut(CheckProgress),
) -> io::Result<CheckReport> {
    let mut report = CheckReport::default();
    let mut evidence = BTreeMap::new();
    let mut damaged_shards = BTreeSet::new();
    for shard in (0..shard_count).map(ShardId) {
        let reported = report.problems.len();
        report.check_shard(disk, shard, shard_count, &mut evidence)?;
        damaged_shards.extend((!report.is_intact_since(reported)).then_some(shard));
    }
    let mut entry_logs = BTreeSet::new();
    for entry in names(disk, "")? {
        let holds_entries = |entry: &DirEntry| is_entry_log_file(&entry.name);
        if entry.is_dir && names(disk, &entry.name)?.iter().any(holds_entries) {
            entry_logs.insert(entry.name.clone());
        }
        entry_logs.extend(entry.name.strip_suffix(SYNCED_SUFFIX).map(str::to_owned));
    }
    for dir in entry_logs {
        report.check_entries(disk, &dir)?;
    }
    let mut logs = Vec::new();
    let mut segments = 0;
    for entry in names(disk, PARTITIONS_DIR)? {
        let path = format!("{PARTITIONS_DIR}/{}", entry.name);
        match parse_partition_dir(&entry.name) {
            Some(tp) if entry.is_dir => {
                let files = names(disk, &path)?;
                let is_segment = |file: &&DirEntry| file.name.ends_with(".log");
                segments += files.iter().filter(is_segment).count() as u64;
                logs.push((tp, files));
            }
            _ => match parse_deleted_dir(&entry.name) {
                Some((tp, generation)) => {
                    evidence.entry(tp).or_default().note_deleted(generation);
                    let what = "deleted partition whose files are not all removed yet";
                    report.note(&path, None, Remedy::NextStart, what);
                }
                None => report.note(&path, None, Remedy::None, "not a partition directory"),
            },
        }
    }
    for (tp, files) in logs {
        let mut evidence = evidence.remove(&tp).unwrap_or_default();
        evidence.drop_deleted();
        let reported = report.problems.len();
        report.check_log(disk, tp, &files, &evidence, &mut |report| {
            let segments_done = report.segments;
            let bytes = report.bytes;
            on_progress(CheckProgress { segments_done, segments, bytes });
        })?;
        report.logs += 1;
        let is_intact = report.is_intact_since(reported)
            && !damaged_shards.contains(&shard_of(&tp, shard_count));
        report.ends.entry(tp).and_modify(|log| log.is_intact = is_intact);
    }
    // The directories of these logs are missing.
    for (tp, mut evidence) in evidence {
        evidence.drop_deleted();
        if evidence.mentions_log() {
            report.check_log(disk, tp, &[], &evidence, &mut |_| {})?;
        }
    }
    Ok(report)
}

/// The entries of a directory. Empty if it does not exist.
fn names<D: Disk>(disk: &D, dir: &str) -> io::Result<Vec<DirEntry>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other,
    }
}

impl CheckReport {
    /// Reads the checkpoint and the journal of one shard, and collects what they contain about each
    /// log.
    fn check_shard<D: Disk>(
        &mut self,
        disk: &D,
        shard: ShardId,
        shard_count: u32,
        evidence: &mut BTreeMap<TopicIdPartition, LogEvidence>,
    ) -> io::Result<()> {
        self.check_names(disk, &shard_dir(shard), |name| {
            CHECKPOINT_FILES.contains(&name)
                || matches!(name, "journal-0" | "journal-1")
                || DoubtMarker::parse(name).is_some()
        })?;
        let copies = Checkpoint::load(disk, shard)?;
        // A broker creates this directory when it first opens a shard.
        let has_run = disk.list(PARTITIONS_DIR).is_ok();
        for (path, fault) in copies.faults.iter().filter(|_| has_run) {
            let remedy = match fault {
                CheckpointError::Newer(_) => Remedy::OtherVersion,
                _ if copies.newest.is_some() => Remedy::NextStart,
                _ => Remedy::RestoreShard,
            };
            self.note(path, None, remedy, fault);
        }
        let sequence = copies.newest.as_ref().map(|checkpoint| checkpoint.sequence);
        let logs = copies.newest.map(|checkpoint| checkpoint.logs).unwrap_or_default();
        for log in logs.into_iter().filter(|log| shard_of(&log.tp, shard_count) == shard) {
            LogEvidence::add_record(evidence, log);
        }
        let journal = JournalContent::read(disk, shard, sequence)?;
        self.journal_entries += journal.entries.len() as u64;
        for entry in journal.entries {
            LogEvidence::add_entry(evidence, entry);
        }
        for fault in journal.faults {
            let remedy = match fault.doubt {
                Doubt::TornEnd => Remedy::NextStart,
                Doubt::Damaged => Remedy::RestoreShard,
            };
            self.note(&fault.path, fault.position, remedy, fault.what);
        }
        Ok(())
    }

    /// Checks one entry log.
    fn check_entries<D: Disk>(&mut self, disk: &D, dir: &str) -> io::Result<()> {
        match inspect_entries(disk, dir) {
            Ok(inspected) => {
                let snapshot = inspected.recovered.snapshot.map_or(0, |_| 1);
                self.entries += inspected.recovered.entries.len() as u64 + snapshot;
                if inspected.is_torn {
                    let path = &inspected.path;
                    let end = Some(inspected.end);
                    self.note(
                        path,
                        end,
                        Remedy::NextStart,
                        "torn write at the end, which the broker truncates",
                    );
                }
                if let Some(path) = &inspected.invalid_copy {
                    self.note(path, None, Remedy::NextStart, "one of the two copies is invalid");
                }
                for path in inspected.remains {
                    let what = "file of an unfinished snapshot, which the broker removes";
                    self.note(&path, None, Remedy::NextStart, what);
                }
                Ok(())
            }
            Err(EntryLogError::Corrupt { path, reason, .. }) => {
                self.note(&path, None, Remedy::RestoreEntries, reason);
                Ok(())
            }
            Err(EntryLogError::Io { source, .. }) => Err(source),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Reports the names in a directory that FORMAT.md does not describe.
    fn check_names<D: Disk>(
        &mut self,
        disk: &D,
        dir: &str,
        is_known: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        for entry in names(disk, dir)? {
            if !is_known(&entry.name) {
                self.note_unknown_file(dir, &entry.name);
            }
        }
        Ok(())
    }

    fn note_unknown_file(&mut self, dir: &str, name: &str) {
        let path = format!("{dir}/{name}");
        if [".new", ".void", ".prepared"].iter().any(|end| name.ends_with(end)) {
            self.note(&path, None, Remedy::NextStart, "unfinished file, which the broker removes");
        } else {
            self.note(&path, None, Remedy::None, "unknown file, which varve ignores");
        }
    }
}
