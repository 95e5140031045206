//! What opening a shard found, or why it failed.

use std::io;

use varve_protocol::vocabulary::{Offset, TopicIdPartition};

use crate::disk::{DirectoryFailed, Disk};

/// Why a shard did not open. No data was removed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The checkpoint is intact, but has an unknown format.
    #[error(
        "{path} has version {version}, which a newer varve wrote; start the broker with that \
         version of varve"
    )]
    NewerFormat {
        path: String,
        /// The version of its format.
        version: u32,
    },
    /// An error of the disk.
    #[error("failed to open {what}: {source}")]
    Io { what: String, source: io::Error },
    /// A write or sync failed.
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

impl OpenError {
    /// Describes an error of the disk at the file or directory `what`.
    pub(crate) fn of_disk<D: Disk>(disk: &D, what: String, source: io::Error) -> Self {
        disk.latch().failure().map_or(Self::Io { what, source }, Self::DirectoryFailed)
    }
}

/// A log that has lost durable records. It has an unreadable range, or its end was cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptLog {
    pub partition: TopicIdPartition,
    /// The first lost offset.
    pub corrupt_from: Offset,
    /// The file, the position, and what was found.
    pub reason: String,
}

/// What opening a shard found and did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Logs that the shard has now.
    pub logs: usize,
    /// Entries of the journal after the checkpoint.
    pub journal_entries: usize,
    /// Bytes of batches that were read and checked.
    pub scanned_bytes: u64,
    /// Bytes that were copied from the journal to segments that lacked them.
    pub replayed_bytes: u64,
    /// Logs whose torn tail was truncated.
    pub torn_tails: usize,
    /// Logs that have lost durable records.
    pub corrupt: Vec<CorruptLog>,
    /// The segment files whose corrupt header was replaced.
    pub rebuilt: Vec<String>,
    /// The damage to the shard's own files: each file, and what is wrong with it.
    pub damage: Vec<String>,
    pub logs_in_doubt: usize,
}
