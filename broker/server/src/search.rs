//! Finds records by their timestamps, in both tiers.

use std::sync::Arc;

use varve_partition::consumer_fetch::read::{is_only_remote, remote_error};
use varve_partition::shard::PartitionHandle;
use varve_partition::shard::error_codes::read_error;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::TimestampOffset;
use varve_tier::RemotePartition;

use crate::remote::RemoteStorage;

/// The first record below `upper` with this timestamp or a later one. `None` stands for the latest timestamp.
pub(crate) async fn search(
    remote: &RemoteStorage,
    handle: &PartitionHandle,
    wanted: Option<TimestampMs>,
    upper: Offset,
    has_lease: bool,
) -> Result<Option<TimestampOffset>, ErrorCode> {
    // The local log comes first: what it deletes in the meantime is in the pointer that is read later.
    let local = search_local(remote, handle, wanted, upper).await;
    let at = handle.remote();
    if local.is_ok_and(|found| found.is_some_and(|record| record.offset < at.log.log_start)) {
        // The replica is about to delete this record.
        return Err(ErrorCode::OffsetNotAvailable);
    }
    let needs_bucket =
        is_only_remote(handle, at.log.log_start) || (local.is_err() && at.log.has_records());
    if !needs_bucket || sabotage::is_on(Sabotage::SearchOnlyLocally) {
        return local;
    }
    let found =
        search_remote(remote, at, wanted, has_lease).await?.filter(|record| record.offset < upper);
    // The bucket has the earlier records, so unreadable local ones do not matter then.
    if wanted.is_some() && found.is_some() {
        return Ok(found);
    }
    let local = local?;
    let is_better =
        |record: &TimestampOffset| local.is_none_or(|local| record.timestamp >= local.timestamp);
    Ok(found.filter(is_better).or(local))
}

async fn search_local(
    remote: &RemoteStorage,
    handle: &PartitionHandle,
    wanted: Option<TimestampMs>,
    upper: Offset,
) -> Result<Option<TimestampOffset>, ErrorCode> {
    let reader = handle.reader().clone();
    let turn = Arc::clone(&remote.searches).acquire_owned().await;
    let found = spawn::blocking(move || {
        // The job continues after a timeout of its request.
        let _turn = turn;
        match wanted {
            Some(timestamp) => reader.offset_for_timestamp(timestamp, upper),
            None => reader.max_timestamp(upper),
        }
    });
    found.await.map_err(|error| {
        handle.report(&error);
        tracing::warn!(partition = %handle.partition(), %error, "failed to find the offset for a timestamp");
        read_error(&error)
    })
}

async fn search_remote(
    remote: &RemoteStorage,
    at: RemotePartition,
    wanted: Option<TimestampMs>,
    has_lease: bool,
) -> Result<Option<TimestampOffset>, ErrorCode> {
    let tier = remote.tier().ok_or(ErrorCode::KafkaStorageError)?;
    let reader = Arc::clone(&tier.reader);
    let searching = tier.run(async move {
        let timestamp = if wanted.is_some() { wanted } else { reader.max_timestamp(&at).await? };
        match timestamp {
            Some(timestamp) => reader.offset_for_timestamp(&at, timestamp).await,
            None => Ok(None),
        }
    });
    searching.await.map_err(|error| remote_error(Some(&error), has_lease))
}
