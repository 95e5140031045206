//! Writes records from the bucket to local logs: for a leader that lacks them, and for a repair.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use varve_metadata::MetadataImage;
use varve_partition::shard::{PartitionHandle, ReplicaAppendError, UploadedBatches};
use varve_protocol::condition::BucketActivity;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::{BatchHeader, patch_base_offset_and_epoch};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch};
use varve_tier::{Continuation, RemoteError, RemotePartition, Store};

use super::commits::commit;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(
        "{0}; check the endpoint or the mount of the bucket first; then put the object back, or restore an older backup into a new cluster, or set unclean.leader.election.enable=true for this topic to continue without its records"
    )]
    Damaged(RemoteError),
    #[error("the controller has not confirmed that damaged objects are skipped: {}", .0.message())]
    Commit(ErrorCode),
    #[error(transparent)]
    Append(#[from] ReplicaAppendError),
}

/// Whether the metadata names this broker as the leader, but its log lacks uploaded records.
pub(super) fn waits_for_load(
    image: &MetadataImage,
    handle: &PartitionHandle,
    broker: BrokerId,
) -> bool {
    let role = handle.role();
    let known = image.partition(&handle.partition());
    role.leader.is_none()
        && known.is_some_and(|partition| {
            partition.leader == Some(broker) && partition.leader_epoch == role.leader_epoch
        })
}

/// Whether some partition [waits for its load](waits_for_load).
pub(super) fn is_any_waiting(broker: &Broker) -> bool {
    let image = broker.metadata.image();
    let names = image
        .topics()
        .filter(|topic| topic.is_tiered())
        .flat_map(|topic| topic.topic_id_partitions());
    let mut handles = names.filter_map(|name| broker.partitions.get(&name));
    handles.any(|handle| waits_for_load(&image, &handle, broker.metadata.broker_id()))
}

/// Replaces the log by one that continues the uploaded records. `is_begun` says whether an earlier call for the
/// same leader epoch has already replaced it. It leaves out a missing or corrupt object if `may_skip` then returns true.
///
/// From such a gap on, all batches get the new leader epoch. So replicas that have the skipped records truncate there.
pub(super) async fn load<'a>(
    broker: &Broker,
    store: &Store,
    handle: &PartitionHandle,
    at: &RemotePartition,
    is_begun: &mut bool,
    may_skip: impl Fn() -> BoxFuture<'a, bool>,
) -> Result<(), LoadError> {
    let skip = async |error: RemoteError| match error.is_damage() {
        true if may_skip().await => {
            tracing::error!(partition = %at.name, %error, "skipped damaged object, its records are lost");
            Ok(())
        }
        true => Err(LoadError::Damaged(error)),
        false => Err(error.into()),
    };
    let continuation = match store.continuation(at, broker.metadata.now().wall).await {
        Ok(continuation) => continuation,
        Err(error) => skip(error).await.map(|()| Continuation::without_manifest(at))?,
    };
    let is_after_gap =
        || handle.reader().epochs().last().is_some_and(|latest| latest.epoch == at.leader_epoch);
    loop {
        let from = if *is_begun { handle.log_end() } else { at.log.first_loaded() };
        let is_last = from >= at.log.end;
        let downloaded = if is_last {
            Ok((continuation.markers.clone(), from))
        } else {
            store.download(at, from).await
        };
        let batches = match downloaded {
            Ok((batches, _)) if *is_begun && is_after_gap() => {
                with_epoch(&batches, at.leader_epoch)
            }
            Ok((batches, _)) => batches,
            Err(error) => {
                skip(error).await?;
                abandon_copy(broker, at).await?;
                let producers = handle.producers().await.filter(|_| *is_begun).unwrap_or_default();
                store.skip_segment(at, from, &producers, broker.metadata.now().wall).await?
            }
        };
        // The shard keeps the batches in memory until their sync.
        while *is_begun && handle.durable_end() < from && handle.leader_epoch() == at.leader_epoch {
            tokio::time::sleep(SYNC_CHECK_INTERVAL).await;
        }
        let cleaned_end = (!*is_begun).then_some(continuation.cleaned_end);
        let uploaded = UploadedBatches {
            partition: at.name,
            leader_epoch: at.leader_epoch,
            cleaned_end,
            batches,
        };
        let result = handle.append_uploaded(uploaded).await;
        // A full disk may have taken only some of the markers.
        *is_begun = result.is_ok() || (*is_begun && !is_last);
        match result {
            Ok(()) if !is_last => {}
            Ok(()) | Err(ReplicaAppendError::NotFollower) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Removes the epoch from the pointer. Otherwise the next leader would find another epoch in its log, and load the copy again.
async fn abandon_copy(broker: &Broker, at: &RemotePartition) -> Result<(), LoadError> {
    let log = RemoteLog { end_epoch: LeaderEpoch(-1), ..at.log };
    commit(broker, &[RemotePartition { log, ..*at }]).await.remove(0).map_err(LoadError::Commit)
}

fn with_epoch(batches: &[u8], epoch: LeaderEpoch) -> Bytes {
    let mut batches = batches.to_vec();
    let mut position = 0;
    while let Ok(header) = BatchHeader::parse(&batches[position..]) {
        patch_base_offset_and_epoch(&mut batches[position..], header.base_offset, epoch)
            .expect("it has a header");
        position += header.size();
    }
    batches.into()
}

/// Offers the uploaded records to the repairs of this broker's logs, which also ask the other replicas. A copy is
/// no source, because it has values that compaction has removed.
pub(super) async fn repair_logs(broker: Arc<Broker>, tier: Arc<Tier>) {
    loop {
        tokio::time::sleep(REPAIR_INTERVAL).await;
        if broker.vitals.disk().unreadable_logs == 0 {
            broker.remote.end(BucketActivity::Repair);
            continue;
        }
        for (name, offset) in broker.partitions.wanted_copies().await {
            let Some(handle) = broker.partitions.get(&name) else { continue };
            let at = handle.remote();
            if at.log.contains(offset) && !at.log.lost().contains(&offset) {
                let downloaded = tier.store.download(&at, offset).await;
                broker.remote.note(
                    BucketActivity::Repair,
                    downloaded.as_ref().map(drop).map_err(Failure::of_cluster),
                );
                if let Ok((batches, _)) = downloaded {
                    handle.add_copies(offset, batches).await;
                }
            }
        }
    }
}
