//! Looks for missing and corrupt objects, while this broker is the controller. Replicas then keep their copies of those records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_controller::SetLostOffsets;
use varve_protocol::condition::BucketActivity;
use varve_protocol::messages::ManageBackupsResponse;
use varve_protocol::messages::commit_remote_logs::ObjectId;
use varve_protocol::messages::manage_backups::BackupDamage;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_runtime::clock;
use varve_tier::{RemoteError, RemotePartition};

use super::error::BackupError;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

/// Every so many collections and audits also list the partitions that have not changed.
pub(super) const FULL_EVERY: u64 = 24;
const TICK: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// The partitions that are listed at once.
const LISTINGS_MAX: usize = 8;
/// A request to verify begins no further segment after this time.
const VERIFY_MS_MAX: i64 = 2_000;
/// The missing objects of a partition that the log names.
const LOGGED_MAX: usize = 20;

/// A partition that has lost objects is listed after each backup, and others as often as garbage is collected. All are listed
/// after `wants_audit` is set.
pub(super) async fn run(broker: &Broker, tier: &Tier) {
    // `done` is the backup after which all due audits have succeeded.
    let mut audited = BTreeMap::<TopicIdPartition, ObjectId>::new();
    let mut done = None;
    loop {
        tokio::time::sleep(TICK).await;
        let image = broker.metadata.committed();
        let is_controller = broker.metadata.is_controller();
        let sequence = image.bucket().sequence;
        let kept = broker.remote.limits.backups_kept as u64;
        let has_begun =
            |period: u64| done.is_some_and(|done: u64| done / period < sequence / period);
        let lists_changed = has_begun(kept);
        if broker.remote.wants_audit.load(Ordering::SeqCst)
            || !is_controller
            || has_begun(kept * FULL_EVERY)
        {
            // In this order, so that a request never sees the result of the audit before it.
            broker.remote.is_audited.store(false, Ordering::SeqCst);
            broker.remote.wants_audit.store(false, Ordering::SeqCst);
            (audited, done) = Default::default();
            broker.remote.end(BucketActivity::Audit);
        }
        if !is_controller || done == Some(sequence) {
            continue;
        }
        audited.retain(|name, manifest| {
            let now = image.partition(name).map(|partition| partition.remote);
            now.is_some_and(|log| {
                log.lost().is_empty() && (!lists_changed || log.manifest == *manifest)
            })
        });
        let due: Vec<_> = image
            .stored_topics()
            .flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions))
            .filter(|(name, partition)| {
                partition.remote.has_records() && !audited.contains_key(name)
            })
            .map(|(name, _)| name)
            .collect();
        let audits =
            stream::iter(due).map(|name| async move { (name, audit(broker, tier, name).await) });
        let mut audits = audits.buffer_unordered(LISTINGS_MAX);
        let mut result = Ok(());
        while let Some((name, manifest)) = audits.next().await {
            match manifest {
                Ok(manifest) => audited.extend(manifest.map(|manifest| (name, manifest))),
                Err(error) => result = Err(Failure::of_stored(&image, name, error)),
            }
        }
        let has_failed = result.is_err();
        broker.remote.note(BucketActivity::Audit, result);
        if has_failed {
            tokio::time::sleep(RETRY_BACKOFF).await;
        } else {
            done = Some(sequence);
            broker.remote.is_audited.store(true, Ordering::SeqCst);
        }
    }
}

/// Returns the manifest whose objects were listed, if any.
async fn audit(
    broker: &Broker,
    tier: &Tier,
    name: TopicIdPartition,
) -> Result<Option<ObjectId>, String> {
    let image = broker.metadata.committed();
    let Some(partition) = image.partition(&name).filter(|partition| partition.remote.has_records())
    else {
        return Ok(None);
    };
    let at = RemotePartition { name, leader_epoch: partition.leader_epoch, log: partition.remote };
    let mut missing = tier.store.audit(&at).await.map_err(|error| error.to_string())?;
    missing.extend(narrow_damage(broker, tier, &at).await?);
    // After so many backups, the objects of this pointer may have become garbage.
    let backups = broker.metadata.committed().bucket().sequence - image.bucket().sequence;
    if !missing.is_empty() && backups >= broker.remote.limits.backups_kept as u64 {
        return Ok(None);
    }
    let offsets = missing.iter().map(|(_, offsets)| offsets.clone());
    let lost = offsets
        .reduce(|all, range| all.start.min(range.start)..all.end.max(range.end))
        .unwrap_or(Offset(0)..Offset(0));
    let verified = at.log.lost_start..at.log.lost_end;
    if lost != verified {
        for (error, offsets) in missing.iter().take(LOGGED_MAX) {
            tracing::error!(partition = %name, start = %offsets.start, end = %offsets.end, %error, "object in the bucket is missing or corrupt");
        }
        broker
            .metadata
            .submit(SetLostOffsets { name, replaced_at: at.log.replaced_at, verified, lost })
            .await
            .map_err(|error| error.to_string())?;
    }
    Ok(Some(at.log.manifest))
}

/// A listing does not show whether corrupt objects have been put right. So this verifies the lost range from both sides, up
/// to a damaged segment, and returns what is left.
async fn narrow_damage(
    broker: &Broker,
    tier: &Tier,
    at: &RemotePartition,
) -> Result<Option<(RemoteError, Range<Offset>)>, String> {
    let verify = async |offset| {
        // A cache can have an intact copy of a corrupt manifest or index.
        let store = &broker.remote.open_again(&tier.url)?.store;
        store.verify_segment(at, offset).await.map_err(|error| error.to_string())
    };
    let mut rest = at.log.lost();
    while !rest.is_empty() {
        let first = verify(rest.start).await?;
        assert!(first.end > rest.start, "a verification covers its offset");
        let Some(error) = first.damage else {
            rest.start = first.end;
            continue;
        };
        while rest.end > first.end {
            let last = verify(Offset(rest.end.0 - 1)).await?;
            assert!(last.start < rest.end, "a verification covers its offset");
            if last.damage.is_some() {
                break;
            }
            rest.end = last.start.max(first.end);
        }
        assert!(!rest.is_empty(), "replicas keep the records of a damaged segment");
        return Ok(Some((error, rest)));
    }
    Ok(None)
}

/// Downloads and checks the first segments of a pointer. If they are also those of the cluster, its replicas keep
/// their copies of damaged records from now on.
pub(crate) async fn verify(
    broker: &Broker,
    tier: &Tier,
    at: RemotePartition,
) -> Result<ManageBackupsResponse, BackupError> {
    let mut response =
        ManageBackupsResponse { next_offset: at.log.log_start, ..Default::default() };
    let began = clock::monotonic();
    while response.next_offset < at.log.end && clock::monotonic() - began < VERIFY_MS_MAX {
        let start = response.next_offset;
        let verified = tier.store.verify_segment(&at, response.next_offset).await?;
        response.next_offset = verified.end;
        response.verified_bytes += verified.size_bytes;
        response.damage.extend(verified.damage.map(|damage| BackupDamage {
            start,
            end: verified.end,
            reason: damage.to_string(),
            intact_count: verified.end.0 - verified.damage_end.0,
        }));
    }
    let is_own = broker.metadata.committed().bucket().usable_url() == Some(&tier.url);
    if is_own && let Some((first, last)) = response.damage.first().zip(response.damage.last()) {
        let verified = Offset(0)..Offset(0);
        let lost = first.start..last.end;
        broker
            .metadata
            .submit(SetLostOffsets {
                name: at.name,
                replaced_at: at.log.replaced_at,
                verified,
                lost,
            })
            .await?;
    }
    Ok(response)
}
