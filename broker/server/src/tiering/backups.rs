//! Writes backups of the metadata and deletes garbage, while this broker is the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::watch;
use varve_controller::{BeginBackup, ChangeError, SetBucketOwner};
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::REMOTE_BACKUP_INTERVAL;
use varve_protocol::ErrorCode;
use varve_protocol::condition::BucketActivity;
use varve_protocol::messages::manage_backups::ListedBackup;
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};
use varve_tier::backups::{ChoiceError, Collection, OwnerError};

use super::error::BackupError;
use super::{audits, cuts};
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const TICK: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How often the controller reads one byte of a backup.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request that sets the URL waits for the bucket. Clients give up after 30 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a request waits for its backup.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The partitions whose garbage is collected at once.
const COLLECTIONS_MAX: usize = 8;
/// The backups that a listing downloads at once.
const LISTED_AT_ONCE_MAX: usize = 8;

/// The number of a backup, and the partitions that were in the bucket before its image was taken.
type Round = (u64, BTreeSet<TopicIdPartition>);

/// Checks a bucket before it is configured. Nothing is written to that of another cluster.
pub(crate) async fn check_bucket(broker: &Broker, url: &str) -> Result<(), String> {
    let tier = broker.remote.open(url)?;
    let cluster_id = broker.metadata.image().cluster_id().to_owned();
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

/// Returns the sequence of the newest backup. Fails if that is missing, belongs to another cluster, or is ahead of this broker's metadata.
pub(super) async fn check_newest_backup(broker: &Broker, tier: &Tier) -> Result<u64, OwnerError> {
    let newest = tier.store.newest_own_backup(broker.metadata.image().cluster_id()).await?;
    let sequence = newest.ok_or(OwnerError::Empty)?.sequence;
    if sequence > broker.metadata.committed().bucket().sequence {
        return Err(OwnerError::Ahead);
    }
    Ok(sequence)
}

/// Fails if the cluster must not use its bucket. It first waits for the next attempt, because the operator may just have removed the cause.
pub(crate) async fn check_usable(broker: &Broker) -> Result<(), BackupError> {
    let problem = || broker.metadata.committed().bucket().problem.clone();
    let is_solved = async {
        while !problem().is_empty() {
            tokio::time::sleep(TICK / 5).await;
        }
    };
    let solved = tokio::time::timeout(2 * RETRY_BACKOFF, is_solved).await;
    solved.map_err(|_| BackupError::Refused(problem()))
}

/// Returns when the bucket has a backup with everything that is committed now.
pub(crate) async fn back_up_now(broker: &Broker) -> Result<(), BackupError> {
    back_up(broker, broker.metadata.committed().bucket().sequence + 1).await
}

/// Returns when this controller has written a backup with at least the `wanted` sequence.
pub(super) async fn back_up(broker: &Broker, wanted: u64) -> Result<(), BackupError> {
    let remote = &broker.remote;
    remote.wanted_sequence.fetch_max(wanted, Ordering::Relaxed);
    let problem = || broker.metadata.committed().bucket().problem.clone();
    let is_written = async {
        while remote.written_sequence.load(Ordering::Relaxed) < wanted
            && broker.metadata.is_controller()
            && problem().is_empty()
        {
            tokio::time::sleep(TICK / 5).await;
        }
    };
    match tokio::time::timeout(WRITE_TIMEOUT, is_written).await {
        Ok(()) if remote.written_sequence.load(Ordering::Relaxed) >= wanted => Ok(()),
        Ok(()) if !problem().is_empty() => Err(BackupError::Refused(problem())),
        Ok(()) => Err(ChangeError::NotController.into()),
        Err(_) => Err(BackupError::NotWritten(remote.failures())),
    }
}

/// Writes a backup if the bucket has lost all. Uploads then resume, and the audit finds what is lost.
pub(crate) async fn accept_empty_bucket(broker: &Arc<Broker>) -> Result<(), BackupError> {
    let broker = Arc::clone(broker);
    let tier = broker.remote.tier().ok_or(BackupError::NoBucket)?;
    let writing = Arc::clone(&tier).run(async move {
        let image = broker.metadata.committed();
        if has_used(&image, &tier)
            && tier.store.newest_own_backup(image.cluster_id()).await?.is_none()
        {
            tier.store.probe().await?;
            let number = tier.store.number_after_loss(image.bucket());
            write_next(&broker, &tier, number, 0).await?;
            tracing::warn!(
                url = tier.url,
                "accepted an empty bucket, records that only the bucket had are lost"
            );
        }
        broker.remote.wants_audit.store(true, Ordering::SeqCst);
        Ok(())
    });
    writing.await
}

/// All backups in a bucket, oldest first.
pub(crate) async fn list_backups(
    broker: &Broker,
    tier: &Tier,
) -> Result<Vec<ListedBackup>, BackupError> {
    let kept = match tier.store.kept_backups().await {
        Err(ChoiceError::NoBackup) => return Ok(Vec::new()),
        kept => kept?,
    };
    let mut is_blocking = broker.remote.url().is_some_and(|url| url == tier.url);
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
        let own = broker.metadata.committed();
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
pub(crate) async fn reclaim_bucket(broker: &Arc<Broker>, newest: u64) -> Result<(), BackupError> {
    let tier = broker.remote.tier().ok_or(BackupError::NoBucket)?;
    if !has_used(&broker.metadata.committed(), &tier) {
        return Err(BackupError::Refused(
            "this cluster has never used the bucket, so its backups belong to another one; give this cluster an empty \
             prefix in remote.storage.url"
                .to_owned(),
        ));
    }
    let own = Arc::clone(broker);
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
    if retiring.await? { accept_empty_bucket(broker).await } else { Ok(()) }
}

/// Whether the bucket must have a backup of this cluster.
fn has_used(image: &MetadataImage, tier: &Tier) -> bool {
    image.bucket().owned_url == tier.url || image.has_remote_records()
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    // A long collection delays no backup. It only keeps more than a later one would.
    let (rounds, due) = watch::channel(None);
    tokio::select! {
        biased;
        () = write_backups(&broker, &tier, rounds) => {}
        () = watch_bucket(&broker, &tier) => {}
        () = cuts::run(&broker, &tier) => {}
        () = audits::run(&broker, &tier) => {}
        () = collect_garbage(&broker, &tier, due) => {}
    }
}

/// Requests a backup as soon as the bucket has lost the newest one. That starts the audit that makes replicas keep their records.
async fn watch_bucket(broker: &Broker, tier: &Tier) {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let image = broker.metadata.committed();
        if !broker.metadata.is_controller() || image.bucket().usable_url() != Some(&tier.url) {
            continue;
        }
        let is_lost = tier.store.lacks_backup(image.bucket().newest_backup).await.ok();
        broker.remote.has_failed_probe.store(is_lost != Some(false), Ordering::Relaxed);
        if is_lost == Some(true) {
            broker.remote.wanted_sequence.fetch_max(image.bucket().sequence + 1, Ordering::Relaxed);
        }
    }
}

async fn write_backups(broker: &Broker, tier: &Tier, rounds: watch::Sender<Option<Round>>) {
    // `None` until this broker has looked at the bucket as the controller.
    let mut written_at = None::<TimestampMs>;
    let mut tried_since = broker.metadata.now().wall;
    loop {
        tokio::time::sleep(TICK).await;
        let image = broker.metadata.committed();
        let now = broker.metadata.now().wall;
        if !broker.metadata.is_controller() {
            written_at = None;
            tried_since = now;
            [BucketActivity::Backup, BucketActivity::DeleteGarbage]
                .into_iter()
                .for_each(|activity| broker.remote.end(activity));
            broker.remote.backup_age_ms.set(0);
            continue;
        }
        broker
            .remote
            .backup_age_ms
            .set((now.0 - written_at.unwrap_or(tried_since).0).max(0).unsigned_abs());
        let interval_ms = broker.metadata.layers(&image).broker_integer(REMOTE_BACKUP_INTERVAL);
        let [wanted, written] = [&broker.remote.wanted_sequence, &broker.remote.written_sequence]
            .map(|sequence| sequence.load(Ordering::Relaxed));
        let is_recent = |at: TimestampMs| {
            wanted <= written
                && (0..interval_ms).contains(&(broker.metadata.now().wall.0 - at.0))
                && image.bucket().usable_url() == Some(&tier.url)
        };
        if written_at.is_some_and(is_recent) {
            continue;
        }
        let result = write_backup(broker, tier, &rounds, is_recent).await;
        if let Err(BackupError::Owner(error)) = &result
            && !matches!(error, OwnerError::Remote(_))
        {
            broker.remote.wants_audit.fetch_or(image.bucket().problem.is_empty(), Ordering::SeqCst);
            // After an error, the next attempt finds the problem again.
            let url = tier.url.clone();
            let owned = Err(error.to_string());
            let _ = broker.metadata.submit(SetBucketOwner { url, owned }).await;
        }
        let explain = |error: &BackupError| match error.code() {
            ErrorCode::CorruptMessage => {
                format!("{error}; run varve cluster backup repair")
            }
            _ => error.to_string(),
        };
        broker.remote.note(
            BucketActivity::Backup,
            result.as_ref().map(drop).map_err(explain).map_err(Failure::of_cluster),
        );
        match result {
            Ok(at) => {
                let has_returned = !image.bucket().problem.is_empty();
                broker.remote.wants_audit.fetch_or(has_returned, Ordering::SeqCst);
                written_at = Some(at);
            }
            Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
        }
    }
}

/// Writes the next backup, unless the newest one is recent. Returns the time of the newest one.
async fn write_backup(
    broker: &Broker,
    tier: &Tier,
    rounds: &watch::Sender<Option<Round>>,
    is_recent: impl Fn(TimestampMs) -> bool,
) -> Result<TimestampMs, BackupError> {
    let store = &tier.store;
    let known = broker.metadata.committed();
    let newest = store.newest_own_backup(known.cluster_id()).await?;
    let (number, newest_sequence) = match newest {
        Some(backup) if backup.number < known.bucket().newest_backup => {
            broker.remote.wants_audit.store(true, Ordering::SeqCst);
            (store.number_after_loss(known.bucket()), backup.sequence)
        }
        Some(backup)
            if is_recent(backup.written_at)
                && backup.number == known.bucket().newest_backup
                && backup.sequence <= known.bucket().sequence =>
        {
            return Ok(backup.written_at);
        }
        Some(backup) => (backup.number + 1, backup.sequence),
        None if has_used(&known, tier) => return Err(OwnerError::Empty.into()),
        None => {
            store.check_unused().await?;
            store.probe().await?;
            (1, 0)
        }
    };
    let collects = store.collects_after(number);
    let listed =
        if collects { Some(store.partitions(known.partition_count()).await) } else { None };
    // After the listing: the objects of a topic that is being restored look like those of a deleted one. A restore
    // that has ended by now has its entry before that of this backup.
    let listed = listed.filter(|_| !broker.remote.topic_restores.is_running());
    let now = write_next(broker, tier, number, newest_sequence).await?;
    match listed {
        Some(Ok(listed)) => drop(rounds.send_replace(Some((number, listed)))),
        Some(Err(error)) => {
            broker.remote.note(BucketActivity::DeleteGarbage, Err(Failure::of_cluster(error)))
        }
        None => {}
    }
    Ok(now)
}

/// Returns the time of the backup.
async fn write_next(
    broker: &Broker,
    tier: &Tier,
    number: u64,
    newest_sequence: u64,
) -> Result<TimestampMs, BackupError> {
    let may_end_holds =
        broker.metadata.allows_expiry() && broker.may_clean_up(&broker.metadata.image());
    let begin = BeginBackup { url: tier.url.clone(), newest_sequence, may_end_holds };
    let image = broker.metadata.submit(begin).await?.ok_or(OwnerError::Ahead)?;
    assert!(image.bucket().sequence > newest_sequence, "a backup is newer than the one before it");
    let now = broker.metadata.now().wall;
    tier.store.write_backup(number, &image, now).await?;
    broker.metadata.submit(SetBucketOwner { url: tier.url.clone(), owned: Ok(number) }).await?;
    broker.remote.written_sequence.fetch_max(image.bucket().sequence, Ordering::Relaxed);
    Ok(now)
}

async fn collect_garbage(broker: &Broker, tier: &Tier, mut due: watch::Receiver<Option<Round>>) {
    // The rule of each partition's last collection.
    let mut collected: BTreeMap<TopicIdPartition, Collection> = BTreeMap::new();
    while due.changed().await.is_ok() {
        let Some((number, listed)) = due.borrow_and_update().clone() else { continue };
        let image = broker.metadata.image();
        if !broker.may_clean_up(&image) {
            continue;
        }
        let is_full =
            (number / broker.remote.limits.backups_kept as u64).is_multiple_of(audits::FULL_EVERY);
        collected.retain(|name, _| listed.contains(name) && !is_full);
        let planning = async {
            let kept = tier.store.expire_backups(number, &image).await?;
            // Only the image of this backup is known to be newer than the listing.
            assert_eq!(kept.last(), Some(&number), "new topics do not count as deleted");
            assert!(kept.len() >= broker.remote.limits.backups_kept, "all kept backups count");
            Ok::<_, OwnerError>(
                tier.store.plan_collection(&kept, image.bucket().sequence, listed).await?,
            )
        };
        let (mut plan, mut result) = match planning.await {
            Ok(plan) => (plan, Ok(())),
            Err(error) => (Vec::new(), Err(Failure::of_cluster(error))),
        };
        plan.retain(|collection| {
            collection.oldest.is_none() || collected.get(&collection.name) != Some(collection)
        });
        let plan = plan.into_iter().take_while(|_| broker.may_clean_up(&broker.metadata.image()));
        let collecting = stream::iter(plan)
            .map(|collection| async move { (collection, tier.store.collect(collection).await) });
        let mut collecting = collecting.buffer_unordered(COLLECTIONS_MAX);
        while let Some((collection, outcome)) = collecting.next().await {
            match outcome {
                Ok(()) => _ = collected.insert(collection.name, collection),
                Err(error) => result = Err(Failure::of_stored(&image, collection.name, error)),
            }
        }

        broker.remote.note(BucketActivity::DeleteGarbage, result);
    }
}
