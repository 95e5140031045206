//! Writes backups of the metadata.

use std::sync::Arc;
use std::time::Duration;

use varve_controller::{BeginBackup, ChangeError, SetBucketOwner};
use varve_metadata::MetadataImage;
use varve_protocol::ErrorCode;
use varve_protocol::backoff::Backoff;
use varve_tier::backups::OwnerError;
use varve_tier::schedule::BackupStep;

use super::error::BackupError;
use super::scope::{OpenBucket, SharedSchedule, Tiering};
use crate::failures::Failure;
use crate::remote::Tier;
use crate::runner::{Controller, Job, Progress};

/// The longest pause between two attempts, without its jitter.
pub(super) const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a request waits for its backup.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct WriteBackups {
    bucket: Arc<OpenBucket>,
    schedule: SharedSchedule,
}

impl Job for WriteBackups {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "write a backup";
    const INTERVAL: Duration = Duration::from_millis(250);
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), RETRY_BACKOFF_MAX);
    const STEP_TIME_MAX: Duration = Duration::from_mins(5);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        Self { schedule: bucket.tiering.schedule(), bucket }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let image = tiering.metadata.committed();
        let facts = tiering.facts(&image, &tier.url);
        if !self.schedule.read(|schedule| schedule.is_backup_due(&facts)) {
            return Ok(Progress::Idle);
        }
        let Err(error) = self.write_backup().await else { return Ok(Progress::Idle) };
        if let BackupError::Owner(problem) = &error
            && !matches!(problem, OwnerError::Remote(_))
        {
            self.schedule.change(|schedule| schedule.on_backup_refused(image.bucket()));
            let change = SetBucketOwner { url: tier.url.clone(), owned: Err(problem.to_string()) };
            tiering.metadata.submit(change).await.map_err(Failure::of_cluster)?;
        }
        Err(match error.code() {
            ErrorCode::CorruptMessage => {
                Failure::of_cluster(format_args!("{error}; run varve cluster backup repair"))
            }
            _ => Failure::of_cluster(error),
        })
    }
}

impl WriteBackups {
    async fn write_backup(&self) -> Result<(), BackupError> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let store = &tier.store;
        let known = tiering.metadata.committed();
        let newest = store.newest_own_backup(known.cluster_id()).await?;
        let facts = tiering.facts(&known, &tier.url);
        let has_used = has_used(&known, tier);
        let step = self
            .schedule
            .change(|schedule| schedule.choose_backup(&facts, newest.as_ref(), has_used));
        let (number, newest_sequence) = match step {
            BackupStep::Skip => return Ok(()),
            BackupStep::Refuse => return Err(OwnerError::Empty.into()),
            BackupStep::Write { number, newest_sequence } => (number, newest_sequence),
            BackupStep::Claim => {
                store.check_unused().await?;
                store.probe().await?;
                // A restore takes a bucket with backups but without a mark for that of an earlier release.
                store.renew_mark(known.cluster_id()).await?;
                (1, 0)
            }
        };
        let collects = self.schedule.read(|schedule| schedule.collects_after(number));
        // After an error, the collection lists the partitions itself.
        let listed =
            if collects { store.partitions(known.partition_count()).await.ok() } else { None };
        // After the listing: the objects of a topic that is being restored look like those of a deleted one. A restore
        // that has ended by now has its entry before that of this backup.
        let collects = collects && tiering.state.topic_restores.running().is_none();
        write_next(tiering, tier, &self.schedule, number, newest_sequence).await?;
        if collects {
            self.schedule.change(|schedule| schedule.on_collection_due(number, listed));
        }
        Ok(())
    }
}

/// Returns when the bucket has a backup with everything that is committed now.
///
/// # Errors
/// If the bucket is unusable or slow, or this broker is not the controller throughout.
pub async fn back_up_now(tiering: &Tiering) -> Result<(), BackupError> {
    let metadata = &tiering.metadata;
    let writing = back_up(tiering, metadata.committed().bucket().sequence + 1);
    metadata.while_controller(writing).await.unwrap_or(Err(ChangeError::NotController.into()))
}

/// Returns when this controller has written a backup with at least the `wanted` sequence.
pub(super) async fn back_up(tiering: &Tiering, wanted: u64) -> Result<(), BackupError> {
    let schedule = tiering.schedule();
    schedule.change(|schedule| schedule.want_backup(wanted));
    tokio::select! {
        biased;
        () = schedule.until(|schedule| schedule.has_written(wanted)) => Ok(()),
        problem = until_problem(tiering, true) => Err(BackupError::Refused(problem)),
        () = tokio::time::sleep(WRITE_TIMEOUT) => Err(BackupError::NotWritten(tiering.failures())),
    }
}

/// Waits until the metadata has a problem of the bucket, or has none. Returns it.
pub(super) async fn until_problem(tiering: &Tiering, has_problem: bool) -> String {
    loop {
        let index = tiering.metadata.applied_index();
        let problem = tiering.metadata.committed().bucket().problem.clone();
        if problem.is_empty() != has_problem {
            return problem;
        }
        tiering.metadata.wait_applied_change(index).await;
    }
}

/// Returns the sequence of the newest backup. Fails if that is missing, belongs to another cluster, or is ahead of this broker's metadata.
pub(super) async fn check_newest_backup(tiering: &Tiering, tier: &Tier) -> Result<u64, OwnerError> {
    let newest = tier.store.newest_own_backup(tiering.metadata.image().cluster_id()).await?;
    let sequence = newest.ok_or(OwnerError::Empty)?.sequence;
    if sequence > tiering.metadata.committed().bucket().sequence {
        return Err(OwnerError::Ahead);
    }
    Ok(sequence)
}

/// Whether the bucket must have a backup of this cluster.
pub(super) fn has_used(image: &MetadataImage, tier: &Tier) -> bool {
    image.bucket().owned_url == tier.url || image.has_remote_records()
}

pub(super) async fn write_next(
    tiering: &Tiering,
    tier: &Tier,
    schedule: &SharedSchedule,
    number: u64,
    newest_sequence: u64,
) -> Result<(), BackupError> {
    let metadata = &tiering.metadata;
    let before = metadata.committed();
    let may_end_holds = metadata.allows_expiry() && tiering.cleanup.is_allowed(&metadata.image());
    let begin = BeginBackup { url: tier.url.clone(), newest_sequence, may_end_holds };
    let image = metadata.submit(begin).await?.ok_or(OwnerError::Ahead)?;
    let sequence = image.bucket().sequence;
    assert!(sequence > newest_sequence, "a backup is newer than the one before it");
    let now = metadata.now().wall;
    tier.store.write_backup(number, &image, now).await?;
    metadata.submit(SetBucketOwner { url: tier.url.clone(), owned: Ok(number) }).await?;
    schedule.change(|schedule| schedule.on_backup_written(before.bucket(), sequence, now));
    Ok(())
}
