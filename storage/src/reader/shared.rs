//! What a log shares with its readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::RwLock;
use varve_protocol::vocabulary::TopicIdPartition;

use crate::disk::Disk;
use crate::format::epochs::EpochCache;
use crate::segment::Segment;

/// The positions, segments and epochs of a log. The log changes them, readers use them.
#[derive(Debug)]
pub(crate) struct LogShared<D: Disk> {
    pub(crate) tp: TopicIdPartition,
    pub(crate) hot_bytes: u32,
    /// If the log is larger, readers release its old data from the page cache. `None`: never.
    pub(crate) cached_log_bytes_max: Option<u64>,
    /// How much was appended since the last read of a consumer, or of a follower that is behind.
    /// Saturates, and starts saturated.
    pub(crate) unread_bytes: AtomicU64,
    pub(crate) log_start: AtomicI64,
    /// Invariant: `log_start <= durable_end <= log_end`.
    pub(crate) durable_end: AtomicI64,
    pub(crate) log_end: AtomicI64,
    /// See [`Log::cleaned_end`](crate::Log::cleaned_end).
    pub(crate) cleaned_end: AtomicI64,
    /// Guards the list of segments, by base offset; replaced as a whole.
    pub(crate) segments: RwLock<Arc<[Arc<Segment<D>>]>>,
    /// Guards the epochs.
    pub(crate) epochs: RwLock<EpochCache>,
}

impl<D: Disk> LogShared<D> {
    pub(crate) fn segments(&self) -> Arc<[Arc<Segment<D>>]> {
        Arc::clone(&self.segments.read())
    }

    /// Keeps the next appends in the page cache for longer.
    pub(crate) fn note_read(&self) {
        self.unread_bytes.store(0, Ordering::Relaxed);
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.size_bytes()).sum()
    }
}
