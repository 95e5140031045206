//! Writes records from the bucket to local logs: for a leader that lacks them. Also loads producers.

use std::time::Duration;

use bytes::Bytes;
use varve_metadata::topic_config::REMOTE_SKIP_DAMAGED;
use varve_partition::shard::{BucketResponse, PartitionHandle};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::{BatchHeader, patch_base_offset_and_epoch};
use varve_protocol::vocabulary::LeaderEpoch;
use varve_replication::{Loaded, ReplicateError};
use varve_storage::ProducerHistory;
use varve_tier::{Continuation, RemoteError, RemotePartition};

use super::backups::check_newest_backup;
use super::commits::commit;
use super::scope::Tiering;
use crate::remote::Tier;

const SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(
        "{0}; check the endpoint or the mount of the bucket first; if another replica has the records, stop this broker so that the other one leads; otherwise restore an older backup into a new cluster, or run varve cluster backup repair"
    )]
    Damaged(RemoteError),
    #[error(
        "{0}; check the endpoint or the mount of the bucket first; then run varve cluster backup repair"
    )]
    DamagedProducers(RemoteError),
    #[error("the controller has not confirmed that damaged objects are skipped: {}", .0.message())]
    Commit(ErrorCode),
    #[error(transparent)]
    Append(#[from] ReplicateError),
}

/// Replaces the log by one that continues the uploaded records. `is_begun` says whether an earlier call for the
/// same leader epoch has already replaced it. It leaves out a missing or corrupt object if `may_skip` then returns true.
///
/// From such a gap on, all batches get the new leader epoch. So replicas that have the skipped records truncate there.
pub(super) async fn load(
    tiering: &Tiering,
    tier: &Tier,
    handle: &PartitionHandle,
    at: &RemotePartition,
    is_begun: &mut bool,
) -> Result<(), LoadError> {
    let store = &tier.store;
    let skip = async |error: RemoteError| match error.is_damage() {
        true if may_skip(tiering, tier, at).await => {
            tracing::error!(partition = %at.name, %error, "skipped damaged object, its records are lost");
            Ok(())
        }
        true => Err(LoadError::Damaged(error)),
        false => Err(error.into()),
    };
    let mut continuation = match store.continuation(at, tiering.metadata.now().wall).await {
        Ok(continuation) => continuation,
        Err(error) => skip(error).await.map(|()| Continuation::without_manifest(at))?,
    };
    // The next offsets of a mirror are those of its source, which also has the markers.
    if handle.is_mirror() {
        continuation.markers.clear();
    }
    let is_after_gap =
        || handle.reader().epochs().last().is_some_and(|latest| latest.epoch == at.leader_epoch);
    loop {
        let from = if *is_begun { handle.log_end() } else { at.log.first_loaded() };
        let is_last = from >= at.log.end;
        let downloaded = if is_last {
            Ok((continuation.markers.clone(), from))
        } else {
            store.download_ahead(at, from).await
        };
        let batches = match downloaded {
            Ok((batches, _)) if *is_begun && is_after_gap() => {
                with_epoch(&batches, at.leader_epoch)
            }
            Ok((batches, _)) => batches,
            Err(error) => {
                skip(error).await?;
                abandon_copy(tiering, at).await?;
                let producers = handle.producers().await.filter(|_| *is_begun).unwrap_or_default();
                store.skip_segment(at, from, &producers, tiering.metadata.now().wall).await?
            }
        };
        // The shard keeps the batches in memory until their sync.
        while *is_begun && handle.durable_end() < from && handle.leader_epoch() == at.leader_epoch {
            tokio::time::sleep(SYNC_CHECK_INTERVAL).await;
        }
        let cleaned_end = (!*is_begun).then_some(continuation.cleaned_end);
        let loaded = Loaded { epoch: at.leader_epoch, cleaned_end, batches: batches.into() };
        let result = handle.apply(BucketResponse::Loaded(loaded)).await;
        // A full disk may have taken only some of the markers.
        *is_begun = result.is_ok() || (*is_begun && !is_last);
        match result {
            Ok(()) if !is_last => {}
            Ok(()) | Err(ReplicateError::RoleChanged) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Removes the epoch from the pointer. Otherwise the next leader would find another epoch in its log, and load the copy again.
async fn abandon_copy(tiering: &Tiering, at: &RemotePartition) -> Result<(), LoadError> {
    let log = RemoteLog { end_epoch: None, ..at.log };
    commit(&tiering.controller, &[at.commit(log)]).await.remove(0).map_err(LoadError::Commit)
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

/// For a replica that has lost its snapshots. Followers load the producers too, so that a later failover does not need the bucket.
pub(super) async fn load_producers(
    tiering: &Tiering,
    tier: &Tier,
    at: &RemotePartition,
) -> Result<ProducerHistory, LoadError> {
    match tier.store.producers(at).await {
        Err(error) if error.is_damage() => {
            if !may_skip(tiering, tier, at).await {
                return Err(LoadError::DamagedProducers(error));
            }
            tracing::error!(partition = %at.name, %error, "lost producer state because of a damaged manifest, retries can create duplicates");
            Ok(ProducerHistory::default())
        }
        result => Ok(result?),
    }
}

/// Whether to continue without a missing or corrupt object.
async fn may_skip(tiering: &Tiering, tier: &Tier, at: &RemotePartition) -> bool {
    let image = tiering.metadata.image();
    let is_allowed = image.stored_topic(at.name.topic_id).is_some_and(|topic| {
        tiering.metadata.layers(&image).topic_values(&topic.configs).boolean(REMOTE_SKIP_DAMAGED)
    });
    // With a wrong endpoint or a missing mount, all objects are missing.
    is_allowed
        && image.bucket().usable_url() == Some(&tier.url)
        && check_newest_backup(tiering, tier).await.is_ok()
        && tier.store.check_not_empty().await.is_ok()
}
