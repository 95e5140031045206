//! A flush writes and syncs what a shard has appended, on another thread (group commit).
//!
//! The shard's thread takes a [`FlushJob`], continues to append, and later receives the
//! [`FlushDone`]. At most one job is in flight. All small appends share one journal write and one
//! fdatasync. Large appends need a sync of their own segment.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;

use crate::disk::{DirectoryFailed, Disk, DiskFile, parent};
use crate::format::layout::PARTITIONS_DIR;
use crate::journal::{DurableMark, Journal, JournalWrite, OutgoingEntry};
use crate::log::{Log, LogFlush, LogId};
use crate::segment::Segment;
use crate::spawn::in_parallel;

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
        if let Some(journal) = &self.journal {
            journal.run()?;
        }
        sync_segments(&self.disk, &self.segments, 1)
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

/// Syncs segments, and the directories of those whose names are not durable yet.
pub(super) fn sync_segments<D: Disk>(
    disk: &D,
    segments: &WrittenSegments<D>,
    threads: usize,
) -> io::Result<()> {
    let synced = in_parallel(threads, segments.iter().collect(), |(segment, written)| {
        match segment.file() {
            Ok(file) => file.sync()?,
            // The segment was deleted or truncated in the meantime, so nothing waits for its sync.
            Err(_) if segment.is_retired() => return Ok(()),
            Err(error) if segment.is_lost(&error) => return Ok(()),
            Err(error) => return Err(error),
        }
        segment.note_synced(*written);
        Ok(())
    });
    synced.into_iter().collect::<io::Result<Vec<()>>>()?;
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
