//! The resources and settings that all logs of a shard share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use varve_protocol::vocabulary::TopicIdPartition;

use crate::config::{ShardId, ShardOptions};
use crate::disk::Disk;
use crate::format::segment_header::SegmentHeader;
use crate::segment::BatchCopies;
use crate::segment::open_files::OpenFiles;

/// The largest step in which an append extends a segment, if [`Disk::allocates_memory`].
const MEMORY_STEP_BYTES_MAX: u32 = 1 << 20;
/// Above this size of snapshots that wait for a checkpoint, logs close no small segments.
const PENDING_SNAPSHOT_BYTES_MAX: usize = 8 << 20;

/// What all logs of a shard share.
#[derive(Debug)]
pub(crate) struct ShardContext<D: Disk> {
    disk: D,
    shard: ShardId,
    files: Arc<OpenFiles<D>>,
    options: ShardOptions,
    /// No round of compaction continues.
    is_compaction_stopped: AtomicBool,
    /// The generation that the next new log or truncation gets.
    next_generation: AtomicU32,
    /// The producer snapshots of the segments that were closed since the last checkpoint was taken.
    pending_snapshot_bytes: AtomicUsize,
    /// Only the shard's thread takes this lock.
    batch_copies: Mutex<BatchCopies>,
}

impl<D: Disk> ShardContext<D> {
    pub(crate) fn new(
        disk: &D,
        shard: ShardId,
        options: &ShardOptions,
        next_generation: u32,
    ) -> Arc<Self> {
        Arc::new(Self {
            disk: disk.clone(),
            shard,
            files: OpenFiles::new(disk.clone(), options.open_files_max, options.slice_files_max),
            options: options.clone(),
            is_compaction_stopped: AtomicBool::new(false),
            next_generation: AtomicU32::new(next_generation),
            pending_snapshot_bytes: AtomicUsize::new(0),
            batch_copies: Mutex::default(),
        })
    }

    pub(crate) fn disk(&self) -> &D {
        &self.disk
    }

    pub(crate) fn batch_copies(&self) -> MutexGuard<'_, BatchCopies> {
        self.batch_copies.lock()
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(crate) fn open_files(&self) -> &Arc<OpenFiles<D>> {
        &self.files
    }

    pub(crate) fn options(&self) -> &ShardOptions {
        &self.options
    }

    /// Whether the shard has more than [`ShardOptions::segments_max`].
    pub(crate) fn has_too_many_segments(&self) -> bool {
        // Only this context and the segments refer to the table.
        Arc::strong_count(&self.files) - 1 > self.options.segments_max
    }

    pub(super) fn has_room_for_snapshots(&self) -> bool {
        self.pending_snapshot_bytes.load(Ordering::Relaxed) < PENDING_SNAPSHOT_BYTES_MAX
    }

    pub(super) fn on_snapshot_taken(&self, bytes: usize) {
        self.pending_snapshot_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn on_checkpoint_taken(&self) {
        self.pending_snapshot_bytes.store(0, Ordering::Relaxed);
    }

    /// The largest step in which an append extends a segment.
    pub(super) fn allocation_step_bytes_max(&self) -> u32 {
        let step_max = if self.disk.allocates_memory() { MEMORY_STEP_BYTES_MAX } else { u32::MAX };
        self.options.allocation_step_bytes_max.min(step_max)
    }

    pub(crate) fn is_compaction_stopped(&self) -> bool {
        self.is_compaction_stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn stop_compaction(&self) {
        self.is_compaction_stopped.store(true, Ordering::Relaxed);
    }

    /// Higher than every generation that is in use.
    pub(crate) fn next_generation(&self) -> u32 {
        self.next_generation.load(Ordering::Relaxed)
    }

    pub(crate) fn take_generation(&self) -> u32 {
        self.next_generation.fetch_add(1, Ordering::Relaxed)
    }

    /// Recovery has found this generation in a file.
    pub(crate) fn note_generation(&self, generation: u32) {
        self.next_generation.fetch_max(generation + 1, Ordering::Relaxed);
    }

    /// The header of the first segment of a generation that resets the log.
    pub(crate) fn first_header(
        &self,
        tp: TopicIdPartition,
        base_offset: i64,
        generation: u32,
        now_ms: i64,
    ) -> SegmentHeader {
        SegmentHeader {
            cluster_id: self.options.cluster_id,
            tp,
            base_offset,
            generation,
            rewrite: 0,
            covers_end: base_offset,
            created_ms: now_ms,
            resets: true,
            is_partly_compacted: false,
            cleaned_end: 0,
            is_rolled: false,
        }
    }
}
