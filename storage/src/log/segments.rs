//! Adding segments to a log, and removing them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{ActiveSegment, AppendedRange, Log, PreparationStep, PreparedSegment, RolledSegment};
use crate::config::LogConfig;
use crate::disk::{Disk, DiskFile};
use crate::format::layout::{prepared_name, segment_name};
use crate::format::segment_header::{HEADER_PAGE_BYTES, Jumps, SegmentHeader};
use crate::log::shard_context::ShardContext;
use crate::producers::SegmentTransactions;
use crate::segment::{Segment, SegmentStart, create_segment_file};

/// A new segment file. It is durable, but still has a scratch name.
#[derive(Debug)]
pub(crate) struct Rewritten<D: Disk> {
    pub(crate) context: Arc<ShardContext<D>>,
    pub(crate) sources: Vec<Arc<Segment<D>>>,
    pub(crate) scratch: String,
    pub(crate) start: SegmentStart,
    /// Those of the sources.
    pub(crate) transactions: Option<SegmentTransactions>,
}

/// A rewritten segment that has replaced others.
#[derive(Debug)]
pub(crate) struct InstalledSegment<D: Disk> {
    pub(crate) segment: Arc<Segment<D>>,
    /// The replaced segments.
    pub(crate) replaced: Vec<Arc<Segment<D>>>,
    /// The file that the new segment's file has replaced. Closing it frees its space, which takes
    /// too long for the shard's thread.
    pub(crate) replaced_file: Option<Arc<D::File>>,
}

impl<D: Disk> Log<D> {
    /// Takes what was appended since the last call. Data of the active segment is left for later
    /// calls until it has at least `bytes_min`.
    pub(crate) fn take_appended_ranges(&mut self, bytes_min: u64) -> Vec<AppendedRange<D>> {
        let end = self.active.segment.end_position();
        if end >= self.active.unreported_from.saturating_add(bytes_min) {
            self.report_active();
        }
        std::mem::take(&mut self.appended_ranges)
    }

    /// Counts appended data. Returns how much was appended since the log was last read.
    pub(crate) fn add_unread(&self, bytes: u64) -> u64 {
        // A read at the same moment may be missed. This only releases some page cache earlier.
        let unread = self.shared.unread_bytes.load(Ordering::Relaxed).saturating_add(bytes);
        self.shared.unread_bytes.store(unread, Ordering::Relaxed);
        unread
    }

    /// Adds the rest of the active segment. Must be called before there is another one.
    pub(super) fn report_active(&mut self) {
        let end = self.active.segment.end_position();
        // A truncation may have lowered the end.
        if end > self.active.unreported_from {
            let positions = self.active.unreported_from..end;
            let segment = Arc::downgrade(&self.active.segment);
            self.appended_ranges.push(AppendedRange { segment, positions });
            self.active.unreported_from = end;
        }
    }

    /// Returns a segment whose seal could not be written, unless it was removed or truncated in the
    /// meantime.
    pub(crate) fn requeue_rolled(&mut self, rolled: RolledSegment<D>, generation: u32) {
        if generation == self.generation && !rolled.segment.is_retired() {
            self.rolled.push(rolled);
            self.is_changed = true;
        }
    }

    pub(crate) fn take_rolled(&mut self) -> Vec<RolledSegment<D>> {
        std::mem::take(&mut self.rolled)
    }

    /// Removes the oldest segments from the log. New reads do not find them.
    pub(crate) fn drop_oldest(&mut self, count: usize) -> Vec<Arc<Segment<D>>> {
        let segments = self.segments();
        assert!(count < segments.len());
        self.set_segments(segments[count..].to_vec());
        let dropped = segments[..count].to_vec();
        self.forget(&dropped);
        dropped
    }

    /// Replaces segments by the rewritten one. Its name is not synced yet. Until then, a crash
    /// restores the old files, which have the same content.
    pub(crate) fn install_rewritten(
        &mut self,
        first: usize,
        rewritten: Rewritten<D>,
    ) -> io::Result<InstalledSegment<D>> {
        let path = self.segment_path(rewritten.start.base_offset);
        let replaced = rewritten.sources.clone();
        // While it is open, the rename does not free its space, which takes tens of milliseconds.
        let replaced_file = replaced[0].file().ok();
        // Readers that meet a retired segment wait for this lock and find the new list.
        let mut list = self.shared.segments.write();
        for source in &rewritten.sources {
            source.retire();
        }
        let _ = self.context.disk().remove(&rewritten.sources[0].index_path());
        self.context.disk().rename(&rewritten.scratch, &path)?;
        let segment = Segment::sealed(self.context.open_files(), path, rewritten.start);
        if let Some(transactions) = rewritten.transactions {
            segment.set_transactions(transactions);
        }
        let mut segments = list.to_vec();
        segments.splice(first..first + replaced.len(), [Arc::clone(&segment)]);
        *list = segments.into();
        drop(list);
        self.forget(&rewritten.sources);
        self.is_changed = true;
        Ok(InstalledSegment { segment, replaced, replaced_file })
    }

    pub(super) fn forget(&mut self, gone: &[Arc<Segment<D>>]) {
        let is_gone = |segment: &Arc<Segment<D>>| gone.iter().any(|old| Arc::ptr_eq(old, segment));
        self.unsynced.retain(|segment| !is_gone(segment));
        self.rolled.retain(|rolled| !is_gone(&rolled.segment));
    }

    /// Creates the file of a new segment and writes its header. Does not sync. Returns the file and
    /// its allocated size.
    pub(super) fn create_segment(
        &mut self,
        base_offset: i64,
        now_ms: i64,
        path: &str,
        resets: bool,
    ) -> io::Result<(D::File, u64)> {
        let header = SegmentHeader {
            cluster_id: self.context.options().cluster_id,
            tp: self.shared.tp,
            base_offset,
            generation: self.generation,
            rewrite: 0,
            covers_end: base_offset,
            created_ms: now_ms,
            resets,
            is_partly_compacted: false,
            cleaned_end: 0,
            is_rolled: true,
        };
        let disk = self.context.disk();
        if let Some(PreparedSegment { file, allocated }) = self.preparation.take() {
            let path_now = self.prepared_path();
            file.write_at(0, &[&header.encode()])?;
            match disk.rename(&path_now, path) {
                Ok(()) => return Ok((file, allocated)),
                // A late job has removed the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let file = create_segment_file(disk, path, &header)?;
        Ok((file, u64::from(HEADER_PAGE_BYTES)))
    }

    /// Decides what maintenance has to do for the next segment, after a turn in which `appended`
    /// bytes were appended.
    pub(crate) fn choose_preparation(
        &mut self,
        config: &LogConfig,
        appended: u64,
        has_room: bool,
    ) -> Option<PreparationStep> {
        let limit = u64::from(config.segment_bytes_max()) + u64::from(HEADER_PAGE_BYTES);
        self.preparation.choose(appended, (self.active.segment.end_position(), limit), has_room)
    }

    /// Whether [`Self::choose_preparation`] must be called in every turn, also without appends.
    pub(crate) fn has_preparation(&self) -> bool {
        self.preparation.is_present()
    }

    /// The job that [`Self::choose_preparation`] asked for has run.
    pub(crate) fn on_prepared(&mut self, prepared: Option<PreparedSegment<D>>) {
        self.preparation.on_prepared(prepared);
    }

    pub(crate) fn prepared_path(&self) -> String {
        format!("{}/{}", self.dir, prepared_name(self.id.first_generation))
    }

    pub(super) fn segment_path(&self, base_offset: i64) -> String {
        format!("{}/{}", self.dir, segment_name(base_offset))
    }

    /// Makes this segment the active one.
    pub(super) fn begin_segment(&mut self, file: D::File, base_offset: i64) {
        self.report_active();
        let path = self.segment_path(base_offset);
        let start = SegmentStart::empty(self.shared.tp, base_offset, self.generation);
        let segment = Segment::active(self.context.open_files(), path, start);
        segment.adopt_file(file);
        segment.set_transactions(SegmentTransactions::default());
        let mut segments = self.segments().to_vec();
        segments.push(Arc::clone(&segment));
        self.set_segments(segments);
        self.unsynced.push(Arc::clone(&segment));
        self.active = ActiveSegment {
            segment,
            allocated: u64::from(HEADER_PAGE_BYTES),
            torn_end: 0,
            headers_crc: 0,
            jumps: Jumps::default(),
            unreported_from: u64::from(HEADER_PAGE_BYTES),
            first_append_ms: None,
        };
    }
}
