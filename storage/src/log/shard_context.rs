//! The resources and settings that all logs of a shard share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use crate::config::{CompactionMemory, ShardId, ShardOptions};
use crate::disk::Disk;
use crate::segment::open_files::OpenFiles;

/// The largest step in which an append extends a segment, if [`Disk::allocates_memory`].
const MEMORY_STEP_BYTES_MAX: u32 = 1 << 20;

/// What all logs of a shard share.
#[derive(Debug)]
pub(crate) struct ShardContext<D: Disk> {
    pub(crate) disk: D,
    pub(crate) shard: ShardId,
    pub(crate) files: Arc<OpenFiles<D>>,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) journal_append_bytes_max: usize,
    pub(crate) allocation_step_bytes_max: u32,
    pub(crate) hot_bytes: u32,
    /// If a log is larger, readers release its old data from the page cache. `None`: never.
    pub(crate) cached_log_bytes_max: Option<u64>,
    pub(crate) compaction_slice_bytes_max: u64,
    pub(crate) compaction_memory: CompactionMemory,
    /// No round of compaction continues.
    pub(crate) is_compaction_stopped: AtomicBool,
    /// The generation that the next new log or truncation gets.
    pub(crate) next_generation: AtomicU32,
}

impl<D: Disk> ShardContext<D> {
    pub(crate) fn new(
        disk: &D,
        shard: ShardId,
        options: &ShardOptions,
        next_generation: u32,
    ) -> Arc<Self> {
        let step_bytes_max = if disk.allocates_memory() { MEMORY_STEP_BYTES_MAX } else { u32::MAX };
        let cache_bytes = options.page_cache_bytes_max;
        Arc::new(Self {
            disk: disk.clone(),
            shard,
            files: OpenFiles::new(disk.clone(), options.open_files_max, options.slice_files_max),
            cluster_id: options.cluster_id,
            journal_append_bytes_max: options.journal_append_bytes_max,
            allocation_step_bytes_max: options.allocation_step_bytes_max.min(step_bytes_max),
            hot_bytes: options.hot_bytes,
            cached_log_bytes_max: (cache_bytes > 0).then_some(cache_bytes / 4),
            compaction_slice_bytes_max: options.compaction_slice_bytes_max,
            compaction_memory: options.compaction_memory.clone(),
            is_compaction_stopped: AtomicBool::new(false),
            next_generation: AtomicU32::new(next_generation),
        })
    }

    pub(crate) fn take_generation(&self) -> u32 {
        self.next_generation.fetch_add(1, Ordering::Relaxed)
    }
}
