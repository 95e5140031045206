//! The settings of logs and shards. They are plain values, and the code that parses them also
//! checks them.

mod compaction_memory;
mod progress;

use std::fmt;

use varve_protocol::records::Compression;
use varve_protocol::vocabulary::BrokerEpoch;

pub use varve_protocol::records::TimestampType;

pub use self::compaction_memory::CompactionMemory;
pub(crate) use self::compaction_memory::Reservation;
pub use self::progress::RecoveredLogs;

/// The memory that a segment takes without its index, as measured.
pub const SEGMENT_MEMORY_BYTES: usize = 1 << 10;

/// Settings of one log. The names and defaults are Kafka's.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is closed before it would grow past this many bytes.
    pub segment_bytes: u32,
    /// `segment.ms`: a segment is closed when its first record is older than this.
    pub segment_ms: i64,
    /// `segment.index.bytes`: a segment is closed when its index would grow past this.
    pub segment_index_bytes: u32,
    /// `retention.ms`: segments whose newest record is older are deleted; −1 keeps all.
    pub retention_ms: i64,
    /// `retention.bytes`: the oldest segments beyond this size are deleted; −1 keeps all.
    pub retention_bytes: i64,
    pub cleanup: CleanupPolicy,
    pub min_cleanable_dirty_ratio: f64,
    /// `delete.retention.ms`: how long a tombstone stays after its first compaction.
    pub delete_retention_ms: i64,
    pub min_compaction_lag_ms: i64,
    pub max_compaction_lag_ms: i64,
    /// `max.message.bytes`: the largest batch, in its size on disk.
    pub max_message_bytes: u32,
    /// `index.interval.bytes`: the size of the log data for each index entry, approximately.
    pub index_interval_bytes: u32,
    pub message_timestamp_type: TimestampType,
    pub message_timestamp_before_max_ms: i64,
    pub message_timestamp_after_max_ms: i64,
    /// `log.retention.check.interval.ms`: the interval of retention checks. Changed settings and a
    /// moved log start are applied at the next maintenance.
    pub retention_check_ms: i64,
    /// `log.cleaner.backoff.ms`: the backoff of a shard that has found nothing to compact.
    pub compaction_backoff_ms: i64,
    /// `compression.type`: batches are stored with this codec. `None` keeps the producer's codec.
    /// The caller of the append compresses the batches.
    pub compression: Option<Compression>,
    /// `compression.*.level` of that codec. `None` for the codec's default.
    pub compression_level: Option<i32>,
    /// `read.only`: new batches of clients are rejected.
    pub is_read_only: bool,
    /// `write.caching`: acknowledge from the page cache instead of from the disk.
    pub write_caching: bool,
    /// A producer's state is removed after this time without a write (`producer.id.expiration.ms`).
    pub producer_expiration_ms: i64,
    /// The maximum number of producers in one log. The least recently used ones are removed first.
    pub producers_max: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * DAY_MS,
            segment_index_bytes: 10 << 20,
            retention_ms: 7 * DAY_MS,
            retention_bytes: -1,
            cleanup: CleanupPolicy::DELETE,
            min_cleanable_dirty_ratio: 0.5,
            delete_retention_ms: DAY_MS,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            max_message_bytes: 1_048_588,
            index_interval_bytes: 4096,
            message_timestamp_type: TimestampType::CreateTime,
            message_timestamp_before_max_ms: i64::MAX,
            message_timestamp_after_max_ms: 60 * 60 * 1000,
            retention_check_ms: 0,
            compaction_backoff_ms: 0,
            compression: None,
            compression_level: None,
            is_read_only: false,
            write_caching: false,
            producer_expiration_ms: DAY_MS,
            producers_max: 10_000,
        }
    }
}

impl LogConfig {
    /// The maximum size of the batches in a segment. Positions and offsets within a segment have 32
    /// bits.
    pub(crate) fn segment_bytes_max(&self) -> u32 {
        self.segment_bytes.min(i32::MAX.unsigned_abs())
    }
}

/// `cleanup.policy`: how old records are removed. Both can be set. If neither is, all records are
/// kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Old segments are deleted by age and size.
    pub delete: bool,
    /// Only the newest record of each key is kept.
    pub compact: bool,
}

impl CleanupPolicy {
    /// `delete`, the default.
    pub const DELETE: Self = Self { delete: true, compact: false };
    pub const COMPACT: Self = Self { delete: false, compact: true };
}

impl Default for CleanupPolicy {
    fn default() -> Self {
        Self::DELETE
    }
}

/// The number of a log shard within its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u32);

impl fmt::Display for ShardId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.0)
    }
}

/// Settings of a log shard. The defaults are those of a broker. Tests use much smaller values.
#[derive(Debug, Clone)]
pub struct ShardOptions {
    /// The number of shards in the data directory. It determines the logs of each shard.
    pub shard_count: u32,
    /// The cluster that the data directory belongs to, written into new segments; zero if unknown.
    pub cluster_id: [u8; 16],
    /// The size of each of the journal's two files.
    pub journal_file_bytes: u64,
    /// If the appends of one partition in one flush are at most this large, they go through the
    /// journal. Otherwise the flush syncs the segment. 0 disables the journal.
    pub journal_append_bytes_max: usize,
    /// A flush is large if its appends for the journal exceed this, divided by the number of shards.
    /// It then syncs the segments of all but the smallest appends.
    pub small_flush_bytes_max: usize,
    /// A checkpoint is due after this many bytes went directly to segments. It limits what a
    /// restart has to read again.
    pub checkpoint_bytes_max: u64,
    /// A checkpoint is due this long after the first change since the last one.
    pub checkpoint_interval_ms: i64,
    /// The maximum number of segment files that this shard keeps open and mapped.
    pub open_files_max: usize,
    /// The maximum number of [slices](crate::FileSlice) that keep their files open in addition.
    pub slice_files_max: usize,
    /// While the shard has more segments, a log that has several closes no small one, whatever its
    /// settings are. Each segment takes about [`SEGMENT_MEMORY_BYTES`].
    pub segments_max: usize,
    /// The memory for the indexes of active segments, and again for those of closed ones. Above it,
    /// maintenance closes the segments with the largest indexes, and releases unused indexes.
    pub index_bytes_max: usize,
    /// The size of the end of a log that counts as recent. Readers expect it in the page cache,
    /// except for what was released; see `page_cache_bytes_max`.
    pub hot_bytes: u32,
    /// The memory for copies of the newest batches, from which readers get them until the next
    /// maintenance.
    pub batch_copy_bytes_max: usize,
    /// How much appended data stays in the page cache. Older data is released once it is synced. 0
    /// leaves the page cache to the kernel. Readers also release the old data that they have read,
    /// if its log is larger than a quarter of this. The logs that nobody reads share an eighth of
    /// it.
    pub page_cache_bytes_max: u64,
    /// The maximum step in which an append extends a segment.
    pub allocation_step_bytes_max: u32,
    /// If a log has appended this much since the last maintenance, maintenance allocates space
    /// ahead, and creates the next segment before the active one is full.
    pub fast_append_bytes: u64,
    /// A round of compaction pauses after this many bytes until the next maintenance, about a
    /// second later. So it never uses all of the disk or a processor.
    pub compaction_slice_bytes_max: u64,
    /// The memory limit of compaction. Shards share it if their options are clones of each other.
    pub compaction_memory: CompactionMemory,
    /// The broker epoch of this run, which the checkpoint stores.
    pub broker_epoch: Option<BrokerEpoch>,
    /// The last broker epoch in which the cluster saw this broker serve. A shard whose checkpoint
    /// has a lower one, or none, is an old copy, and opens in doubt.
    pub broker_epoch_min: Option<BrokerEpoch>,
    /// Whether retention and compaction are off, because the settings of the logs may be old.
    pub is_cleanup_paused: bool,
    /// Opening the shard reports its progress here.
    pub recovered_logs: RecoveredLogs,
}

impl Default for ShardOptions {
    fn default() -> Self {
        Self {
            shard_count: 1,
            cluster_id: [0; 16],
            journal_file_bytes: 32 << 20,
            journal_append_bytes_max: 64 << 10,
            small_flush_bytes_max: 512 << 10,
            checkpoint_bytes_max: 256 << 20,
            checkpoint_interval_ms: 10_000,
            open_files_max: 4_000,
            slice_files_max: 2_000,
            segments_max: usize::MAX,
            index_bytes_max: usize::MAX,
            hot_bytes: 16 << 20,
            batch_copy_bytes_max: 512 << 10,
            page_cache_bytes_max: 1 << 30,
            allocation_step_bytes_max: 16 << 20,
            fast_append_bytes: 4 << 20,
            compaction_slice_bytes_max: 32 << 20,
            compaction_memory: CompactionMemory::default(),
            broker_epoch: None,
            broker_epoch_min: None,
            is_cleanup_paused: false,
            recovered_logs: RecoveredLogs::default(),
        }
    }
}
