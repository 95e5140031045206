//! A flush writes and syncs what a shard has appended, on another thread (group commit).
//!
//! The shard's thread takes a [`FlushJob`], continues to append, and later receives the
//! [`FlushDone`]. At most one job is in flight. All small appends share one journal write and one
//! fdatasync. Large appends need a sync of their own segment.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;
use varve_sabotage::{self as sabotage, Sabotage};

use crate::disk::{DirectoryFailed, Disk, DiskFile, parent};
use crate::format::layout::PARTITIONS_DIR;
use crate::journal::{DurableMark, Journal, JournalWrite, OutgoingEntry};
use crate::log::{Log, LogFlush, LogId};
use crate::segment::Segment;
use crate::spawn::in_parallel;

/// Maintenance syncs this many segments together. More would delay the flushes on the same disk.
pub(super) const BACKGROUND_SYNCS_MAX: usize = 8;
/// Fewer syncs do not pay for the start of a thread.
const SYNCS_PER_THREAD_MIN: usize = 4;

/// Segments, and the position up to which each was written when the job was created.
pub(super) type WrittenSegments<D> = Vec<(Arc<Segment<D>>, u64)>;

/// A log in a flush. It is durable up to `end` once the job has finished.
#[derive(Debug)]
pub(super) struct FlushedLog {
    pub(super) end: DurableMark,
    /// Its segments were synced, and the journal was not used.
    pub(super) is_direct: bool,
}

/// A confirmed epoch that is not durable yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Confirmation {
    pub(super) log: LogId,
    pub(super) generation: u32,
    pub(super) epoch: LeaderEpoch,
    /// The durable end of the log at that time.
    pub(super) end_offset: i64,
    /// The first checkpoint that contains it.
    pub(super) checkpoint: u64,
}

/// What a group commit writes and syncs. Run it on any thread, then give the result to
/// `LogShard::finish_flush`.
#[derive(Debug)]
#[must_use = "nothing becomes durable until the job has run"]
pub struct FlushJob<D: Disk> {
    disk: D,
    journal: Option<JournalWrite<D>>,
    segments: WrittenSegments<D>,
    logs: Vec<FlushedLog>,
    confirmations: Vec<Confirmation>,
}

/// A flush that has finished, successfully or not.
#[derive(Debug)]
#[must_use = "pass it to the shard"]
pub struct FlushDone {
    result: Result<(), DirectoryFailed>,
    was_journal_synced: bool,
    logs: Vec<FlushedLog>,
    confirmations: Vec<Confirmation>,
}

impl<D: Disk> FlushJob<D> {
    pub(super) fn new(disk: &D, confirmations: Vec<Confirmation>) -> Self {
        Self {
            disk: disk.clone(),
            journal: None,
            segments: Vec::new(),
            logs: Vec::new(),
            confirmations,
        }
    }

    /// Adds the pending appends of a log. Returns the entries that the journal needs for them. These
    /// are at most `journal_bytes_max` large.
    pub(super) fn add_log(
        &mut self,
        log: &mut Log<D>,
        journal_bytes_max: u64,
    ) -> Vec<OutgoingEntry> {
        let (entries, segments) = match log.take_pending(journal_bytes_max) {
            None => return Vec::new(),
            Some(LogFlush::Journal(entries)) => (entries, Vec::new()),
            Some(LogFlush::Segments(segments)) => (Vec::new(), segments),
        };
        let tp = log.partition();
        let generation = log.generation();
        let batches = log.active_mut().take_unflushed();
        let end = DurableMark { tp, generation, value: log.log_end().0, batches };
        self.logs.push(FlushedLog { end, is_direct: !segments.is_empty() });
        self.segments.extend(segments);
        entries
    }

    pub(super) fn set_journal_write(&mut self, write: JournalWrite<D>) {
        self.journal = Some(write);
    }

    /// The number of logs in the flush.
    #[must_use]
    pub fn log_count(&self) -> usize {
        self.logs.len()
    }

    /// The number of segments that are synced directly.
    #[must_use]
    pub fn synced_segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Writes and syncs the data. Everything in the flush is durable if [`FlushDone::is_ok`]
    /// returns true.
    pub fn run(self) -> FlushDone {
        let was_journal_synced = self.journal.as_ref().is_some_and(|write| write.must_sync);
        let ran = self.write();
        let result = ran.map_err(|error| self.disk.latch().fail("group commit", &error));
        FlushDone { result, was_journal_synced, logs: self.logs, confirmations: self.confirmations }
    }

    fn write(&self) -> io::Result<()> {
        // Each write of the journal continues the previous one, so none may follow a failed flush.
        self.disk.latch().check_io()?;
        if let Some(journal) = &self.journal {
            // The disk then works on the segments during the write of the journal.
            start_write_back(&self.segments)?;
            journal.run()?;
        }
        sync_segments(&self.disk, &self.segments, usize::MAX)
    }
}

impl FlushDone {
    /// Whether the flush was successful, so that all its data is durable.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.result.is_ok()
    }

    /// Reports the result to the journal. Returns what is durable now.
    pub(super) fn finish<D: Disk>(
        self,
        journal: &mut Journal<D>,
    ) -> Result<(Vec<FlushedLog>, Vec<Confirmation>), DirectoryFailed> {
        self.result?;
        journal.on_written(self.was_journal_synced);
        Ok((self.logs, self.confirmations))
    }
}

/// Syncs segments, and the directories of those whose names are not durable yet. The disk writes at
/// most `group_max` segments at once.
pub(super) fn sync_segments<D: Disk>(
    disk: &D,
    segments: &WrittenSegments<D>,
    group_max: usize,
) -> io::Result<()> {
    for group in segments.chunks(group_max) {
        sync_together(group, disk.parallelism())?;
    }
    let unnamed: Vec<&Arc<Segment<D>>> = segments
        .iter()
        .map(|(segment, _)| segment)
        .filter(|segment| !segment.is_name_synced() && !segment.is_retired())
        .collect();
    if unnamed.is_empty() {
        return Ok(());
    }
    let dirs: BTreeSet<&str> = unnamed.iter().map(|segment| parent(&segment.path)).collect();
    for dir in dirs {
        match disk.sync_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    disk.sync_dir(PARTITIONS_DIR)?;
    for segment in unnamed {
        segment.note_name_synced();
    }
    Ok(())
}

/// Starts all writes, and waits for them before the first sync. The disk then works on all segments at
/// once, and one commit of the file system's journal covers them all.
fn sync_together<D: Disk>(
    segments: &[(Arc<Segment<D>>, u64)],
    threads_max: usize,
) -> io::Result<()> {
    if segments.len() > 1 {
        start_write_back(segments)?;
        for (segment, written) in segments {
            open(segment)?.map_or(Ok(()), |file| file.wait_write_back(0, *written))?;
        }
    }
    // A sync also writes what was appended in the meantime, and then needs a commit of its own.
    let threads = threads_max.min(segments.len() / SYNCS_PER_THREAD_MIN);
    let synced = in_parallel(threads, segments.iter().collect(), |(segment, written)| {
        if let Some(file) = open(segment)? {
            if segments.len() == 1 || !sabotage::is_on(Sabotage::TrustWriteBack) {
                file.sync()?;
            }
            segment.note_synced(*written);
        }
        Ok(())
    });
    synced.into_iter().collect()
}

fn start_write_back<D: Disk>(segments: &[(Arc<Segment<D>>, u64)]) -> io::Result<()> {
    for (segment, written) in segments {
        open(segment)?.inspect(|file| file.start_write_back(0, *written));
    }
    Ok(())
}

/// `None` if nothing waits for the sync of the segment.
fn open<D: Disk>(segment: &Arc<Segment<D>>) -> io::Result<Option<Arc<D::File>>> {
    match segment.file() {
        Ok(file) => Ok(Some(file)),
        // The segment was deleted or truncated in the meantime.
        Err(_) if segment.is_retired() => Ok(None),
        Err(error) if segment.is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
