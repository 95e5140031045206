//! Reads the partitions of a fetch once.
//!
//! Recent records are read on the network worker, because their positions are known and the data is
//! in the page cache. If any partition needs older records, a blocking thread reads all partitions.

use std::sync::Arc;
use std::task::Poll;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::{AbortedTransaction, EpochEndOffset, PartitionData};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};
use varve_protocol::wire::{RecordPiece, RecordSet};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{AnyDisk, Disk, LogReader, ReadError, ReadSlices};
use varve_tier::{RemoteError, RemoteReader, RemoteRecords};

use super::session::{MarkedPartition, RequestedPartition};
use crate::shard::error_codes::read_error;
use crate::shard::{PartitionHandle, ReplicaRole};

/// A partition to read, or the error code to return for it.
#[derive(Clone, Debug)]
pub struct Target {
    pub marked: MarkedPartition,
    pub partition: Result<PartitionHandle, ErrorCode>,
    /// The replica that the client should read from instead, if one is nearer.
    pub nearest: Option<BrokerId>,
    /// Present if the offset may be in the bucket, and this broker can open that.
    pub remote: Option<Arc<RemoteReader>>,
}

/// The limits of a whole fetch.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub bytes_max: usize,
    /// Whether to return only records below the last stable offset (`read_committed`).
    pub is_read_committed: bool,
    /// Whether a follower may respond. It may if the client has a rack, because such a client was
    /// sent to the nearest replica (KIP-392). A client without a rack reached a follower by
    /// mistake, and gets an error.
    pub allows_follower: bool,
    /// Whether this broker's metadata is known to be recent. Otherwise a missing object may be deleted.
    pub has_lease: bool,
}

/// The result of reading some partitions once.
#[derive(Debug)]
pub struct Pass {
    /// In the order of the targets.
    pub partitions: Vec<(Target, PartitionData)>,
    /// The size of all records.
    pub bytes: usize,
    /// Whether a partition has an error or another result that must be returned at once.
    pub is_urgent: bool,
}

pub async fn read(targets: Vec<Target>, bounds: Bounds) -> Pass {
    if targets.iter().all(|target| is_hot(target, bounds)) {
        return read_all(targets, bounds);
    }
    spawn::blocking(move || read_all(targets, bounds)).await
}

fn is_hot(target: &Target, bounds: Bounds) -> bool {
    let Ok(handle) = &target.partition else { return true };
    let from = target.marked.requested.fetch_offset;
    // If there is nothing to read, the read does not block.
    from >= upper(handle, bounds) || handle.reader().is_hot(from)
}

fn upper(handle: &PartitionHandle, bounds: Bounds) -> Offset {
    if sabotage::is_on(Sabotage::ServeAboveHighWatermark) {
        return handle.log_end();
    }
    if bounds.is_read_committed { handle.last_stable_offset() } else { handle.high_watermark() }
}

fn read_all(targets: Vec<Target>, bounds: Bounds) -> Pass {
    let mut pass =
        Pass { partitions: Vec::with_capacity(targets.len()), bytes: 0, is_urgent: false };
    let mut remote_bytes = 0;
    for target in targets {
        let room = bounds.bytes_max.saturating_sub(pass.bytes);
        let is_first = pass.bytes == 0;
        let data = match &target.partition {
            Ok(handle) => read_one(handle, &target, bounds, room, is_first, &mut remote_bytes),
            Err(code) => rejected(*code),
        };
        pass.bytes += data.records.len();
        // `min_bytes` does not apply to the bucket. A waiting fetch would repeat its downloads.
        pass.is_urgent |= remote_bytes > 0
            || data.error_code != 0
            || data.diverging_epoch.epoch >= 0
            || data.preferred_read_replica >= 0;
        pass.partitions.push((target, data));
    }
    pass
}

pub fn rejected(code: ErrorCode) -> PartitionData {
    PartitionData {
        error_code: code.code(),
        high_watermark: -1,
        aborted_transactions: None,
        ..PartitionData::default()
    }
}

/// Adds the size of the records that it reads from the bucket to `remote_bytes`.
fn read_one(
    handle: &PartitionHandle,
    target: &Target,
    bounds: Bounds,
    room: usize,
    is_first: bool,
    remote_bytes: &mut usize,
) -> PartitionData {
    let requested = target.marked.requested;
    let checked = check_leader_epoch(handle, requested.current_leader_epoch);
    if let Err(code) = checked.and_then(|()| check_role(handle, bounds.allows_follower)) {
        return rejected(code);
    }
    // In this order, so that the response keeps log start ≤ last stable offset ≤ high watermark while
    // these positions move.
    let log_start = handle.first_offset();
    let last_stable_offset = handle.last_stable_offset();
    let high_watermark = handle.high_watermark();
    let mut data = PartitionData {
        high_watermark: high_watermark.0,
        last_stable_offset: last_stable_offset.0,
        log_start_offset: log_start.0,
        // `None` for `read_uncommitted`, as in Kafka.
        aborted_transactions: bounds.is_read_committed.then(Vec::new),
        ..PartitionData::default()
    };
    match diverging_epoch(handle, requested) {
        Ok(None) => {}
        Ok(Some(diverging)) => {
            data.diverging_epoch = diverging;
            return data;
        }
        Err(code) => return rejected(code),
    }
    if let Some(nearest) = target.nearest
        && requested.fetch_offset <= high_watermark
        && !is_only_remote(handle, requested.fetch_offset)
    {
        data.preferred_read_replica = nearest.0;
        return data;
    }
    // As in Kafka, a negative limit is an error, and does not mean "unlimited".
    let Ok(bytes_max) = usize::try_from(requested.bytes_max) else {
        return rejected(ErrorCode::UnknownServerError);
    };
    let bytes_max = room.min(bytes_max);
    let error = match records(handle, requested, bounds, bytes_max, is_first) {
        Ok((records, aborted)) => {
            data.records = records;
            data.aborted_transactions = bounds.is_read_committed.then_some(aborted);
            return data;
        }
        Err(error) => error,
    };
    let offset = requested.fetch_offset;
    let failed = |code| PartitionData { log_start_offset: log_start.0, ..rejected(code) };
    handle.report(&error);
    if !is_for_bucket(handle, offset, &error) {
        if error.is_unexpected() {
            let partition = handle.partition();
            tracing::error!(%partition, offset = offset.0, %error, "failed to read records");
        }
        return failed(rejection(handle, &error));
    }
    let reader = target.remote.as_ref();
    let room = reader.map_or(0, |reader| reader.response_bytes_max()).saturating_sub(*remote_bytes);
    let offsets = offset..upper(handle, bounds);
    match poll_remote(handle, reader, offsets, bytes_max.min(room), is_first) {
        Poll::Pending => data,
        Poll::Ready(Ok(read)) => {
            *remote_bytes += read.batches.len();
            data.aborted_transactions = bounds
                .is_read_committed
                .then(|| read.aborted.into_iter().map(aborted_entry).collect());
            if !read.batches.is_empty() {
                data.records = read.batches.into();
            }
            data
        }
        Poll::Ready(Err(remote)) => failed(match error {
            // Another replica may still have the records.
            ReadError::Corrupt(_) if handle.role().isr.len() > 1 => ErrorCode::KafkaStorageError,
            _ if handle.is_leader() => remote_error(remote.as_ref(), bounds.has_lease),
            _ => ErrorCode::NotLeaderOrFollower,
        }),
    }
}

/// Whether a read that has failed on the local log should go to the bucket.
pub fn is_for_bucket(handle: &PartitionHandle, offset: Offset, error: &ReadError) -> bool {
    match error {
        ReadError::OutOfRange { .. } => is_only_remote(handle, offset),
        // A repair replaces whole segments, so it may wait for later records that nobody has.
        ReadError::Corrupt(_) => handle.remote().log.contains(offset),
        _ => false,
    }
}

/// Whether an offset is not deleted, but below the local log.
pub fn is_only_remote(handle: &PartitionHandle, offset: Offset) -> bool {
    // A follower can have the start of its leader before it has the pointer.
    let may_lag = || !handle.is_leader() && handle.tiering().is_tiered();
    let remote = handle.remote().log;
    (remote.log_start..handle.log_start()).contains(&offset) && (remote.has_records() || may_lag())
}

/// Reads from the bucket. While that is pending, the end of the download wakes the partition's watches.
///
/// # Errors
/// `None` if this broker cannot open the bucket, or its pointer lacks the offset for the moment.
pub fn poll_remote(
    handle: &PartitionHandle,
    reader: Option<&Arc<RemoteReader>>,
    offsets: std::ops::Range<Offset>,
    bytes_max: usize,
    at_least_one: bool,
) -> Poll<Result<RemoteRecords, Option<RemoteError>>> {
    let at = handle.remote();
    match reader.filter(|_| at.log.contains(offsets.start)) {
        Some(reader) => {
            let bytes_max = bytes_max.min(reader.response_bytes_max());
            reader.poll_read(&at, offsets, bytes_max, at_least_one, &handle.waker()).map_err(Some)
        }
        None => Poll::Ready(Err(None)),
    }
}

/// Clients retry after KAFKA_STORAGE_ERROR, and report CORRUPT_MESSAGE to their users.
#[must_use]
pub fn remote_error(error: Option<&RemoteError>, has_lease: bool) -> ErrorCode {
    match error {
        Some(error) if error.is_damage() && has_lease => ErrorCode::CorruptMessage,
        _ => ErrorCode::KafkaStorageError,
    }
}

/// If other replicas are in sync, the corrupt records are repaired, and the client should retry.
/// KAFKA_STORAGE_ERROR makes it look up the next leader. Otherwise the client gets CORRUPT_MESSAGE,
/// which it reports to its user.
pub fn rejection(handle: &PartitionHandle, error: &ReadError) -> ErrorCode {
    match error {
        ReadError::Corrupt(_) if handle.role().isr.len() <= 1 => ErrorCode::CorruptMessage,
        error => read_error(error),
    }
}

/// Returns the records, and for `read_committed` the aborted transactions among them.
fn records(
    handle: &PartitionHandle,
    requested: RequestedPartition,
    bounds: Bounds,
    bytes_max: usize,
    is_first: bool,
) -> Result<(RecordSet, Vec<AbortedTransaction>), ReadError> {
    let reader = handle.reader();
    let from = requested.fetch_offset;
    let upper = upper(handle, bounds);
    let log_end = reader.log_end();
    // Between the high watermark and the log end there is nothing to return yet.
    if from >= upper && from <= log_end && from >= reader.log_start() {
        return Ok((RecordSet::default(), Vec::new()));
    }
    let read = || reader.read(from, bytes_max, upper, is_first);
    if !bounds.is_read_committed {
        return Ok((record_set(read()?), Vec::new()));
    }
    reader.read_consistently(|| {
        let read = read()?;
        let aborted = aborted_transactions(reader, from, read.next_offset)?;
        Ok((record_set(read), aborted))
    })
}

/// Returns the aborted transactions with records or markers in `from..end`, which was just read.
fn aborted_transactions(
    reader: &LogReader<AnyDisk>,
    from: Offset,
    end: Offset,
) -> Result<Vec<AbortedTransaction>, ReadError> {
    let aborted = reader.aborted_transactions(from, end)?;
    // The log forgets aborted transactions below its start. If retention has passed `from` since
    // the read, some may be missing, and the consumer would take their records for committed ones.
    let log_start = reader.log_start();
    if log_start > from {
        return Err(ReadError::OutOfRange { offset: from, log_start, log_end: reader.log_end() });
    }
    Ok(aborted.into_iter().map(aborted_entry).collect())
}

fn aborted_entry(aborted: varve_storage::AbortedTransaction) -> AbortedTransaction {
    AbortedTransaction { producer_id: aborted.producer_id.0, first_offset: aborted.first_offset.0 }
}

/// Converts the result of a read for a response. The data is in the page cache, because it was just
/// read for verification, or just appended. So `sendfile` on a network worker does not wait for the
/// disk.
pub fn record_set<D: Disk>(read: ReadSlices<D>) -> RecordSet {
    let piece = |slice| RecordPiece::Source(Arc::new(slice));
    RecordSet { pieces: read.slices.into_iter().map(piece).collect() }
}

/// Returns where the client's log diverges from this one, if the client sends the epoch of its last
/// record (KIP-595).
///
/// # Errors
/// OFFSET_OUT_OF_RANGE if this log has no epoch up to that one, or starts after the requested
/// offset.
fn diverging_epoch(
    handle: &PartitionHandle,
    requested: RequestedPartition,
) -> Result<Option<EpochEndOffset>, ErrorCode> {
    // Uploaded records are never truncated.
    if requested.last_fetched_epoch < 0 || is_only_remote(handle, requested.fetch_offset) {
        return Ok(None);
    }
    let last_fetched = LeaderEpoch(requested.last_fetched_epoch);
    let found = handle.reader().end_offset_for_epoch(last_fetched);
    let (epoch, end) = found.ok_or(ErrorCode::OffsetOutOfRange)?;
    if requested.fetch_offset < handle.log_start() {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    let is_diverging = epoch < last_fetched || end < requested.fetch_offset;
    Ok(is_diverging.then_some(EpochEndOffset { epoch: epoch.0, end_offset: end.0 }))
}

/// Rejects a client that reached the wrong broker. Every pass checks this, because a broker may
/// lose the leadership while a client waits.
fn check_role(handle: &PartitionHandle, allows_follower: bool) -> Result<(), ErrorCode> {
    match handle.role().name {
        ReplicaRole::Leader => Ok(()),
        ReplicaRole::Follower if allows_follower => Ok(()),
        ReplicaRole::Follower | ReplicaRole::Offline => Err(ErrorCode::NotLeaderOrFollower),
    }
}

/// Rejects a client that has an older or a newer leader epoch than this broker (KIP-320).
///
/// # Errors
/// FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH.
pub(crate) fn check_leader_epoch(
    handle: &PartitionHandle,
    current_leader_epoch: i32,
) -> Result<(), ErrorCode> {
    let ours = handle.leader_epoch().0;
    match current_leader_epoch {
        ..0 => Ok(()),
        theirs if theirs < ours => Err(ErrorCode::FencedLeaderEpoch),
        theirs if theirs > ours => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}
