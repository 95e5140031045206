//! Checks batches that a follower has fetched. The log stores them byte for byte.
//!
//! Offsets, epochs and CRCs come from the leader. The follower verifies them, because the leader or
//! the network may be faulty. Each batch must be complete with a valid CRC. Offsets must increase
//! from the log end on (a compacted log has gaps). Epochs must not decrease. Sequences and size
//! limits are not checked again, since the leader has checked them.

use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::append::may_follow;
use super::files::WriteError;
use crate::disk::{DirectoryFailed, Disk};
use crate::format::scan::check_batch;
use crate::reader::LogShared;

/// The result of a follower's append. The batches are not durable yet: see
/// `LogShard::finish_flush`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedBatches {
    /// The number of appended batches.
    pub batch_count: usize,
    pub log_end: Offset,
}

/// Why fetched batches were not appended. Nothing has changed, unless a variant says so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendBatchesError {
    /// The shard has no such log.
    #[error("this shard has no log for the partition")]
    UnknownPartition,
    /// The log was recovered, but the broker has not set its configuration yet.
    #[error("the partition's configuration is not loaded yet")]
    NotConfigured,
    /// The data does not consist of complete, valid batches.
    #[error("no valid batch at byte {position} of the fetched records: {source}")]
    Batch {
        /// The position in the data.
        position: usize,
        source: BatchError,
    },
    /// A batch starts below the end of the previous one, or too far above it for one segment.
    #[error("a fetched batch begins at offset {found}, expected {expected}")]
    OffsetGap {
        /// The end of the log, or of the previous batch.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// A batch has an older leader epoch than the one before it.
    #[error("stale leader epoch {found}, the log has epoch {latest}")]
    StaleLeaderEpoch {
        /// The newest epoch before the batch.
        latest: LeaderEpoch,
        /// The epoch of the batch.
        found: LeaderEpoch,
    },
    /// The disk is full. Batches for an earlier segment may have been appended: continue at the log
    /// end. The caller can retry.
    #[error("the disk is full")]
    DiskFull,
    /// The free space is below the configured minimum. Nothing was appended. The caller can retry.
    #[error("the disk has too little free space")]
    SpaceLow,
    /// A write or sync failed; see [`DirectoryFailed`].
    #[error(transparent)]
    DirectoryFailed(#[from] DirectoryFailed),
}

impl From<WriteError> for AppendBatchesError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::DiskFull => Self::DiskFull,
            WriteError::DirectoryFailed(failed) => failed.into(),
        }
    }
}

/// Checks that `records` are complete batches that can follow the log. Returns their headers.
pub(super) fn check_fetched<D: Disk>(
    records: &[u8],
    log: &LogShared<D>,
) -> Result<Vec<BatchHeader>, AppendBatchesError> {
    let mut headers = Vec::new();
    let mut at = 0;
    let mut expected = log.log_end();
    let mut latest = log.epochs().latest().map(|latest| latest.epoch);
    while at < records.len() {
        let header = check_batch(&records[at..])
            .map_err(|source| AppendBatchesError::Batch { position: at, source })?;
        if !may_follow(&header, expected) {
            return Err(AppendBatchesError::OffsetGap { expected, found: header.base_offset });
        }
        let found = header.partition_leader_epoch;
        if let Some(latest) = latest
            && found < latest
        {
            return Err(AppendBatchesError::StaleLeaderEpoch { latest, found });
        }
        headers.push(header);
        at += header.size();
        expected = header.next_offset();
        latest = Some(found);
    }
    Ok(headers)
}
