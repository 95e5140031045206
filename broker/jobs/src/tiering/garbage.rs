//! Lets old backups expire, and deletes the objects that no kept backup leads to.
//!
//! A long collection delays no backup. It only keeps more than a later one would.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_metadata::MetadataImage;
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_tier::RemoteError;
use varve_tier::backups::{Collection, OwnerError};
use varve_tier::schedule::{GarbageStep, Schedule};

use super::scope::{OpenBucket, SharedSchedule};
use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress};

/// The partitions whose garbage is collected at once.
const COLLECTIONS_MAX: usize = 8;

pub(crate) struct CollectGarbage {
    bucket: Arc<OpenBucket>,
    schedule: SharedSchedule,
}

impl Job for CollectGarbage {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "delete garbage from the bucket";
    const INTERVAL: Duration = Duration::from_millis(250);
    /// A plan downloads all kept backups.
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(20));
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        Self { schedule: bucket.tiering.schedule(), bucket }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        if !self.schedule.read(Schedule::has_garbage) {
            return Ok(Progress::Idle);
        }
        match self.collect().await {
            Err(_) if sabotage::is_on(Sabotage::IgnoreFailedDeletion) => Ok(Progress::Paused),
            result => result,
        }
    }

    async fn until_due(&mut self) {
        self.schedule.until(Schedule::has_garbage).await;
    }
}

impl CollectGarbage {
    /// A plan alone is no progress, so its first deletions follow in the same step.
    async fn collect(&self) -> Result<Progress, Failure> {
        let image = self.bucket.tiering.metadata.image();
        let choose = || self.schedule.read(|schedule| schedule.choose_garbage(image.bucket()));
        let Some(mut step) = self.may_delete(&image).then(choose).flatten() else {
            return Ok(Progress::Paused);
        };
        if let GarbageStep::Plan { number, listed } = step {
            let plan = self.plan(number, listed, &image).await.map_err(|error| match &error {
                OwnerError::Remote(error) => judge(Failure::of_cluster(error), error),
                _ => Failure::of_cluster(error),
            })?;
            self.schedule.change(|schedule| schedule.on_garbage_planned(number, plan));
            let Some(next) = choose() else { return Ok(Progress::Made) };
            step = next;
        }
        if let GarbageStep::Delete(plan) = step {
            self.delete(plan, &image).await?;
        }
        Ok(Progress::Made)
    }

    fn may_delete(&self, image: &MetadataImage) -> bool {
        self.bucket.is_usable(image) && self.bucket.tiering.cleanup.is_allowed(image)
    }

    async fn plan(
        &self,
        number: u64,
        listed: Option<BTreeSet<TopicIdPartition>>,
        image: &MetadataImage,
    ) -> Result<Vec<Collection>, OwnerError> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let listed = match listed {
            Some(listed) => listed,
            None => tier.store.partitions(image.partition_count()).await?,
        };
        let kept = tier.store.expire_backups(number, image).await?;
        // Only the image of this backup is known to be newer than the listing.
        assert_eq!(kept.last(), Some(&number), "new topics do not count as deleted");
        assert!(kept.len() >= tiering.remote.limits.backups_kept, "all kept backups count");
        let plan = tier.store.plan_collection(&kept, image.bucket().sequence, listed).await?;
        // A missing mount has no partitions either.
        tier.store.check_not_empty().await?;
        Ok(plan)
    }

    async fn delete(&self, plan: Vec<Collection>, image: &MetadataImage) -> Result<(), Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let plan = plan.into_iter().take_while(|_| self.may_delete(&tiering.metadata.image()));
        let collecting = stream::iter(plan)
            .map(|collection| async move { (collection, tier.store.collect(collection).await) });
        let outcomes: Vec<_> = collecting.buffer_unordered(COLLECTIONS_MAX).collect().await;
        // A missing mount has no objects to delete.
        tier.store.check_not_empty().await.map_err(Failure::of_cluster)?;
        for (collection, outcome) in &outcomes {
            self.schedule.change(|schedule| schedule.on_collected(*collection, outcome.is_ok()));
        }
        // The next step repeats the others.
        if outcomes.iter().any(|(_, outcome)| outcome.is_ok()) {
            return Ok(());
        }
        let errors =
            outcomes.into_iter().filter_map(|(it, outcome)| Some((it.name, outcome.err()?)));
        let Some((name, error)) = errors.min_by_key(|(_, error)| error.is_damage()) else {
            return Ok(());
        };
        Err(judge(Failure::of_stored(image, name, &error), &error))
    }
}

/// Damage that only an old backup leads to ends when that expires, and the audit reports all other damage.
fn judge(failure: Failure, error: &RemoteError) -> Failure {
    failure.warning_if(error.is_damage())
}
