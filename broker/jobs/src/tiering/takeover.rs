//! Gets a restore a bucket that no running cluster uses: an abandoned one, or a copy of the backup.

use std::ops::Range;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_metadata::record::RemoteLogRecord;
use varve_metadata::topic_config::REMOTE_BACKUP_INTERVAL;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_tier::backups::OwnerError;
use varve_tier::ownership::{Mark, StillMark};
use varve_tier::{Backup, BucketCopy, RemoteError, RemotePartition, Store};

use super::error::BackupError;
use super::expiring::restorable_partitions;
use super::scope::Tiering;

/// The partitions that are copied at once.
const PARTITIONS_MAX: usize = 32;
const EXPIRED: &str =
    "the backup has expired during the copy; restore a newer one, which reuses the copied objects";

/// Returns once the owner of the bucket has shown no sign of life. Writes nothing.
pub(super) async fn await_silence(
    tiering: &Tiering,
    store: &Store,
) -> Result<StillMark, BackupError> {
    let own = tiering.metadata.committed();
    match store.watch_mark(own.cluster_id()).await? {
        Mark::Renewed(owner) => Err(BackupError::InUse(owner)),
        Mark::Still(still) => check_silence(tiering, store, &still).await.map(|()| still),
    }
}

/// Fails if the owner has returned since [`await_silence`].
pub(super) async fn check_silence(
    tiering: &Tiering,
    store: &Store,
    still: &StillMark,
) -> Result<(), BackupError> {
    let own = tiering.metadata.committed();
    check_backups_ended(tiering, store, own.cluster_id(), still).await?;
    match store.find_renewer(still).await? {
        Some(owner) if owner != own.cluster_id() && !sabotage::is_on(Sabotage::TakeOverAtOnce) => {
            Err(BackupError::InUse(owner))
        }
        _ => Ok(()),
    }
}

/// Backups are the only sign of life of a controller that writes no marks.
async fn check_backups_ended(
    tiering: &Tiering,
    store: &Store,
    own_id: &str,
    still: &StillMark,
) -> Result<(), BackupError> {
    let newest = store.intact_backup(*store.kept_backups().await?.end()).await?;
    let Some((newest, image)) = newest.filter(|(newest, _)| newest.cluster_id != own_id) else {
        return Ok(());
    };
    if still.exists() && image.cluster_version() >= ClusterVersion::SAFE_RESTORES {
        return Ok(());
    }
    let layers = image.config_layers(None, tiering.metadata.fixed());
    let quiet_ms = layers.broker_integer(REMOTE_BACKUP_INTERVAL).saturating_mul(2);
    let age_ms = tiering.metadata.now().wall.0.saturating_sub(newest.written_at.0);
    if age_ms.saturating_abs() >= quiet_ms {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "cluster {} has written a backup recently, and may still run; name an empty bucket or prefix with --to, or \
         stop that cluster and repeat the command in {} s",
        newest.cluster_id,
        quiet_ms.saturating_sub(age_ms) / 1_000 + 1
    )))
}

/// Stores the offsets of missing objects in the pointers of `source`. It only lists the segments.
pub(super) async fn note_missing(
    store: &Store,
    source: &mut MetadataImage,
) -> Result<(), BackupError> {
    let topics = source.topics().filter(|topic| !topic.is_internal);
    let mut partitions: Vec<_> = topics.flat_map(|topic| restorable_partitions(topic)).collect();
    partitions.retain(|at| at.log.has_records());
    let audits = stream::iter(partitions).map(|at| find_missing(store, at));
    let found: Vec<_> = audits.buffered(PARTITIONS_MAX).try_collect().await?;
    let mut records = Vec::new();
    for (name, lost) in found.into_iter().flatten() {
        let stored = source.partition(&name).expect("it was audited").remote;
        let log = RemoteLog { lost_start: lost.start, lost_end: lost.end, ..stored };
        records.push(
            RemoteLogRecord { topic_id: name.topic_id, partition: name.partition, log }.into(),
        );
    }
    source.apply_all(&records).expect("the partitions exist");
    Ok(())
}

/// From the first to the last offset that is lost, if an object is missing.
async fn find_missing(
    store: &Store,
    at: RemotePartition,
) -> Result<Option<(TopicIdPartition, Range<Offset>)>, RemoteError> {
    let missing = store.audit(&at).await?;
    let known = Some(at.log.lost()).filter(|lost| !lost.is_empty() && !missing.is_empty());
    let ranges = missing.into_iter().map(|(_, offsets)| offsets).chain(known);
    let lost = ranges.reduce(|all, range| all.start.min(range.start)..all.end.max(range.end));
    Ok(lost.map(|lost| (at.name, lost)))
}

/// Fails unless the bucket is empty, or has only the objects of an earlier attempt by this cluster. Writes nothing.
pub async fn check_destination(store: &Store, own_id: &str) -> Result<(), BackupError> {
    let checking = async {
        let has_copy = store.newest_own_backup(own_id).await?.is_some();
        match has_copy || store.mark_writer().await?.is_some_and(|writer| writer == own_id) {
            true => Ok(()),
            false => store.check_unused().await,
        }
    };
    checking.await.map_err(|error| match error {
        OwnerError::Remote(_) => error.into(),
        _ => BackupError::Refused(
            "the destination has the objects of another cluster; name an empty bucket or prefix with --to"
                .to_owned(),
        ),
    })
}

/// Makes a copy of `backup` the only backup in `to`. Returns its image.
pub(super) async fn copy_backup(
    tiering: &Tiering,
    from: &Store,
    to: &Store,
    backup: &Backup,
    ignores_damaged_offsets: bool,
) -> Result<MetadataImage, BackupError> {
    let own_id = tiering.metadata.committed().cluster_id().to_owned();
    check_destination(to, &own_id).await?;
    to.probe().await?;
    to.renew_mark(&own_id).await?;

    let first = backup.copy_for(&own_id)?;
    let image = first.image()?;
    let mut partitions = Vec::new();
    for topic in image.topics() {
        let may_be_lost = ignores_damaged_offsets && &*topic.name == CONSUMER_OFFSETS;
        let all = restorable_partitions(topic).into_iter();
        partitions.extend(all.map(|at| if may_be_lost { as_lost(at) } else { at }));
    }
    let may_skip = partitions.iter().any(|at| !at.log.lost().is_empty());
    let copied_bytes = tiering.state.copy_progress.begin(&partitions);
    let copy = BucketCopy { from, to, memory: &tiering.remote.transfers, copied_bytes };
    let copies = stream::iter(partitions).map(|at| copy.copy_objects(at));
    if let Err(error) = copies.buffer_unordered(PARTITIONS_MAX).try_collect::<()>().await {
        return Err(explain(from, backup.number, error).await);
    }
    // The objects of an expired backup would have passed for lost ones.
    if may_skip && has_expired(from, backup.number).await? {
        return Err(BackupError::Refused(EXPIRED.to_owned()));
    }
    to.write_copy(&first).await?;
    Ok(image)
}

fn as_lost(at: RemotePartition) -> RemotePartition {
    let log = RemoteLog { lost_start: at.log.log_start, lost_end: at.log.end, ..at.log };
    RemotePartition { log, ..at }
}

/// The owner of the source deletes the objects of a backup that has expired.
async fn has_expired(source: &Store, number: u64) -> Result<bool, BackupError> {
    Ok(number < *source.kept_backups().await?.start())
}

async fn explain(source: &Store, number: u64, error: RemoteError) -> BackupError {
    if !error.is_damage() {
        return error.into();
    }
    let advice = match has_expired(source, number).await.unwrap_or(false) {
        true => EXPIRED,
        false => {
            "varve cluster backup verify shows all damage; choose another backup with --backup"
        }
    };
    BackupError::Failed(BackupError::Remote(error.clone()).code(), format!("{error}; {advice}"))
}
