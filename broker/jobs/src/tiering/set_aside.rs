//! Deletes the uploaded records that a replica has set aside when it was removed or started anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_partition::metadata_lease;
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::{clock, spawn};
use varve_storage::{SetAsideItem, SetAsideReason, find_set_aside};
use varve_tier::RemotePartition;

use super::local_copies::{check_uploaded, explain};
use super::scope::{CHECKS_MAX, OpenBucket, Tiering};
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

const ITEM_AGE_MS_MIN: i64 = 2_000;
const _: () = assert!(ITEM_AGE_MS_MIN > metadata_lease::DURATION_MS);

pub(crate) struct RemoveSetAside {
    bucket: Arc<OpenBucket>,
    /// When each item was first found.
    listed: BTreeMap<String, MonotonicMs>,
}

impl Job for RemoveSetAside {
    type Scope = OpenBucket;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "delete the uploaded records of a removed replica";
    const INTERVAL: Duration = Duration::from_secs(2);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Self::INTERVAL);
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, _: EachBroker) -> Self {
        Self { bucket, listed: BTreeMap::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let tiering = &self.bucket.tiering;
        let leased_at = clock::monotonic();
        let is_urgent = tiering.vitals.is_space_low() && tiering.metadata.lease().holds(leased_at);
        if !tiering.cleanup.is_allowed(&tiering.metadata.image()) && !is_urgent {
            return Ok(Progress::Paused);
        }
        let disk = tiering.disk.clone();
        let items = spawn::blocking(move || {
            find_set_aside(&disk, |reason| reason == SetAsideReason::Uploaded)
        });
        let mut items = items.await.map_err(Failure::of_cluster)?;
        // A new item can have records beyond the pointer that this broker knows. Some time later, the
        // lease shows that the metadata is newer than the item.
        let now = clock::monotonic();
        let before = std::mem::take(&mut self.listed);
        for item in &items {
            self.listed.insert(item.name.clone(), before.get(&item.name).copied().unwrap_or(now));
        }
        items.retain(|item| leased_at - self.listed[&item.name] >= ITEM_AGE_MS_MIN);
        let checks = stream::iter(items).map(|item| remove(&self.bucket, item));
        let results: Vec<_> = checks.buffer_unordered(CHECKS_MAX).collect().await;
        results.into_iter().collect::<Result<(), _>>().map(|()| Progress::Idle)
    }
}

async fn remove(bucket: &OpenBucket, item: SetAsideItem) -> Result<(), Failure> {
    let tiering = &bucket.tiering;
    let Some((topic, at)) = intact_pointer(tiering, &item) else { return Ok(()) };
    let failed = |error: String| Failure::of_partition(&topic, at.name.partition, error);
    let start = item.base_offset().unwrap_or(at.log.log_start);
    check_uploaded(bucket, &at, start..at.log.end)
        .await
        .map_err(|error| failed(explain(&error)))?;
    // A verification may have found damage in the meantime.
    if intact_pointer(tiering, &item).is_none() {
        return Ok(());
    }
    let disk = tiering.disk.clone();
    spawn::blocking(move || item.remove(&disk)).await.map_err(|error| failed(error.to_string()))
}

/// The topic of an item, and the pointer that should have its records. `None` if that has known damage.
fn intact_pointer(tiering: &Tiering, item: &SetAsideItem) -> Option<(String, RemotePartition)> {
    let name = item.partition()?;
    let image = tiering.metadata.image();
    let topic = image.stored_topic(name.topic_id).filter(|topic| topic.is_tiered())?;
    let known =
        topic.partition(name.partition).filter(|partition| partition.remote.lost().is_empty())?;
    let at = RemotePartition { name, leader_epoch: known.leader_epoch, log: known.remote };
    Some((topic.name.to_string(), at))
}
