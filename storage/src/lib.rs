//! Stores the log of each partition in segment files.
//!
//! One process uses a data directory ([`DataDir`]). Its partitions are divided among log shards
//! ([`LogShard`]), each owned by one thread. A shard owns the logs of its partitions ([`Log`]) and
//! one journal. The journal makes the small appends of all these logs durable with one write and
//! one sync. Readers ([`LogReader`]) can be used on any thread. FORMAT.md describes every byte on
//! disk.
//!
//! The crate is synchronous. Long operations are returned as jobs ([`CommitJob`],
//! [`MaintenanceJob`]), which the caller runs on its own threads. All disk access goes through one
//! interface ([`Disk`]). It is implemented by a real disk ([`RealDisk`]) and by a simulated one
//! that can lose power ([`SimDisk`]).
#![deny(unsafe_code)]

mod check;
mod checkpoint;
mod commit;
mod compaction;
pub mod config;
mod corruption;
mod data_dir;
mod descriptors;
mod doubt;
mod dump;
mod durable_mark;
mod entry_log;
mod epochs;
mod fields;
mod file;
mod index;
mod journal;
mod layout;
mod log;
mod max_timestamp;
mod mem;
mod mmap;
mod open_files;
mod partition_state;
mod producer_state;
mod published;
mod reader;
mod recovery;
mod reserve;
mod retention;
pub mod sabotage;
mod scan;
mod segment;
mod segment_header;
mod set_aside;
mod shard;
mod shard_context;
mod slice;
mod small_file;
mod space;
mod spawn;
mod tracked_map;
mod transactions;
mod write_back;

use varve_protocol::vocabulary::TopicIdPartition;

pub use check::{CheckProgress, CheckReport, Problem, Remedy, Severity, check};
pub use commit::{CommitDone, CommitJob};
pub use config::{
    CleanupPolicy, CompactionMemory, LogConfig, ShardId, ShardOptions, TimestampType,
};
pub use corruption::{Corruption, CorruptionKind};
pub use data_dir::{DataDir, DataDirError, FORMAT_VERSION, inspect, is_in_use};
pub use doubt::{Doubt, mark_restored};
pub use dump::{DumpLine, dump, dump_records};
pub use entry_log::{
    ENTRY_BYTES_MAX, Entry, EntryLog, EntryLogError, EntrySnapshot, RecoveredEntries,
    SalvagedEntries,
};
pub use epochs::EpochStart;
pub use file::{DirEntry, DirectoryFailed, Disk, DiskFile, FailureLatch, OpenMode, SECTOR_BYTES};
pub use layout::{RESTORED_FILE, SET_ASIDE_DIR};
pub use log::{AppendBatchesError, AppendError, Appended, AppendedBatches, Log, TruncateError};
pub use mem::{DiskFault, SimCounts, SimDisk, SimFile};
pub use mmap::{RealDisk, RealFile};
pub use producer_state::{BATCHES_RETAINED, ProducerSummary};
pub use reader::{LogReader, ReadError, ReadSlices, TimestampOffset};
pub use recovery::{CorruptLog, OpenError, RecoveryReport};
pub use reserve::RESERVE_BYTES;
pub use set_aside::{
    SetAside, SetAsideItem, SetAsideReason, expire_set_aside, list_set_aside, renew_dir,
    set_aside_shards,
};
pub use shard::{LogSetError, LogShard, MaintenanceDone, MaintenanceJob, MaintenanceTally};
pub use slice::FileSlice;
pub use space::{AppendOrigin, DiskSpace, SpaceGuard, SpaceLimits};
pub use tracked_map::TrackedMap;
pub use transactions::{AbortedTransaction, TransactionCheck};

/// The shard of a partition's log. The partitions of one topic are distributed evenly.
#[must_use]
pub fn shard_of(partition: &TopicIdPartition, shard_count: u32) -> ShardId {
    layout::shard_of(partition, shard_count)
}
