//! What operators ask of the bucket as a whole: to check it, to list its backups, and to take it back.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_protocol::messages::manage_backups::ListedBackup;
use varve_tier::backups::ChoiceError;
use varve_tier::schedule::number_after_loss;

use super::backups::{RETRY_BACKOFF_MAX, has_used, until_problem, write_next};
use super::error::BackupError;
use super::scope::Tiering;
use crate::remote::Tier;

/// How long a request that sets the URL waits for the bucket. Clients give up after 30 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
/// The backups that a listing downloads at once.
const LISTED_AT_ONCE_MAX: usize = 8;

/// Checks a bucket before it is configured. Nothing is written to that of another cluster.
pub async fn check_bucket(tiering: &Tiering, url: &str) -> Result<(), String> {
    let tier = tiering.remote.open(url)?;
    let cluster_id = tiering.metadata.image().cluster_id().to_owned();
    let store = Arc::clone(&tier.store);
    let checking = tier.run(async move {
        if store.newest_own_backup(&cluster_id).await?.is_none() {
            store.check_unused().await?;
        }
        store.probe().await
    });
    let checked = tokio::time::timeout(CHECK_TIMEOUT, checking).await;
    checked.map_err(|_| "the store does not respond".to_owned())?.map_err(|error| error.to_string())
}

/// Fails if the cluster must not use its bucket. It first waits for the next attempt, because the operator may just have removed the cause.
pub async fn check_usable(tiering: &Tiering) -> Result<(), BackupError> {
    let solved = tokio::time::timeout(2 * RETRY_BACKOFF_MAX, until_problem(tiering, false)).await;
    let problem = || tiering.metadata.committed().bucket().problem.clone();
    solved.map(drop).map_err(|_| BackupError::Refused(problem()))
}

/// Writes a backup if the bucket has lost all. Uploads then resume, and the audit finds what is lost.
pub async fn accept_empty_bucket(tiering: &Arc<Tiering>) -> Result<(), BackupError> {
    let tiering = Arc::clone(tiering);
    let tier = tiering.remote.tier().ok_or(BackupError::NoBucket)?;
    let writing = Arc::clone(&tier).run(async move {
        let image = tiering.metadata.committed();
        if has_used(&image, &tier)
            && tier.store.newest_own_backup(image.cluster_id()).await?.is_none()
        {
            tier.store.probe().await?;
            let number =
                number_after_loss(image.bucket(), tiering.remote.limits.backups_kept as u64);
            write_next(&tiering, &tier, &tiering.schedule(), number, 0).await?;
            tracing::warn!(
                url = tier.url,
                "accepted an empty bucket, records that only the bucket had are lost"
            );
        }
        tiering.want_audit();
        Ok(())
    });
    writing.await
}

/// All backups in a bucket, oldest first.
pub async fn list_backups(
    tiering: &Tiering,
    tier: &Tier,
) -> Result<Vec<ListedBackup>, BackupError> {
    let kept = match tier.store.kept_backups().await {
        Err(ChoiceError::NoBackup) => return Ok(Vec::new()),
        kept => kept?,
    };
    let mut is_blocking = tiering.remote.url().is_some_and(|url| url == tier.url);
    let mut listed = Vec::new();
    let numbers = tier.store.backup_numbers().await?.into_iter().rev();
    let downloads = stream::iter(numbers)
        .map(|number| async move { (number, tier.store.backup(number).await) });
    let mut downloads = downloads.buffered(LISTED_AT_ONCE_MAX);
    while let Some((number, backup)) = downloads.next().await {
        let entry = ListedBackup { number, is_kept: number >= *kept.start(), ..Default::default() };
        let backup = match backup {
            Err(error) if error.is_damage() => {
                listed.push(ListedBackup { is_corrupt: true, is_blocking, ..entry });
                continue;
            }
            backup => backup?,
        };
        let own = tiering.metadata.committed();
        is_blocking &=
            backup.cluster_id != own.cluster_id() || backup.sequence > own.bucket().sequence;
        let image = backup.image()?;
        let partitions = image.topics().flat_map(|topic| &topic.partitions);
        let topic_count = image.topics().filter(|topic| !topic.is_internal).count();
        listed.push(ListedBackup {
            cluster_id: backup.cluster_id,
            written_at_ms: backup.written_at.0,
            cut_at_ms: image.bucket().cut.began_at.0,
            topic_count: i32::try_from(topic_count).unwrap_or(i32::MAX),
            size_bytes: partitions.map(|partition| partition.remote.size_bytes).sum(),
            is_blocking,
            ..entry
        });
    }
    listed.reverse();
    Ok(listed)
}

/// Retires the backups that this cluster cannot continue, if the operator has seen the `newest` one.
pub async fn reclaim_bucket(tiering: &Arc<Tiering>, newest: u64) -> Result<(), BackupError> {
    let tier = tiering.remote.tier().ok_or(BackupError::NoBucket)?;
    if !has_used(&tiering.metadata.committed(), &tier) {
        return Err(BackupError::Refused(
            "this cluster has never used the bucket, so its backups belong to another one; give this cluster an empty \
             prefix in remote.storage.url"
                .to_owned(),
        ));
    }
    let own = Arc::clone(tiering);
    let retiring = Arc::clone(&tier).run(async move {
        let listed = list_backups(&own, &tier).await?;
        let blocking: Vec<_> = listed.iter().filter(|backup| backup.is_blocking).collect();
        if blocking.last().is_some_and(|backup| backup.number != newest) {
            return Err(BackupError::Refused(
                "the bucket has got a new backup since the plan was made; stop the cluster that writes it, and try again"
                    .to_owned(),
            ));
        }
        // The newest one goes last, so that this cluster uses the bucket only when all are gone.
        for backup in &blocking {
            tier.store.retire_backup(backup.number).await?;
            tracing::warn!(backup = backup.number, "moved a backup that blocked this cluster to retired/");
        }
        Ok(!blocking.is_empty())
    });
    if retiring.await? { accept_empty_bucket(tiering).await } else { Ok(()) }
}
