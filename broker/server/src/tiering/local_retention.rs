//! Deletes the local copies of uploaded records. A bucket can lose objects after their upload, so each replica
//! first checks that their objects still exist. It also checks the owner of the bucket, because another cluster would
//! delete the objects that it does not need.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::{Mutex, Semaphore};
use varve_partition::metadata_lease;
use varve_protocol::condition::BucketActivity;
use varve_protocol::vocabulary::{MonotonicMs, Offset};
use varve_runtime::{clock, spawn};
use varve_storage::{SetAsideItem, SetAsideReason, find_set_aside};
use varve_tier::RemotePartition;
use varve_tier::backups::OwnerError;

use super::backups::check_newest_backup;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

/// How often the removed replicas are checked.
const SET_ASIDE_INTERVAL: Duration = Duration::from_secs(2);
const _: () = assert!(SET_ASIDE_INTERVAL.as_millis() > metadata_lease::DURATION_MS as u128);
/// The partitions that are checked at once.
const CHECKS_MAX: usize = 32;
/// How long all partitions share one check of the owner, which costs a listing.
const OWNER_CHECK_AGE_MS_MAX: i64 = 5_000;

/// A replica that is removed or starts anew sets its uploaded records aside. The monitor of that data reports the
/// items that stay, and errors of the disk.
pub(super) async fn remove_set_aside(deleter: &Deleter<'_>) {
    let broker = deleter.broker;
    let mut listed = BTreeSet::new();
    loop {
        tokio::time::sleep(SET_ASIDE_INTERVAL).await;
        let is_urgent =
            broker.vitals.is_space_low() && broker.metadata.lease().holds(clock::monotonic());
        if !broker.may_clean_up(&broker.metadata.image()) && !is_urgent {
            broker.remote.end(BucketActivity::DeleteSetAside);
            continue;
        }
        let disk = broker.disk.clone();
        let items = spawn::blocking(move || {
            find_set_aside(&disk, |reason| reason == SetAsideReason::Uploaded)
        });
        let mut items = items.await.unwrap_or_default();
        // A new item can have records beyond the pointer that this broker knows. One interval later,
        // the lease shows that the metadata is newer than the item.
        let earlier =
            std::mem::replace(&mut listed, items.iter().map(|item| item.name.clone()).collect());
        items.retain(|item| earlier.contains(&item.name));
        let checks = stream::iter(items).map(|item| deleter.check_and_remove(item));
        let results: Vec<_> = checks.buffer_unordered(CHECKS_MAX).collect().await;
        broker
            .remote
            .note(BucketActivity::DeleteSetAside, results.into_iter().collect::<Result<(), _>>());
    }
}

/// The topic of an item, and the pointer that should have its records. `None` if that has known damage.
fn intact_pointer(broker: &Broker, item: &SetAsideItem) -> Option<(String, RemotePartition)> {
    let name = item.partition()?;
    let image = broker.metadata.image();
    let topic = image.stored_topic(name.topic_id).filter(|topic| topic.is_tiered())?;
    let known =
        topic.partition(name.partition).filter(|partition| partition.remote.lost().is_empty())?;
    let at = RemotePartition { name, leader_epoch: known.leader_epoch, log: known.remote };
    Some((topic.name.to_string(), at))
}

/// What the checks of all partitions share.
pub(super) struct Deleter<'a> {
    broker: &'a Broker,
    tier: &'a Tier,
    turns: Semaphore,
    /// The last result, and its time. Held during a check.
    owner_check: Mutex<Option<(Result<(), OwnerError>, MonotonicMs)>>,
}

impl<'a> Deleter<'a> {
    pub(super) fn new(broker: &'a Broker, tier: &'a Tier) -> Self {
        Self { broker, tier, turns: Semaphore::new(CHECKS_MAX), owner_check: Mutex::default() }
    }

    async fn check_and_remove(&self, item: SetAsideItem) -> Result<(), Failure> {
        let Some((topic, at)) = intact_pointer(self.broker, &item) else { return Ok(()) };
        let start = item.base_offset().unwrap_or(at.log.log_start);
        self.check(&at, start..at.log.end)
            .await
            .map_err(|error| Failure::of_partition(&topic, at.name.partition, explain(&error)))?;
        // A verification may have found damage in the meantime.
        if intact_pointer(self.broker, &item).is_some() {
            let disk = self.broker.disk.clone();
            let _ = spawn::blocking(move || item.remove(&disk)).await;
        }
        Ok(())
    }

    pub(super) async fn check(
        &self,
        at: &RemotePartition,
        offsets: Range<Offset>,
    ) -> Result<(), OwnerError> {
        let _turn = self.turns.acquire().await;
        self.tier.store.check_objects(at, offsets).await?;
        let mut last = self.owner_check.lock().await;
        match &*last {
            Some((result, at)) if clock::monotonic() - *at < OWNER_CHECK_AGE_MS_MAX => {
                result.clone()
            }
            _ => last.insert((self.check_owner().await, clock::monotonic())).0.clone(),
        }
    }

    /// The metadata shows a takeover only after the controller's next attempt to write a backup.
    async fn check_owner(&self) -> Result<(), OwnerError> {
        let known = self.broker.metadata.committed().bucket().newest_backup;
        match self.tier.store.backup_numbers().await {
            Ok(numbers) if numbers.last() == Some(&known) => Ok(()),
            _ => check_newest_backup(self.broker, self.tier).await.map(drop),
        }
    }
}

pub(super) fn explain(error: &OwnerError) -> String {
    let advice = match error {
        OwnerError::Remote(error) if error.is_damage() => {
            "; check the endpoint or the mount, and then run varve cluster backup verify and varve cluster backup repair"
        }
        _ => "",
    };
    format!("{error}{advice}")
}
