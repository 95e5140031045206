//! Erases purged records from the bucket. `varve_tier::erasure` explains the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_budget::Owner;
use varve_controller::ConfirmBucketErasures;
use varve_metadata::{Erasure, MetadataImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::messages::commit_remote_logs::ObjectId;
use varve_protocol::vocabulary::{Offset, TopicId, TopicIdPartition};
use varve_tier::erasure::{ErasedObjects, RemotePrefix};
use varve_tier::{RemoteError, RemotePartition};

use super::backups::{back_up, check_newest_backup};
use super::commits::commit;
use super::error::BackupError;
use crate::broker::Broker;
use crate::remote::Tier;

const TICK: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How long a request searches the backups. After that, the erasure searches them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Uploads start once in a tick, so a much shorter interval finds the gap between two of them.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    tokio::join!(rewrite_segments(&broker, &tier), delete_objects(&broker, &tier));
}

/// Whether a backup has a topic with this name that the cluster no longer stores. Also true if the search fails or times out.
pub(crate) async fn may_have_former_topics(broker: &Broker, owner: &Owner, name: &str) -> bool {
    let Some(tier) = broker.remote.tier() else { return broker.remote.url().is_some() };
    let image = broker.metadata.committed();
    let store = Arc::clone(&tier.store);
    let name = name.to_owned();
    let searching = async {
        let _turn = broker.remote.inspections.acquire(owner).await;
        tier.run(async move { store.find_former_topics(&BTreeSet::from([&*name]), &image).await })
            .await
    };
    !matches!(timeout(SEARCH_TIMEOUT, searching).await, Ok(Ok(found)) if found.is_empty())
}

/// The erasures for which this broker may change the bucket now.
fn due_erasures<'a>(
    broker: &Broker,
    tier: &Tier,
    image: &'a MetadataImage,
) -> impl Iterator<Item = &'a Erasure> + use<'a> {
    let mut all = image.history().erasures().filter(|erasure| !erasure.is_bucket_erased).peekable();
    let may_change = all.peek().is_some()
        && image.bucket().usable_url() == Some(&tier.url)
        && broker.may_clean_up(image);
    all.filter(move |_| may_change)
}

/// On each leader.
async fn rewrite_segments(broker: &Broker, tier: &Tier) {
    // The manifests that lead to no record below an offset.
    let mut checked = BTreeMap::<TopicIdPartition, (ObjectId, Offset)>::new();
    loop {
        sleep(TICK).await;
        let image = broker.metadata.image();
        let before = std::mem::take(&mut checked);
        let mut failure = None;
        let partitions: Vec<_> = due_erasures(broker, tier, &image)
            .flat_map(|erasure| erasure.partitions(&image))
            .map(|(name, _, prefix)| (name, prefix.end))
            .filter(|(_, end)| *end > Offset(0))
            .collect();
        for (name, end) in partitions {
            let handle = broker.partitions.get(&name).filter(PartitionHandle::is_leader);
            let Some(handle) = handle else { continue };
            let state = (handle.pointer().log.manifest, end);
            let result = match before.get(&name) == Some(&state) {
                true => Ok(()),
                false => rewrite_segment(broker, tier, &handle, end).await,
            };
            match result {
                Ok(()) => _ = checked.insert(name, state),
                Err(error) => failure = Some((name, error)),
            }
        }
        if let Some((partition, error)) = failure {
            tracing::warn!(%partition, error, "failed to erase purged records from an object, retrying");
            sleep(RETRY_BACKOFF).await;
        }
    }
}

async fn rewrite_segment(
    broker: &Broker,
    tier: &Tier,
    handle: &PartitionHandle,
    end: Offset,
) -> Result<(), String> {
    let store = &tier.store;
    let has_records = store.leads_to_records_before(&handle.pointer(), end).await;
    if !has_records.map_err(|error| error.to_string())? {
        return Ok(());
    }
    let _turn = loop {
        match broker.remote.upload_turns.try_take(handle.partition()) {
            Some(turn) => break turn,
            None => sleep(TURN_POLL_INTERVAL).await,
        }
    };
    let at = handle.pointer();
    let rewritten = store.rewrite_first_segment(&at, end, broker.metadata.now().wall).await;
    let log = rewritten.map_err(|error| error.to_string())?;
    let committed = commit(broker, &[at.commit(log)]).await.remove(0);
    committed.map_err(|code| code.message().to_owned())
}

/// On the controller.
async fn delete_objects(broker: &Broker, tier: &Tier) {
    loop {
        sleep(TICK).await;
        if broker.metadata.is_controller()
            && let Err(error) = delete_due_objects(broker, tier).await
        {
            tracing::warn!(%error, "failed to erase purged records from the bucket, retrying");
            sleep(RETRY_BACKOFF).await;
        }
    }
}

async fn delete_due_objects(broker: &Broker, tier: &Tier) -> Result<(), BackupError> {
    let image = broker.metadata.committed();
    let is_running = |id: &_| image.broker(*id).is_some_and(|broker| !broker.is_fenced);
    let due: Vec<_> = due_erasures(broker, tier, &image)
        .filter(|erasure| !erasure.brokers.iter().any(is_running))
        .collect();
    let mut erasures = Vec::new();
    let mut objects = ErasedObjects::default();
    let mut names = BTreeSet::new();
    let mut failure = None;
    for erasure in due {
        match find_prefixes(tier, &image, erasure).await {
            Ok(Some(prefixes)) => {
                objects.prefixes.extend(prefixes);
                objects.topics.extend(erasure.is_whole(&image).then_some(erasure.topic_id));
                if erasure.is_by_name {
                    names.insert(erasure.name.as_str());
                }
                erasures.push(erasure.clone());
            }
            Ok(None) => {}
            // It must not delay the erasure of other topics.
            Err(error) => failure = Some(error),
        }
    }
    if !erasures.is_empty() {
        // A backup that has begun with older pointers must not arrive afterwards. Writing one for each
        // purge would make all others expire.
        if check_newest_backup(broker, tier).await? < image.bucket().sequence {
            back_up(broker, image.bucket().sequence).await?;
        }
        let former = tier.store.find_former_topics(&names, &image).await?;
        // The others have erasures of their own, which keep each backup complete at all times.
        objects.former_topics =
            former.into_iter().filter(|id| image.history().erasure(*id).is_none()).collect();
        tier.store.erase(&objects, image.bucket().sequence).await?;
        // A missing mount has no objects to delete.
        tier.store.check_not_empty().await?;
        broker.metadata.submit(ConfirmBucketErasures(erasures)).await?;
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}

/// `None` while a leader has to replace a first segment.
async fn find_prefixes(
    tier: &Tier,
    image: &MetadataImage,
    erasure: &Erasure,
) -> Result<Option<Vec<RemotePrefix>>, RemoteError> {
    let mut prefixes = Vec::new();
    let may_be_uploading = erasure.brokers.iter().any(|id| image.broker(*id).is_some());
    // A hold names only some of the topics that have lost records.
    let held = image.bucket().held.iter().filter(|held| held.topic_id != TopicId::ZERO);
    let held_number = held.map(|held| held.number).max().unwrap_or(0);
    let partitions: Vec<_> = erasure.partitions(image).collect();
    for (name, partition, prefix) in partitions {
        let at =
            RemotePartition { name, leader_epoch: partition.leader_epoch, log: partition.remote };
        let is_round_outdated = prefix.waits_for_leader(partition) && partition.leader.is_some();
        if is_round_outdated || tier.store.leads_to_records_before(&at, prefix.end).await? {
            return Ok(None);
        }
        if prefix.end > Offset(0) {
            prefixes.push(RemotePrefix { at, end: prefix.end, held_number, may_be_uploading });
        }
    }
    Ok(Some(prefixes))
}
