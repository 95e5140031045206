//! Restores a backup, on the controller of a new cluster.
//!
//! 1. It copies the backup to its destination, or waits until the owner of the bucket is gone (`takeover`).
//! 2. It writes a new copy of the offsets topic, without members and without offsets beyond the restored ends. No
//!    cluster deletes these objects while the backup is kept, because their version is higher than that in it.
//! 3. It takes over the bucket, if the backup is still kept. It writes no backup of its own until the last step.
//! 4. It commits the metadata in one entry. Each leader then continues the uploaded records (`downloads`).
//!
//! A failure before the third step leaves the bucket to its owner. All steps can be repeated.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{Restore, check_restore};
use varve_coordinator::groups::Replay;
use varve_coordinator::groups::records::CoordinatorRecord;
use varve_coordinator::{LogRecord, owner_header};
use varve_groups::coordinator::LoadedLog;
use varve_metadata::record::{BucketRecord, ConfigRecord, ConfigTarget};
use varve_metadata::topic_config::RETENTION_PAUSED;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::{BatchBuilder, Batches, Compression, NewRecord};
use varve_protocol::vocabulary::{Offset, TimestampMs};
use varve_tier::{NewSegment, RemotePartition, Store, TierLimits};

use super::error::BackupError;
use super::expiring::{find_expiring, restorable_partitions, retained_partitions};
use super::scope::Tiering;
use super::takeover::{await_silence, check_silence, copy_backup, note_missing};
use crate::remote::Tier;

/// The partitions of the offsets topic that are in memory at once.
const PARTITIONS_MAX: usize = 4;
/// A batch ends after this many bytes, or those of a block.
const BATCH_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// Of the backup.
    pub number: u64,
    /// Whether a partition of the offsets topic ends at its first damaged object.
    pub ignores_damage: bool,
    /// The bucket of the restored cluster. `None` takes over that of the backup.
    pub destination: Option<Arc<Tier>>,
}

/// Succeeds at once if the cluster was restored from this backup. A restore continues if the result is dropped,
/// and the next call waits for it.
pub async fn restore(
    tiering: &Arc<Tiering>,
    acting: &MetadataHandle,
    tier: Arc<Tier>,
    order: RestoreOptions,
) -> Result<(), BackupError> {
    let url = &order.destination.as_ref().unwrap_or(&tier).url;
    let is_restored = || {
        let image = tiering.metadata.committed();
        image.bucket().restored_from == order.number && image.bucket().owned_url == *url
    };
    while !is_restored() {
        let start = || {
            let running =
                run(Arc::clone(tiering), acting.clone(), Arc::clone(&tier), order.clone());
            tier.run(running)
                .map(|result| result.map_err(|error| (error.code(), error.to_string())))
                .boxed()
                .shared()
        };
        let running = tiering.state.restoring.lock().get_or_insert_with(start).clone();
        let result = running.clone().await;
        tiering.state.restoring.lock().take_if(|current| current.ptr_eq(&running));
        result.map_err(|(code, message)| BackupError::Failed(code, message))?;
    }
    Ok(())
}

async fn run(
    tiering: Arc<Tiering>,
    metadata: MetadataHandle,
    tier: Arc<Tier>,
    order: RestoreOptions,
) -> Result<(), BackupError> {
    let from = tier.store.patient();
    let image = metadata.committed();
    let chosen = from.choose_backup(order.number, &from.kept_backups().await?).await?;
    let mut source = chosen.image()?;
    check_restore(&image, &source)?;
    let own = order.destination.as_ref().unwrap_or(&tier);
    let store = &own.store.patient();
    let mut still = None;
    if order.destination.is_some() {
        source = copy_backup(&tiering, &from, store, &chosen, order.ignores_damage).await?;
    } else {
        let checks = try_join(await_silence(&tiering, store), note_missing(store, &mut source));
        still = Some(checks.await?.0);
        store.probe().await?;
    }

    let now = metadata.now().wall;
    let offsets = rewrite_offsets(&tiering, store, &source, order.ignores_damage, now).await?;
    pause_retention(&metadata, store, &mut source, now).await?;

    check_restore(&metadata.committed(), &source)?;
    if let Some(still) = &still {
        check_silence(&tiering, store, still).await?;
    }
    let backup = store.take_over(order.number, image.cluster_id()).await?;
    assert_eq!(backup.cluster_id, image.cluster_id(), "the takeover precedes the metadata");
    store.renew_mark(image.cluster_id()).await?;
    tracing::info!(
        backup = order.number,
        former_cluster = source.cluster_id(),
        url = own.url,
        "took over a bucket for a restore"
    );
    let bucket = BucketRecord {
        sequence: backup.sequence,
        owned_url: own.url.clone(),
        restored_from: order.number,
        newest_backup: backup.number,
        held: source.bucket().held.clone(),
        ..BucketRecord::default()
    };
    metadata.submit(Restore { source, bucket, offsets }).await??;
    tracing::info!(backup = order.number, "restored the metadata of a backup");
    Ok(())
}

async fn pause_retention(
    metadata: &MetadataHandle,
    store: &Store,
    source: &mut MetadataImage,
    now: TimestampMs,
) -> Result<(), BackupError> {
    let layers = source.config_layers(None, metadata.fixed());
    let partitions =
        source.topics().flat_map(|topic| retained_partitions(topic, &layers)).collect();
    let pause = |id| ConfigRecord {
        target: ConfigTarget::Topic(id),
        name: RETENTION_PAUSED.to_owned(),
        value: Some("true".to_owned()),
    };
    let expiring = find_expiring(store, partitions, now).await?;
    let records: Vec<_> = expiring.into_iter().map(|id| pause(id).into()).collect();
    source.apply_all(&records).expect("the topics exist");
    Ok(())
}

/// Returns the pointers of the offsets topic.
async fn rewrite_offsets(
    tiering: &Tiering,
    store: &Store,
    source: &MetadataImage,
    ignores_damage: bool,
    now: TimestampMs,
) -> Result<Vec<RemoteLog>, BackupError> {
    let partitions = source.topic(CONSUMER_OFFSETS).map(|topic| restorable_partitions(topic));
    let rewrites = stream::iter(partitions.unwrap_or_default()).map(|at| async move {
        let records =
            read_offsets(store, &at, ignores_damage, now).await?.into_restored(now, source);
        write_offsets(store, &at, records, &tiering.remote.limits, now).await
    });
    rewrites.buffered(PARTITIONS_MAX).try_collect().await
}

async fn read_offsets(
    store: &Store,
    at: &RemotePartition,
    ignores_damage: bool,
    now: TimestampMs,
) -> Result<Replay, BackupError> {
    let mut log = LoadedLog::<Replay>::default();
    let mut from = at.log.log_start;
    let mut lacks_markers = from < at.log.end && at.log.marker_count > 0;
    while from < at.log.end || lacks_markers {
        let downloaded = if from < at.log.end {
            store.download_ahead(at, from).await
        } else {
            // Only the manifest has the outcome of the transactions that are open at the end.
            lacks_markers = false;
            store.continuation(at, now).await.map(|continuation| (continuation.markers, from))
        };
        let damage = match downloaded {
            Ok((batches, next)) => {
                from = next;
                let mut batches =
                    Batches::new(batches).map(|batch| batch.map_err(|error| error.to_string()));
                batches
                    .try_for_each(|batch| {
                        log.apply(&batch?, at.log.log_start).map_err(|error| error.to_string())
                    })
                    .err()
            }
            Err(error) if error.is_damage() => Some(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        match damage {
            None => {}
            Some(error) if ignores_damage => {
                tracing::warn!(partition = %at.name, error, "skipped corrupt or missing committed offsets");
                break;
            }
            Some(error) => return Err(BackupError::DamagedOffsets(error)),
        }
    }
    Ok(log.replay)
}

/// The records follow those of the old pointer, so that no offset is used twice.
async fn write_offsets(
    store: &Store,
    old: &RemotePartition,
    records: Vec<(CoordinatorRecord, Owner)>,
    limits: &TierLimits,
    now: TimestampMs,
) -> Result<RemoteLog, BackupError> {
    let at = RemotePartition { log: old.log.starting_at(old.log.end), ..*old };

    let mut records = records.into_iter().peekable();
    if records.peek().is_none() {
        return Ok(at.log);
    }
    let mut upload = store.replace_log(&at, now);
    upload.mark_as_copy(Offset(0));
    while records.peek().is_some() {
        let mut batches = Vec::new();
        let mut end = upload.end();
        while batches.len() + BATCH_BYTES_MAX.min(limits.block_bytes_max)
            <= limits.segment_bytes_max
            && records.peek().is_some()
        {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.set_base_offset(end).set_leader_epoch(at.leader_epoch);
            end = end
                + fill(
                    &mut builder,
                    &mut records,
                    BATCH_BYTES_MAX.min(limits.block_bytes_max),
                    now,
                );
            batches.extend(builder.build().expect("it has a record"));
        }
        let segment =
            NewSegment::build(Bytes::from(batches), upload.end(), &[], limits.block_bytes_max, now);
        upload.add(Vec::from_iter(segment.expect("the batches are new"))).await?;
        assert_eq!(upload.end(), end, "the segment has all its records");
    }
    let end = upload.end();
    let log = upload.finish(end).await?;
    assert!(log.log_start >= old.log.end, "no offset is used twice");
    assert!(log.manifest.version > old.log.manifest.version, "the new objects are not garbage");
    assert!(log.is_copy(), "the coordinator loads all offsets from the bucket");
    Ok(log)
}

/// Returns the number of records that it has added.
fn fill(
    builder: &mut BatchBuilder,
    records: &mut impl Iterator<Item = (CoordinatorRecord, Owner)>,
    bytes_max: usize,
    timestamp: TimestampMs,
) -> i64 {
    let mut count = 0;
    let mut size = 0;
    while size < bytes_max
        && let Some((record, owner)) = records.next()
    {
        let key = record.encode_key();
        let value = record.encode_value();
        let header = owner_header::encode(&owner);
        let headers = header.as_slice();
        let new = NewRecord { timestamp, key: Some(&key), value: value.as_deref(), headers };
        builder.push(new).expect("it was in a batch before");
        count += 1;
        size = size + key.len() + value.map_or(0, |value| value.len());
        size += header.as_ref().map_or(0, owner_header::size);
    }
    count
}
