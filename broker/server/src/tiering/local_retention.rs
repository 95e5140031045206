//! Deletes the local copies of uploaded records. A bucket can lose objects after their upload, so each replica
//! first checks that their objects still exist. It also checks the owner of the bucket, because another cluster would
//! delete the objects that it does not need.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::MissedTickBehavior;
use varve_partition::shard::PartitionHandle;
use varve_protocol::condition::BucketActivity;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicIdPartition};
use varve_runtime::{clock, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{SetAsideItem, SetAsideReason, find_set_aside};
use varve_tier::RemotePartition;
use varve_tier::backups::OwnerError;

use super::backups::check_newest_backup;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const TICK: Duration = Duration::from_millis(250);
/// How often the removed replicas are checked.
const SET_ASIDE_INTERVAL: Duration = Duration::from_secs(2);
/// The partitions that are checked at once.
const CHECKS_MAX: usize = 32;
/// The pause before a check is repeated, after a failure or for the same records.
const REPEAT_BACKOFF_MS: i64 = 5_000;
/// How long all partitions share one check of the owner, which costs a listing.
const OWNER_CHECK_AGE_MS_MAX: i64 = 5_000;

/// The last check of a partition.
enum Check {
    Running { earlier: Option<OwnerError> },
    Passed { end: Offset, at: MonotonicMs },
    Failed { error: OwnerError, at: MonotonicMs },
}

impl Check {
    /// Whether the next check, for the records before `wanted`, can start.
    fn allows_next(&self, wanted: Offset, now: MonotonicMs) -> bool {
        match self {
            Self::Running { .. } => false,
            Self::Passed { end, .. } if *end < wanted => true,
            Self::Passed { at, .. } | Self::Failed { at, .. } => now - *at >= REPEAT_BACKOFF_MS,
        }
    }

    fn error(&self) -> Option<&OwnerError> {
        match self {
            Self::Running { earlier } => earlier.as_ref(),
            Self::Passed { .. } => None,
            Self::Failed { error, .. } => Some(error),
        }
    }
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    let turns = Semaphore::new(CHECKS_MAX);
    let deleter = Deleter { broker: &broker, tier: &tier, turns, owner_check: Mutex::default() };
    tokio::select! {
        biased;
        () = apply_retention(&deleter) => {}
        () = remove_set_aside(&deleter) => {}
    }
}

async fn apply_retention(deleter: &Deleter<'_>) {
    let Deleter { broker, tier, .. } = *deleter;
    let mut checks = BTreeMap::<_, Check>::new();
    let mut running = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some((name, check)) = running.next() => {
                checks.insert(name, check);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let image = broker.metadata.image();
        let now = clock::monotonic();
        let mut failure = None;
        let is_owner = image.bucket().usable_url() == Some(&tier.url);
        let mut before = std::mem::take(&mut checks);
        for topic in image.topics().filter(|topic| topic.is_tiered()) {
            for handle in topic
                .topic_id_partitions()
                .filter_map(|partition| broker.partitions.get(&partition))
            {
                let name = handle.partition();
                let log_start = handle.remote().log.log_start;
                // These records are deleted in both tiers.
                if log_start > handle.log_start() {
                    handle.delete_locally(log_start);
                }
                let end = choose_end(&handle, broker.vitals.is_space_low()).filter(|_| is_owner);
                let Some(end) = end else { continue };
                let last = before.remove(&name);
                let earlier = last.as_ref().and_then(Check::error).cloned();
                failure = failure.or_else(|| Some(explain(&topic.name, name, earlier.as_ref()?)));
                let check =
                    last.filter(|check| !check.allows_next(end, now)).unwrap_or_else(|| {
                        running.push(deleter.check_and_delete(handle, end));
                        Check::Running { earlier }
                    });
                checks.insert(name, check);
            }
        }
        checks
            .extend(before.into_iter().filter(|(_, check)| matches!(check, Check::Running { .. })));
        broker.remote.note(BucketActivity::DeleteLocalCopies, failure.map_or(Ok(()), Err));
    }
}

/// A replica that is removed or starts anew sets its uploaded records aside. The monitor of that data reports the
/// items that stay, and errors of the disk.
async fn remove_set_aside(deleter: &Deleter<'_>) {
    let broker = deleter.broker;
    loop {
        tokio::time::sleep(SET_ASIDE_INTERVAL).await;
        if !broker.may_clean_up(&broker.metadata.image()) && !broker.vitals.is_space_low() {
            broker.remote.end(BucketActivity::DeleteSetAside);
            continue;
        }
        let disk = broker.disk.clone();
        let items = spawn::blocking(move || {
            find_set_aside(&disk, |reason| reason == SetAsideReason::Uploaded)
        });
        let checks = stream::iter(items.await.unwrap_or_default())
            .map(|item| deleter.check_and_remove(item));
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
    let topic = image.topic_by_id(name.topic_id).filter(|topic| topic.is_tiered())?;
    let known =
        topic.partition(name.partition).filter(|partition| partition.remote.lost().is_empty())?;
    let at = RemotePartition { name, leader_epoch: known.leader_epoch, log: known.remote };
    Some((topic.name.to_string(), at))
}

/// The end of the uploaded records that a replica should delete, if there are any.
fn choose_end(handle: &PartitionHandle, is_space_low: bool) -> Option<Offset> {
    let log = handle.remote().log;
    let start = handle.log_start();
    let mut end = if is_space_low { log.end } else { handle.reader().expired_end() };
    if !sabotage::is_on(Sabotage::DeleteBeforeUpload) {
        end = end.min(log.deletable_end(start)).min(handle.high_watermark());
    }
    (end > start.max(log.log_start)).then_some(end)
}

/// What the checks of all partitions share.
struct Deleter<'a> {
    broker: &'a Broker,
    tier: &'a Tier,
    turns: Semaphore,
    /// The last result, and its time. Held during a check.
    owner_check: Mutex<Option<(Result<(), OwnerError>, MonotonicMs)>>,
}

impl Deleter<'_> {
    async fn check_and_delete(
        &self,
        handle: PartitionHandle,
        end: Offset,
    ) -> (TopicIdPartition, Check) {
        let result = self.check(&handle.remote(), handle.log_start()..end).await;
        let at = clock::monotonic();
        match result {
            Ok(()) if self.broker.vitals.is_space_low() => handle.delete_locally(end),
            Ok(()) => handle.allow_retention(end),
            Err(error) => return (handle.partition(), Check::Failed { error, at }),
        }
        (handle.partition(), Check::Passed { end, at })
    }

    async fn check_and_remove(&self, item: SetAsideItem) -> Result<(), Failure> {
        let Some((topic, at)) = intact_pointer(self.broker, &item) else { return Ok(()) };
        let start = item.base_offset().unwrap_or(at.log.log_start);
        self.check(&at, start..at.log.end)
            .await
            .map_err(|error| explain(&topic, at.name, &error))?;
        // A verification may have found damage in the meantime.
        if intact_pointer(self.broker, &item).is_some() {
            let disk = self.broker.disk.clone();
            let _ = spawn::blocking(move || item.remove(&disk)).await;
        }
        Ok(())
    }

    async fn check(&self, at: &RemotePartition, offsets: Range<Offset>) -> Result<(), OwnerError> {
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
            _ => check_newest_backup(self.broker, self.tier).await,
        }
    }
}

fn explain(topic: &str, name: TopicIdPartition, error: &OwnerError) -> Failure {
    let advice = match error {
        OwnerError::Remote(error) if error.is_damage() => {
            "; check the endpoint or the mount, and then run varve cluster backup now and varve cluster backup verify"
        }
        _ => "",
    };
    Failure::of_partition(topic, name.partition, format!("{error}{advice}"))
}
