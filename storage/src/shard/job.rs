//! Jobs of maintenance. They write on another thread than the shard's.

mod checkpoint;
mod segments;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use varve_protocol::vocabulary::TopicIdPartition;

pub(super) use self::checkpoint::{CheckpointJob, RecordedLog, SealWork};
use self::segments::Retained;
pub(super) use self::segments::{ReplaceSegmentsJob, RetainJob};
use crate::compaction::{CompactedLog, CompactionJob};
use crate::disk::{DirectoryFailed, Disk, DiskFile, is_full};
use crate::journal::{JournalReplacement, ReplacedJournal};
use crate::log::{Discarded, LogId, PreparedSegment, RepairJob};
use crate::segment::Segment;
use crate::shard::flush::{BACKGROUND_SYNCS_MAX, WrittenSegments, sync_segments};

/// A piece of maintenance. Run it on any thread, then give the result to
/// `LogShard::finish_maintenance`.
#[derive(Debug)]
#[must_use = "the shard waits for the result"]
pub struct MaintenanceJob<D: Disk> {
    disk: D,
    work: Work<D>,
}

/// A job that has run, successfully or not.
#[derive(Debug)]
#[must_use = "the shard waits for the result"]
pub struct MaintenanceDone<D: Disk> {
    result: Result<Outcome<D>, DirectoryFailed>,
    kind: JobKind,
    tally: MaintenanceTally,
}

/// The kinds of job of which the shard runs one at a time, and all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobKind {
    Checkpoint,
    Compaction,
    ReplaceSegments,
    Sync,
    WriteBack,
    Release,
    Other,
}

/// What a piece of maintenance did, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceTally {
    /// Segments that were removed by retention or because they are below the log's start.
    pub segments_deleted: u64,
    pub compaction_runs: u64,
    /// Bytes of records that compaction removed.
    pub bytes_reclaimed: u64,
}

#[derive(Debug)]
pub(super) enum Work<D: Disk> {
    Checkpoint(CheckpointJob<D>),
    /// Allocates space for an active segment, up to `len`.
    Allocate {
        segment: Arc<Segment<D>>,
        log: LogId,
        len: u64,
    },
    /// Creates the file of a log's next segment.
    Prepare {
        path: String,
        log: LogId,
        allocated: u64,
    },
    Retain(RetainJob<D>),
    Remove {
        paths: Vec<String>,
        /// Directories that stay for now, without their files.
        emptied: Vec<String>,
    },
    ReplaceSegments(ReplaceSegmentsJob<D>),
    Compact(Box<CompactionJob<D>>),
    Repair(Box<RepairJob<D>>),
    /// Writes a segment again without its purged records.
    Erase(Box<RepairJob<D>>),
    ReplaceJournal(JournalReplacement),
    /// Writes the index of a repaired segment, and closes the old file.
    IndexRepaired(ReplaceSegmentsJob<D>),
    WriteBack(Vec<(Arc<Segment<D>>, Range<u64>)>),
    /// Drops synced data from the page cache.
    Release(Vec<(Arc<Segment<D>>, Range<u64>)>),
    /// Syncs what logs acknowledged from the page cache.
    Sync {
        segments: WrittenSegments<D>,
        logs: Vec<LogId>,
    },
}

#[derive(Debug)]
pub(super) enum Outcome<D: Disk> {
    Nothing,
    Checkpoint {
        sequence: u64,
        number: u64,
        logs: Vec<RecordedLog>,
    },
    /// The disk was full. The seals wait for the next checkpoint.
    Postponed(Vec<SealWork<D>>),
    Allocated {
        log: LogId,
        base_offset: i64,
        generation: u32,
        len: u64,
    },
    Prepared {
        log: LogId,
        path: String,
        prepared: Option<PreparedSegment<D>>,
    },
    Discarded(Vec<Discarded<D>>),
    /// The disk was full. The segments stay until the next turn.
    Unretained(RetainJob<D>),
    /// Files and directories that could not be removed. The next turn tries again.
    Remaining(Vec<String>),
    Synced(Vec<LogId>),
    Compacted(Box<CompactedLog<D>>),
    Repaired(Box<RepairJob<D>>),
    Erased(Box<RepairJob<D>>),
    JournalReplaced(ReplacedJournal<D>),
}

impl<D: Disk> Work<D> {
    fn kind(&self) -> JobKind {
        match self {
            Work::Checkpoint(_) => JobKind::Checkpoint,
            Work::Compact(_) => JobKind::Compaction,
            Work::ReplaceSegments(_) => JobKind::ReplaceSegments,
            Work::Sync { .. } => JobKind::Sync,
            Work::WriteBack(_) => JobKind::WriteBack,
            Work::Release(_) => JobKind::Release,
            Work::Allocate { .. }
            | Work::Prepare { .. }
            | Work::Retain(_)
            | Work::Repair(_)
            | Work::Erase(_)
            | Work::ReplaceJournal(_)
            | Work::IndexRepaired(_)
            | Work::Remove { .. } => JobKind::Other,
        }
    }

    fn run(self, disk: &D, tally: &mut MaintenanceTally) -> io::Result<Outcome<D>> {
        match self {
            Work::Checkpoint(job) => write_checkpoint(job, disk),
            Work::Allocate { segment, log, len } => Ok(allocate(&segment, log, len)),
            Work::Prepare { path, log, allocated } => prepare(disk, path, log, allocated),
            Work::Retain(job) => {
                let count = job.segment_count() as u64;
                Ok(match job.run(disk)? {
                    Retained::Discarded(discarded) => {
                        tally.segments_deleted = count;
                        Outcome::Discarded(discarded)
                    }
                    Retained::DiskFull(job) => Outcome::Unretained(job),
                })
            }
            Work::Remove { paths, emptied } => Ok(remove(disk, paths, &emptied)),
            Work::ReplaceSegments(job) | Work::IndexRepaired(job) => {
                job.run(disk).map(Outcome::Discarded)
            }
            Work::Repair(mut job) => {
                job.run();
                Ok(Outcome::Repaired(job))
            }
            Work::Erase(mut job) => {
                job.run();
                Ok(Outcome::Erased(job))
            }
            Work::ReplaceJournal(job) => job.run(disk).map(Outcome::JournalReplaced),
            Work::Compact(job) => {
                let compacted = job.run();
                tally.compaction_runs = 1;
                tally.bytes_reclaimed = compacted.bytes_reclaimed();
                Ok(Outcome::Compacted(Box::new(compacted)))
            }
            Work::WriteBack(ranges) => {
                for (segment, range) in ranges {
                    // A removed segment needs no write-back. Any other error shows at the sync.
                    if let Ok(file) = segment.file() {
                        file.start_write_back(range.start, range.end);
                    }
                }
                Ok(Outcome::Nothing)
            }
            Work::Release(ranges) => {
                for (segment, range) in ranges {
                    // The page cache of a removed segment is gone. Any other error changes nothing.
                    if let Ok(file) = segment.file() {
                        let _ = file.uncache(range.start, range.end);
                    }
                }
                Ok(Outcome::Nothing)
            }
            Work::Sync { segments, logs } => {
                sync_segments(disk, &segments, BACKGROUND_SYNCS_MAX).map(|()| Outcome::Synced(logs))
            }
        }
    }
}

fn write_checkpoint<D: Disk>(job: CheckpointJob<D>, disk: &D) -> io::Result<Outcome<D>> {
    match job.run(disk) {
        Ok(()) => {
            let sequence = job.sequence();
            let number = job.number();
            Ok(Outcome::Checkpoint { sequence, number, logs: job.into_logs() })
        }
        // A checkpoint only reduces what a restart reads, so it can wait.
        Err(error) if is_full(&error) => Ok(Outcome::Postponed(job.into_seals())),
        Err(error) => Err(error),
    }
}

fn allocate<D: Disk>(segment: &Arc<Segment<D>>, log: LogId, len: u64) -> Outcome<D> {
    // A full disk is no failure here: the next append allocates in smaller steps.
    let allocated = segment.file().and_then(|file| file.allocate(len));
    if allocated.is_err() || segment.is_retired() {
        return Outcome::Nothing;
    }
    let base_offset = segment.base_offset;
    let generation = segment.generation;
    Outcome::Allocated { log, base_offset, generation, len }
}

fn prepare<D: Disk>(disk: &D, path: String, log: LogId, allocated: u64) -> io::Result<Outcome<D>> {
    match PreparedSegment::make(disk, &path, allocated) {
        Ok(prepared) => Ok(Outcome::Prepared { log, path, prepared: Some(prepared) }),
        Err(error) if disk.latch().is_closed() => Err(error),
        // The disk is full, or the log was deleted. The roll creates the file itself.
        Err(_) => Ok(Outcome::Prepared { log, path, prepared: None }),
    }
}

fn remove<D: Disk>(disk: &D, mut paths: Vec<String>, emptied: &[String]) -> Outcome<D> {
    for dir in emptied {
        for entry in disk.list(dir).unwrap_or_default() {
            // What cannot be removed now is removed with the directory.
            let _ = disk.remove(&format!("{dir}/{}", entry.name));
        }
    }
    paths.retain(|path| disk.remove(path).is_err());
    Outcome::Remaining(paths)
}

impl<D: Disk> MaintenanceDone<D> {
    #[must_use]
    pub fn tally(&self) -> MaintenanceTally {
        self.tally
    }

    /// The log whose compaction has failed, and the reason. The shard tries again later.
    #[must_use]
    pub fn compaction_failure(&self) -> Option<(TopicIdPartition, String)> {
        let Ok(Outcome::Compacted(compacted)) = &self.result else { return None };
        Some((compacted.partition(), compacted.failure()?))
    }

    pub(super) fn kind(&self) -> JobKind {
        self.kind
    }

    pub(super) fn into_outcome(self) -> Result<Outcome<D>, DirectoryFailed> {
        self.result
    }
}

impl<D: Disk> MaintenanceJob<D> {
    pub(super) fn new(disk: &D, work: Work<D>) -> Self {
        Self { disk: disk.clone(), work }
    }

    /// Whether the job uses a processor for a long time. Nothing waits for it.
    #[must_use]
    pub fn is_heavy(&self) -> bool {
        matches!(self.work, Work::Compact(_))
    }

    /// Does the work. It waits for the disk.
    pub fn run(self) -> MaintenanceDone<D> {
        let Self { disk, work } = self;
        let kind = work.kind();
        let mut tally = MaintenanceTally::default();
        let ran = work.run(&disk, &mut tally);
        let result = ran.map_err(|error| disk.latch().fail("maintenance", &error));
        MaintenanceDone { result, kind, tally }
    }
}
