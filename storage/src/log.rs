//! One partition's log, owned by its shard: positions, the active segment, producers, and the data
//! for the next commit.
//!
//! The log is a plain value that one thread calls. It writes to the page cache and never syncs when
//! it appends. `take_pending` returns what has to reach the disk, and `on_durable` reports that it
//! did.

mod append;
mod append_error;
mod appended_range;
mod cleaned_end;
mod commit;
mod damage;
mod id;
mod parts;
mod prepared;
mod record;
mod repair;
mod replicate;
mod segments;
mod set_aside;
mod shard_context;
mod start;
mod truncate;
mod truncation_guard;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};

pub use append::Appended;
pub use append_error::AppendError;
pub(crate) use appended_range::AppendedRange;
pub(crate) use id::LogId;
pub(crate) use parts::LogParts;
pub(crate) use prepared::{PreparationStep, PreparedSegment};
pub(crate) use repair::RepairJob;
pub use replicate::{AppendBatchesError, AppendedBatches};
pub(crate) use segments::{InstalledSegment, Rewritten};
pub(crate) use shard_context::ShardContext;
pub use truncate::TruncateError;
pub(crate) use truncation_guard::TruncationGuard;

use crate::config::LogConfig;
use crate::disk::{DirectoryFailed, Disk};
use crate::format::doubt::Doubt;
use crate::format::epochs::EpochStart;
use crate::format::partition_state::StateWriter;
use crate::format::segment_header::{Jumps, Seal};
use crate::producers::{ProducerStates, ProducerSummary};
use crate::reader::{LogReader, LogShared};
use crate::segment::Segment;

/// A log rewrites its state file once it has more new epochs than this.
pub(crate) const UNSAVED_EPOCHS_MAX: usize = 16;

/// The segment that is open for appends.
#[derive(Debug)]
struct ActiveSegment<D: Disk> {
    segment: Arc<Segment<D>>,
    /// The size of the space that is allocated for it.
    allocated: u64,
    /// The end of leftovers of a failed write behind the segment's end.
    torn_end: u64,
    headers_crc: u32,
    /// The jumps that this process has written.
    jumps: Jumps,
    /// The data from here on is not in [`Log::appended_ranges`] yet.
    unreported_from: u64,
    /// When it got its first batch, by the broker's clock; none if it is empty.
    first_append_ms: Option<i64>,
}

/// The appends that the next commit makes durable.
#[derive(Debug)]
enum NextCommit<D: Disk> {
    /// There are none.
    Empty,
    /// The commit writes these batches to the journal.
    Journal { batches: Vec<PendingBatches<D>>, bytes: usize },
    /// The commit syncs the segments.
    Segments,
}

/// Batches that were written to their segment and are not part of a commit yet.
#[derive(Debug)]
struct PendingBatches<D: Disk> {
    segment: Arc<Segment<D>>,
    position: u64,
    next_offset: i64,
    /// The header of a batch that a leader appended; empty for fetched batches.
    head: Bytes,
    /// The records of that batch, or whole fetched batches.
    records: Bytes,
}

impl<D: Disk> PendingBatches<D> {
    fn len(&self) -> usize {
        self.head.len() + self.records.len()
    }
}

/// A closed segment that has no seal yet.
#[derive(Debug)]
pub(crate) struct RolledSegment<D: Disk> {
    pub(crate) segment: Arc<Segment<D>>,
    pub(crate) seal: Seal,
    /// The producers at its end, as a snapshot file. `None` if they are not completely known.
    pub(crate) snapshot: Option<Vec<u8>>,
    /// The segment was truncated. Readers may still use what is behind its end, so it must not be
    /// erased.
    pub(crate) is_truncated: bool,
}

/// A segment that left the log. Its file was renamed, and is removed once no reader uses it.
#[derive(Debug)]
pub(crate) struct Discarded<D: Disk> {
    pub(crate) path: String,
    pub(crate) segment: Arc<Segment<D>>,
}

/// A log. See the module's documentation.
#[derive(Debug)]
pub struct Log<D: Disk> {
    id: LogId,
    shared: Arc<LogShared<D>>,
    context: Arc<ShardContext<D>>,
    /// None until they are set on a recovered log. There are no defaults: operations that delete,
    /// roll or append need the settings as an argument.
    config: Option<Arc<LogConfig>>,
    dir: Box<str>,
    /// Given out by the shard at creation and at every truncation.
    generation: u32,
    guard: TruncationGuard,
    /// Whether the first segment of this generation replaced all earlier ones.
    is_reset: bool,
    active: ActiveSegment<D>,
    producers: ProducerStates,
    next_commit: NextCommit<D>,
    preparation: prepared::Preparation<D>,
    /// Segments with unsynced bytes, oldest first.
    unsynced: Vec<Arc<Segment<D>>>,
    /// The end of what was acknowledged from the page cache (`write.caching`); none if everything
    /// is synced.
    cached_end: Option<(Arc<Segment<D>>, u64)>,
    rolled: Vec<RolledSegment<D>>,
    /// See [`Self::take_appended_ranges`].
    appended_ranges: Vec<AppendedRange<D>>,
    /// Segments that a truncation removed.
    discarded: Vec<Discarded<D>>,
    state_writer: StateWriter,
    /// Something changed since the last checkpoint was taken.
    pub(crate) is_changed: bool,
    /// The doubt that the checkpoint stores. The shard raises and clears it.
    pub(crate) doubt: Option<Doubt>,
    /// See [`Self::confirmed_epoch`].
    pub(crate) confirmed_epoch: Option<LeaderEpoch>,
    /// The confirmed epoch that the next checkpoint stores. Invariant: `>= confirmed_epoch`.
    pub(crate) confirming_epoch: Option<LeaderEpoch>,
    /// See [`Self::set_cleanup_limit`].
    cleanup_limit: Option<Offset>,
    /// See [`Self::set_leader`].
    pub(crate) is_leader: bool,
    /// The high watermark that the caller set last.
    high_watermark: Option<i64>,
    recovered_high_watermark: Offset,
    /// The segments with unreadable ranges, by base offset.
    damaged: BTreeMap<i64, repair::DamagedSegment<D>>,
    is_repair_running: bool,
    /// The durable end before the start cut a damaged end. See [`Self::skip_lost_offsets`].
    lost_end: Option<i64>,
    /// The generation and the active segment's base in the last durable checkpoint.
    pub(crate) checkpointed: Option<(u32, i64)>,
    /// After a failed compaction, the next attempt starts no earlier than this, on the shard's
    /// clock. `None` if none has failed.
    pub(crate) compaction_not_before: Option<i64>,
    /// The next retention check, on the shard's clock. `None` if it is due at once.
    pub(crate) retention_not_before: Option<i64>,
    /// Bytes appended since the last maintenance.
    pub(crate) appended_bytes: u64,
}

impl<D: Disk> Log<D> {
    /// The partition of this log.
    #[must_use]
    pub fn partition(&self) -> TopicIdPartition {
        self.shared.tp
    }

    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    /// A reader that can be used on any thread.
    #[must_use]
    pub fn reader(&self) -> LogReader<D> {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    /// The settings; `None` for a recovered log before [`Self::set_config`]. Until then the log can
    /// be read, truncated and deleted, but accepts no appends and deletes nothing by itself.
    #[must_use]
    pub fn config(&self) -> Option<&Arc<LogConfig>> {
        self.config.as_ref()
    }

    /// Changes the settings, from the next append on.
    pub fn set_config(&mut self, config: impl Into<Arc<LogConfig>>) {
        self.config = Some(config.into());
        self.retention_not_before = None;
    }

    /// The first offset that may be read.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        Offset(self.shared.log_start.load(Ordering::Relaxed))
    }

    /// Everything below is on the disk.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        Offset(self.shared.durable_end.load(Ordering::Relaxed))
    }

    /// The offset of the next record.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        Offset(self.shared.log_end.load(Ordering::Relaxed))
    }

    /// Whether the log may lack records that it once confirmed, and why.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        self.doubt.max(self.has_unreadable_range().then_some(Doubt::Damaged))
    }

    /// The highest leader epoch that `LogShard::confirm_epoch` has made durable.
    #[must_use]
    pub fn confirmed_epoch(&self) -> Option<LeaderEpoch> {
        self.confirmed_epoch
    }

    /// Bytes of batches in all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.reader().size_bytes()
    }

    /// The newest epoch and where it begins.
    #[must_use]
    pub fn latest_epoch(&self) -> Option<EpochStart> {
        self.shared.epochs.read().latest()
    }

    /// Records that a leader epoch starts at the log's end, before anything is written in it.
    pub fn assign_epoch(&mut self, epoch: LeaderEpoch) {
        let log_end = self.log_end();
        if self.shared.epochs.write().assign(epoch, log_end) {
            self.is_changed = true;
        }
    }

    /// Retention and compaction must not touch `limit` and later offsets: it is the high watermark.
    /// Until this is called, the limit is the durable end. Compaction also leaves undecided
    /// transactions alone, which the log knows itself.
    pub fn set_cleanup_limit(&mut self, limit: Offset) {
        self.cleanup_limit = Some(limit);
    }

    /// Only a leader applies `retention.ms` and `retention.bytes`. Other logs delete only what is
    /// below their start. A log counts as a leader until this is called.
    pub fn set_leader(&mut self, is_leader: bool) {
        if std::mem::replace(&mut self.is_leader, is_leader) != is_leader {
            self.retention_not_before = None;
        }
    }

    /// The wall clock was wrong or unchecked, and is right now.
    pub(crate) fn on_clock_trusted(&mut self, now_ms: i64) {
        self.retention_not_before = None;
        // A time in the future would delay the next roll.
        self.active.first_append_ms = self.active.first_append_ms.map(|first| first.min(now_ms));
    }

    /// Stores the partition's high watermark for the next checkpoint. It is never synced by itself,
    /// so after a restart it may be lower than before, but never higher.
    pub fn note_high_watermark(&mut self, high_watermark: Offset) {
        if self.high_watermark != Some(high_watermark.0) {
            self.high_watermark = Some(high_watermark.0);
            self.producers.on_high_watermark(high_watermark);
            self.is_changed = true;
        }
    }

    /// The high watermark of the last checkpoint, limited to the recovered log; the log start if
    /// there is none.
    #[must_use]
    pub fn recovered_high_watermark(&self) -> Offset {
        self.recovered_high_watermark
    }

    pub(crate) fn cleanup_limit(&self) -> i64 {
        let durable_end = self.durable_end();
        self.cleanup_limit.map_or(durable_end, |limit| limit.min(durable_end)).0
    }

    /// The limit of compaction: the last stable offset, as far as the log knows it.
    pub(crate) fn compaction_limit(&self) -> i64 {
        let limit = self.cleanup_limit();
        self.first_unstable_offset(Offset(limit)).map_or(limit, |first| first.0.min(limit))
    }

    /// The producers that the log remembers.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerSummary> {
        self.producers.summaries()
    }

    /// Whether the log has records of the batch's producer, in this epoch or a newer one, and the
    /// batch is not out of order.
    #[must_use]
    pub fn continues_producer(&self, header: &BatchHeader) -> bool {
        self.producers.continues(header)
    }

    /// The first offset of the oldest transaction that is open, or whose marker is not below
    /// `high_watermark`. A marker decides nothing until it is committed. The offset may be below
    /// the log start, because retention also deletes records of open transactions.
    #[must_use]
    pub fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        self.producers.first_unstable_offset(high_watermark)
    }

    pub(crate) fn expire_producers(&mut self, config: &LogConfig, now_ms: i64) {
        if self.producers.len() > 0 {
            self.producers.expire(now_ms, config.producer_expiration_ms, config.producers_max);
        }
    }

    /// When the next producer expires, by the broker's clock. `None` if there is none that can.
    pub(crate) fn next_expiration_ms(&self, config: &LogConfig) -> Option<i64> {
        let oldest_ms = self.producers.oldest_write_ms()?;
        Some(oldest_ms.saturating_add(config.producer_expiration_ms))
    }

    /// Closes the latch after a failed write, so that nothing more is written to this directory.
    fn failed(&self, what: &str, error: &io::Error) -> DirectoryFailed {
        self.context.disk().latch().fail(&format!("{what} of {}", self.dir), error)
    }

    fn set_segments(&self, segments: Vec<Arc<Segment<D>>>) {
        *self.shared.segments.write() = segments.into();
    }

    pub(crate) fn segments(&self) -> Arc<[Arc<Segment<D>>]> {
        self.shared.segments()
    }

    pub(crate) fn active(&self) -> &Arc<Segment<D>> {
        &self.active.segment
    }

    pub(crate) fn allocated(&self) -> u64 {
        self.active.allocated
    }

    /// A maintenance job has allocated more space for the active segment.
    pub(crate) fn on_allocated(&mut self, base_offset: i64, generation: u32, allocated: u64) {
        let active = &mut self.active;
        if (active.segment.base_offset, active.segment.generation) == (base_offset, generation) {
            active.allocated = active.allocated.max(allocated);
        }
    }

    pub(crate) fn disk(&self) -> &D {
        self.context.disk()
    }

    pub(crate) fn dir(&self) -> &str {
        &self.dir
    }

    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    pub(crate) fn guard(&self) -> &TruncationGuard {
        &self.guard
    }

    /// The log is being deleted. Running jobs must not write to its directory any more, since a new
    /// log may get the same name.
    pub(crate) fn release_dir(&self) {
        *self.guard.lock() = None;
        self.state_writer.close();
    }

    pub(crate) fn first_append_ms(&self) -> Option<i64> {
        self.active.first_append_ms
    }

    pub(crate) fn last_offsets_of_producers(&self) -> std::collections::BTreeSet<i64> {
        self.producers.last_offsets()
    }
}
