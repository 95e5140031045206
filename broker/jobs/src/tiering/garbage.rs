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
        let Some(step) = self.schedule.read(Schedule::choose_garbage) else {
            return Ok(Progress::Idle);
        };
        let image = self.bucket.tiering.metadata.image();
        if !self.may_delete(&image) {
            return Ok(Progress::Paused);
        }
        match step {
            GarbageStep::Plan { number, listed } => match self.plan(number, listed, &image).await {
                Ok(plan) => {
                    self.schedule.change(|schedule| schedule.on_garbage_planned(number, plan))
                }
                Err(OwnerError::Remote(error)) => {
                    return Err(judge(Failure::of_cluster(&error), &error));
                }
                Err(error) => return Err(Failure::of_cluster(error)),
            },
            GarbageStep::Delete(plan) => self.delete(plan, &image).await?,
        }
        Ok(Progress::Made)
    }

    async fn until_due(&mut self) {
        self.schedule.until(|schedule| schedule.choose_garbage().is_some()).await;
    }
}

impl CollectGarbage {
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
        let mut collecting = collecting.buffer_unordered(COLLECTIONS_MAX);
        let mut result = Ok(());
        while let Some((collection, outcome)) = collecting.next().await {
            self.schedule.change(|schedule| schedule.on_collected(collection, outcome.is_ok()));
            if let Err(error) = outcome {
                result = Err(judge(Failure::of_stored(image, collection.name, &error), &error));
            }
        }
        result
    }
}

/// Damage that only an old backup leads to ends when that expires, and the audit reports all other damage.
fn judge(failure: Failure, error: &RemoteError) -> Failure {
    if error.is_damage() { failure.into_warning() } else { failure }
}
