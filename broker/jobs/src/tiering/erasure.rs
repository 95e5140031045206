//! Erases purged records from the bucket. `varve_tier::erasure` explains the steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_budget::Owner;
use varve_controller::ConfirmBucketErasures;
use varve_metadata::{Erasure, MetadataImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::commit_remote_logs::ObjectId;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicId, TopicIdPartition};
use varve_runtime::clock;
use varve_tier::RemotePartition;
use varve_tier::erasure::{ErasedObjects, RemotePrefix};
use varve_tier::origins::Origin;

use super::backups::{back_up, back_up_now, check_newest_backup};
use super::commits::commit;
use super::error::BackupError;
use super::scope::{OpenBucket, Tiering};
use crate::failures::Failure;
use crate::remote::Tier;
use crate::runner::{Controller, Job, Leader, LeaderJob, Progress};

/// How long a request searches the backups. After that, the erasure searches them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Uploads start once in a tick, so a much shorter interval finds the gap between two of them.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A leader checks an unchanged pointer again after this time, in case the store was wrong.
const CHECK_AGE_MS_MAX: i64 = 10_000;

/// Replaces the first segment of a partition, if that has purged records.
pub(crate) struct RewriteSegment {
    bucket: Arc<OpenBucket>,
    handle: PartitionHandle,
    /// At that time, this manifest led to no record below the offset.
    checked: Option<((ObjectId, Offset), MonotonicMs)>,
}

/// Deletes the objects with purged records, once all brokers have erased theirs.
pub(crate) struct EraseObjects {
    bucket: Arc<OpenBucket>,
    /// The partition whose leader the last step has waited for.
    awaited: Option<TopicIdPartition>,
    /// The copies that no restore can commit any more. Each proof of that costs a backup.
    ended_copies: BTreeSet<TopicId>,
}

/// What the controller finds for one erasure.
enum Prefixes {
    Found(Vec<RemotePrefix>),
    /// The leader of this partition has to replace its first segment.
    Awaited(TopicIdPartition),
}

impl Job for RewriteSegment {
    type Scope = OpenBucket;
    type Place = Leader;
    const ACTIVITY: &'static str = "erase purged records from an object";
    const INTERVAL: Duration = Duration::from_millis(250);
    /// It waits for an upload of the partition, and both have a rate limit.
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, Leader(handle): Leader) -> Self {
        Self { bucket, handle, checked: None }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let image = tiering.metadata.image();
        let name = self.handle.partition();
        let erasure =
            image.history().erasure(name.topic_id).filter(|known| !known.is_bucket_erased);
        let index = usize::try_from(name.partition.0).unwrap_or(usize::MAX);
        let Some(prefix) = erasure.and_then(|erasure| erasure.prefixes.get(index)) else {
            return Ok(Progress::Idle);
        };
        if !may_erase(&self.bucket, &image) {
            return Ok(Progress::Paused);
        }
        let state = (self.handle.pointer().log.manifest, prefix.end);
        let now = clock::monotonic();
        if self.checked.is_none_or(|(known, at)| known != state || now - at >= CHECK_AGE_MS_MAX) {
            let rewritten = rewrite_segment(tiering, tier, &self.handle, prefix.end).await;
            rewritten.map_err(|error| Failure::of_stored(&image, name, error))?;
            self.checked = Some((state, clock::monotonic()));
        }
        Ok(Progress::Idle)
    }
}

impl LeaderJob for RewriteSegment {
    const STEPS_MAX: usize = 2;
    const SCAN_INTERVAL: Duration = Self::INTERVAL;

    fn partitions(bucket: &OpenBucket) -> Vec<TopicIdPartition> {
        let image = bucket.tiering.metadata.image();
        let prefixes = unfinished(&image).flat_map(|erasure| erasure.partitions(&image));
        prefixes.filter(|(_, _, prefix)| prefix.end > Offset(0)).map(|(name, ..)| name).collect()
    }
}

impl Job for EraseObjects {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "erase purged records from the bucket";
    const INTERVAL: Duration = Duration::from_millis(250);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Duration::from_secs(1));
    /// It reads the first bytes of each object of the topic, and writes backups again.
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        Self { bucket, awaited: None, ended_copies: BTreeSet::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let image = tiering.metadata.committed();
        // A broker that has not erased its own copies reports that itself.
        let is_running = |id: &_| image.broker(*id).is_some_and(|broker| !broker.is_fenced);
        let due: Vec<_> =
            unfinished(&image).filter(|erasure| !erasure.brokers.iter().any(is_running)).collect();
        if due.is_empty() {
            return Ok(Progress::Idle);
        }
        if !may_erase(&self.bucket, &image) {
            return Ok(Progress::Paused);
        }
        // One erasure must not delay the others.
        let mut ready = Vec::new();
        let mut awaited = None;
        let mut failure = None;
        for erasure in due {
            match find_prefixes(tier, &image, erasure).await {
                Ok(Prefixes::Found(prefixes)) => ready.push((erasure, prefixes)),
                Ok(Prefixes::Awaited(name)) => awaited = awaited.or(Some(name)),
                Err(error) => failure = Some(error),
            }
        }
        if !ready.is_empty() {
            let erased = erase(tiering, tier, &image, ready, &mut self.ended_copies).await;
            erased.map_err(Failure::of_cluster)?;
        }
        let before = std::mem::replace(&mut self.awaited, awaited);
        match (failure, awaited) {
            (Some(failure), _) => Err(failure),
            // The leader reports its own failures, and a rate limit can hold it back for long.
            (None, Some(name)) if image.partition(&name).is_some_and(|it| it.leader.is_some()) => {
                Ok(Progress::Paused)
            }
            (None, Some(name)) if before == awaited => {
                let cause = "it has no leader that could replace the object with those records";
                Err(Failure::of_stored(&image, name, cause).into_stall())
            }
            (None, _) => Ok(Progress::Idle),
        }
    }
}

/// Whether a backup has a topic with this name that the cluster no longer stores. Also true if the search fails or times out.
pub async fn may_have_former_topics(tiering: &Tiering, owner: &Owner, name: &str) -> bool {
    let Some(tier) = tiering.remote.tier() else { return tiering.remote.url().is_some() };
    let image = tiering.metadata.committed();
    let store = Arc::clone(&tier.store);
    let name = name.to_owned();
    let searching = async {
        let _turn = tiering.remote.inspections.acquire(owner).await;
        tier.run(async move { store.find_former_topics(&BTreeSet::from([&*name]), &image).await })
            .await
    };
    !matches!(timeout(SEARCH_TIMEOUT, searching).await, Ok(Ok(found)) if found.is_empty())
}

/// What the bucket shows about the records that an erasure does not reach.
#[derive(Debug, Default)]
pub struct BucketRemains {
    /// Whether the store keeps deleted objects.
    pub has_versions: bool,
    pub origins: Vec<Origin>,
}

/// `None` if the bucket fails or is slow.
pub async fn find_remains(tiering: &Tiering, owner: &Owner) -> Option<BucketRemains> {
    let Some(tier) = tiering.remote.tier() else {
        return tiering.remote.url().is_none().then(BucketRemains::default);
    };
    let store = Arc::clone(&tier.store);
    let searching = async {
        let _turn = tiering.remote.inspections.acquire(owner).await;
        let finding = tier.run(async move {
            let has_versions = store.keeps_deleted().await.ok()?;
            Some(BucketRemains { has_versions, origins: store.origins().await.ok()? })
        });
        finding.await
    };
    timeout(SEARCH_TIMEOUT, searching).await.ok()?
}

fn unfinished(image: &MetadataImage) -> impl Iterator<Item = &Erasure> {
    image.history().erasures().filter(|erasure| !erasure.is_bucket_erased)
}

fn may_erase(bucket: &OpenBucket, image: &MetadataImage) -> bool {
    bucket.is_usable(image) && bucket.tiering.cleanup.is_allowed(image)
}

async fn rewrite_segment(
    tiering: &Tiering,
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
        match tiering.state.upload_turns.try_take(handle.partition()) {
            Some(turn) => break turn,
            None => sleep(TURN_POLL_INTERVAL).await,
        }
    };
    let at = handle.pointer();
    let rewritten = store.rewrite_first_segment(&at, end, tiering.metadata.now().wall).await;
    let log = rewritten.map_err(|error| error.to_string())?;
    let committed = commit(&tiering.controller, &[at.commit(log)]).await.remove(0);
    committed.map_err(|code| code.message().to_owned())
}

async fn erase(
    tiering: &Tiering,
    tier: &Tier,
    image: &MetadataImage,
    ready: Vec<(&Erasure, Vec<RemotePrefix>)>,
    ended_copies: &mut BTreeSet<TopicId>,
) -> Result<(), BackupError> {
    let mut erasures = Vec::new();
    let mut objects = ErasedObjects::default();
    let mut names = BTreeSet::new();
    for (erasure, prefixes) in ready {
        objects.prefixes.extend(prefixes);
        objects.topics.extend(erasure.is_whole(image).then_some(erasure.topic_id));
        if erasure.is_by_name {
            names.insert(erasure.name.as_str());
        }
        erasures.push(erasure.clone());
    }
    // A backup that has begun with older pointers must not arrive afterwards. Writing one for each
    // purge would make all others expire.
    if check_newest_backup(tiering, tier).await? < image.bucket().sequence {
        back_up(tiering, image.bucket().sequence).await?;
    }
    if !erase_failed_copies(tiering, tier, &erasures, ended_copies).await? {
        return Ok(());
    }
    let former = tier.store.find_former_topics(&names, image).await?;
    // The others have erasures of their own, which keep each backup complete at all times.
    objects.former_topics =
        former.into_iter().filter(|id| image.history().erasure(*id).is_none()).collect();
    tier.store.erase(&objects, image.bucket().sequence).await?;
    // A missing mount has no objects to delete.
    tier.store.check_not_empty().await?;
    tiering.metadata.submit(ConfirmBucketErasures(erasures)).await?;
    Ok(())
}

/// Deletes the objects of all restores that have left no topic. Returns false while one of an erased topic runs.
async fn erase_failed_copies(
    tiering: &Tiering,
    tier: &Tier,
    erasures: &[Erasure],
    ended_copies: &mut BTreeSet<TopicId>,
) -> Result<bool, BackupError> {
    let origins = tier.store.origins().await?;
    let running = tiering.state.topic_restores.running();
    if let Some(origin) = origins.iter().find(|origin| Some(origin.copy) == running)
        && erasures.iter().any(|erasure| {
            erasure.topic_id == origin.source
                || (erasure.is_by_name && origin.has_source_name(&erasure.name))
        })
    {
        return Ok(false);
    }
    let is_unknown = |copy: &TopicId| {
        Some(*copy) != running && tiering.metadata.committed().stored_topic(*copy).is_none()
    };
    let mut gone: BTreeSet<_> =
        origins.iter().map(|origin| origin.copy).filter(is_unknown).collect();
    if !gone.is_empty() {
        gone = &gone - &tier.store.backed_up_topics().await?;
    }
    if !gone.is_subset(ended_copies) {
        // Only a commit proves that no other controller has begun these restores, and that none is committed late.
        back_up_now(tiering).await?;
        gone.retain(is_unknown);
        ended_copies.clone_from(&gone);
    }
    tier.store.delete_copies(&origins, &gone).await?;
    Ok(true)
}

async fn find_prefixes(
    tier: &Tier,
    image: &MetadataImage,
    erasure: &Erasure,
) -> Result<Prefixes, Failure> {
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
        let failed = |error| Failure::of_stored(image, name, error);
        if is_round_outdated
            || tier.store.leads_to_records_before(&at, prefix.end).await.map_err(failed)?
        {
            return Ok(Prefixes::Awaited(name));
        }
        if prefix.end > Offset(0) {
            prefixes.push(RemotePrefix { at, end: prefix.end, held_number, may_be_uploading });
        }
    }
    Ok(Prefixes::Found(prefixes))
}
