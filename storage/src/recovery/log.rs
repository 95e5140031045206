//! Recovering one log.

mod damaged_end;
mod files;
mod finish;
mod missing;
mod rebuild;
mod replay;
mod scan;
mod start;
mod state;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};

pub(crate) use self::replay::{payload_below, payload_end};
use super::LogEvidence;
use super::evidence::DamagedEnd;
use super::generations::SegmentIdentity;
use crate::disk::{Disk, DiskFile, OpenMode, is_unreadable, with_reserve};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::layout::{PARTITIONS_DIR, partition_dir};
use crate::format::partition_state::PartitionState;
use crate::format::segment_header::{HEADER_PAGE_BYTES, Jumps, Seal};
use crate::journal::checkpoint::LogRecord;
use crate::log::{LogParts, ShardContext};
use crate::set_aside::set_aside_corrupt;

const FIRST: u64 = HEADER_PAGE_BYTES as u64;

/// The disk returned an error while a log was recovered.
#[derive(Debug)]
pub(super) struct RecoverError {
    pub(super) what: String,
    pub(super) source: io::Error,
}

/// A recovered log.
pub(super) struct RecoveredLog<D: Disk> {
    pub(super) parts: LogParts<D>,
    pub(super) scanned_bytes: u64,
    pub(super) replayed_bytes: u64,
    pub(super) is_torn: bool,
    pub(super) is_changed: bool,
    /// The first lost offset, and why it is lost.
    pub(super) corruption: Option<(i64, String)>,
    /// See [`super::RecoveryReport::rebuilt`].
    pub(super) rebuilt: Vec<String>,
}

/// A segment file without a valid header.
struct HeaderlessFile {
    base_offset: i64,
    /// The header belongs to another segment, or the disk cannot read it. It is not replaced.
    is_foreign: bool,
    /// The file and what is wrong with it.
    reason: String,
}

/// A valid segment file. [`Recovery::open`] opens it.
struct LiveFile {
    identity: SegmentIdentity,
    created_ms: i64,
    /// See [`crate::format::segment_header::SegmentHeader::is_rolled`].
    is_rolled: bool,
    /// See [`crate::format::segment_header::SegmentHeader::dirty_from`].
    dirty_from: Option<i64>,
    /// See [`crate::format::segment_header::SegmentHeader::cleaned_end`].
    cleaned_end: i64,
    path: String,
    seal: Option<Seal>,
    jumps: Jumps,
    /// The positions that the journal has a copy of, in ascending order.
    journalled: Vec<Range<u64>>,
    len: u64,
    /// Recovery has written to the file, or read data that may not be on the disk.
    needs_sync: bool,
    /// The page cache was dropped from this position on.
    uncached_from: u64,
}

struct Recovery<'a, D: Disk> {
    context: &'a Arc<ShardContext<D>>,
    tp: TopicIdPartition,
    dir: String,
    now_ms: i64,
    live: Vec<LiveFile>,
    /// The one file that is open, and the base offset of its segment.
    open: Option<(i64, Arc<D::File>)>,
    /// The base offsets of all segment files that were found.
    file_bases: Vec<i64>,
    /// Ordered by base offset.
    headerless: Vec<HeaderlessFile>,
    /// One of them is long enough for records.
    has_headerless_records: bool,
    identities: Vec<SegmentIdentity>,
    state: Option<PartitionState>,
    /// The state file is corrupt, missing or out of date.
    is_state_lost: bool,
    record: Option<LogRecord>,
    /// See [`LogEvidence::is_checkpoint_lost`].
    is_checkpoint_lost: bool,
    /// The doubt that is durable.
    doubt: Option<Doubt>,
    /// Everything below was known to be durable. `None` if nothing was.
    durable_end: Option<i64>,
    /// Everything below that the journal does not write again is in synced segments. `None` if
    /// the log has no durable mark.
    synced_end: Option<i64>,
    rebuilt: Vec<String>,
    scanned_bytes: u64,
    replayed_bytes: u64,
    is_torn: bool,
    is_changed: bool,
    names_changed: bool,
}

/// Recovers one log from what is there. `None` if the log does not exist.
pub(super) fn recover_log<D: Disk>(
    context: &Arc<ShardContext<D>>,
    tp: TopicIdPartition,
    evidence: LogEvidence,
    now_ms: i64,
) -> Result<Option<RecoveredLog<D>>, RecoverError> {
    if !evidence.has_dir && !evidence.mentions_log() {
        return Ok(None);
    }
    let dir = partition_dir(&tp);
    let recovery = Recovery {
        context,
        tp,
        dir: dir.clone(),
        now_ms,
        live: Vec::new(),
        open: None,
        file_bases: Vec::new(),
        headerless: Vec::new(),
        has_headerless_records: false,
        identities: Vec::new(),
        state: None,
        is_state_lost: false,
        record: None,
        is_checkpoint_lost: evidence.is_checkpoint_lost,
        doubt: evidence.doubt,
        durable_end: None,
        synced_end: None,
        rebuilt: Vec::new(),
        scanned_bytes: 0,
        replayed_bytes: 0,
        is_torn: false,
        is_changed: !evidence.has_dir,
        names_changed: !evidence.has_dir,
    };
    recovery.run(evidence).map_err(|source| RecoverError { what: dir, source })
}

impl<D: Disk> Recovery<'_, D> {
    fn disk(&self) -> &D {
        &self.context.disk
    }

    /// The file of a segment. One is open at a time, however many segments the log has.
    fn open(&mut self, number: usize) -> io::Result<Arc<D::File>> {
        let live = &self.live[number];
        let base_offset = live.identity.base_offset;
        if let Some((open, file)) = &self.open
            && *open == base_offset
        {
            return Ok(Arc::clone(file));
        }
        let path = live.path.clone();
        self.close()?;
        let file = Arc::new(self.disk().open(&path, OpenMode::Write)?);
        self.open = Some((base_offset, Arc::clone(&file)));
        Ok(file)
    }

    /// Closes the open file. Syncs it first if necessary: an error after the last descriptor is
    /// closed may not be reported.
    fn close(&mut self) -> io::Result<()> {
        let Some((base_offset, file)) = self.open.take() else { return Ok(()) };
        let mut live = self.live.iter_mut();
        let live = live.find(|live| live.identity.base_offset == base_offset);
        if let Some(live) = live.filter(|live| live.needs_sync) {
            file.sync()?;
            live.needs_sync = false;
            self.is_changed = true;
        }
        Ok(())
    }

    /// Drops the page cache from a position on. Call this before reading data that is not known to
    /// be on the disk.
    fn uncache(&mut self, number: usize, from: u64) -> io::Result<()> {
        if from < self.live[number].uncached_from {
            let file = self.open(number)?;
            let live = &mut self.live[number];
            file.uncache(from, live.uncached_from.min(live.len))?;
            live.uncached_from = from;
        }
        Ok(())
    }

    /// The latest time at which the last batch of a segment was appended: the creation of the next
    /// segment.
    fn appended_ms(&self, number: usize) -> i64 {
        self.live.get(number + 1).map_or(self.now_ms, |next| next.created_ms.min(self.now_ms))
    }

    fn run(mut self, evidence: LogEvidence) -> io::Result<Option<RecoveredLog<D>>> {
        self.open_dir(&evidence)?;
        self.list_files(&evidence.entries)?;
        self.load_state()?;
        self.resolve_evidence(&evidence);
        self.drop_void()?;
        self.set_aside_outdated()?;
        self.replay(&evidence.entries)?;
        self.rebuild_headers(&evidence)?;
        self.check_cleaned_end()?;
        let newest = self.identities.iter().map(|it| it.generation).max();
        if evidence.marks.iter().any(|mark| Some(mark.generation) > newest) {
            // The segment of a truncation is lost, so the log may end with truncated records.
            self.raise_doubt(Doubt::Damaged)?;
        }
        self.drop_without_head()?;
        if self.live.is_empty() {
            if self.was_never_created(&evidence) {
                self.disk().remove(&self.dir)?;
                // Before the log is made again under the same name.
                self.disk().sync_dir(PARTITIONS_DIR)?;
                return Ok(None);
            }
            if self.was_durable(self.lowest_start()) {
                let recorded = self.record.as_ref().and_then(|record| record.end_offset);
                let reason = format!("{}: all segments are missing", self.dir);
                let end = self.damaged_end(recorded.unwrap_or(0), reason);
                return self.cut_end(end, evidence);
            }
            return self.recreate().map(Some);
        }
        let start = match self.choose_start()? {
            Ok(start) => start,
            Err(end) => return self.cut_end(end, evidence),
        };
        if let Some(end) = self.restore_epochs(&start)? {
            return self.cut_end(end, evidence);
        }
        let scanned = match self.scan(&start)? {
            Ok(scanned) => scanned,
            Err(end) => return self.cut_end(end, evidence),
        };
        let gap = self.first_gap();
        self.remove_headerless(if gap.is_some() { scanned.log_end } else { 0 })?;
        self.drop_void_snapshots(scanned.log_end)?;
        self.sync()?;
        let mut log = self.finish(&start, scanned);
        log.parts.lost_end = evidence.damaged_end.as_ref().map(|end| end.durable_end);
        log.corruption = gap.or(evidence.damaged_end.map(|end| (end.offset, end.reason)));
        Ok(Some(log))
    }

    /// Creates the log's directory if it is missing. One that cannot be listed is set aside.
    fn open_dir(&mut self, evidence: &LogEvidence) -> io::Result<()> {
        let is_damaged = self.disk().list(&self.dir).is_err_and(|error| is_unreadable(&error));
        // A power failure can only remove the directory of a log that no checkpoint contains.
        if is_damaged || (!evidence.has_dir && evidence.record.is_some()) {
            self.raise_doubt(Doubt::Damaged)?;
        }
        if is_damaged {
            set_aside_corrupt(self.disk(), &self.dir, TimestampMs(self.now_ms))?;
            self.names_changed = true;
        }
        with_reserve(self.disk(), || self.disk().create_dir(&self.dir))
    }

    /// Raises the log's doubt. Durable on return, so call it before you destroy the evidence.
    fn raise_doubt(&mut self, doubt: Doubt) -> io::Result<()> {
        if self.doubt < Some(doubt) {
            let marker = DoubtMarker { log: Some(self.tp), doubt };
            DoubtMarker::store(self.disk(), self.context.shard, &[marker])?;
            self.doubt = Some(doubt);
        }
        Ok(())
    }

    /// The log start that the state file or the checkpoint has recorded, whichever is higher.
    fn known_start(&self) -> Option<i64> {
        let state = self.state.as_ref().map(|state| state.log_start);
        self.record.as_ref().map(|record| record.log_start).max(state)
    }

    /// The lowest offset at which the log can start.
    fn lowest_start(&self) -> i64 {
        self.known_start().map_or(0, |known| known.max(0))
    }

    /// Whether the record at `offset` was known to be durable.
    fn was_durable(&self, offset: i64) -> bool {
        self.durable_end.is_some_and(|end| offset < end)
    }

    /// The durable end, or `offset` if that is higher.
    fn durable_end_at_least(&self, offset: i64) -> i64 {
        self.durable_end.map_or(offset, |end| end.max(offset))
    }

    /// Whether segments are missing between the log's start and the first remaining one, whose
    /// header says that it was not the first.
    fn lacks_first_segment(&self) -> bool {
        self.live.first().is_some_and(|first| {
            let begins = first.identity.resets && !first.is_rolled;
            !begins && first.identity.base_offset > self.lowest_start()
        })
    }

    /// The start of the log. Missing first segments do not change it, because all replicas adopt
    /// the leader's start.
    fn log_start(&self) -> i64 {
        if self.lacks_first_segment() {
            return self.lowest_start();
        }
        let first_base = self.live[0].identity.base_offset;
        self.known_start().map_or(first_base, |known| known.max(first_base))
    }

    fn known_high_watermark(&self) -> Option<i64> {
        self.record.as_ref()?.high_watermark
    }
}
