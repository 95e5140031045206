//! Looks for missing and corrupt objects. Replicas then keep their copies of those records.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_controller::SetLostOffsets;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_tier::schedule::{Audited, Schedule};
use varve_tier::{RemoteError, RemotePartition};

use super::scope::{OpenBucket, SharedSchedule, Tiering};
use crate::failures::Failure;
use crate::remote::Tier;
use crate::runner::{Controller, Job, Progress};

/// The partitions that are listed at once.
const LISTINGS_MAX: usize = 8;
/// The missing objects of a partition that the log names.
const LOGGED_MAX: usize = 20;

pub(crate) struct Audit {
    bucket: Arc<OpenBucket>,
    schedule: SharedSchedule,
}

impl Job for Audit {
    type Scope = OpenBucket;
    type Place = Controller;
    const ACTIVITY: &'static str = "list the objects in the bucket";
    const INTERVAL: Duration = Duration::from_millis(500);
    /// It downloads the segments of a lost range, within the rate limit.
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, _: Controller) -> Self {
        let schedule = bucket.tiering.schedule();
        // An interrupted step of this term has left partitions out.
        schedule.change(Schedule::want_audit);
        Self { schedule, bucket }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let image = tiering.metadata.committed();
        let step = self.schedule.change(|schedule| {
            let topics = image.stored_topics();
            let partitions =
                topics.flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
            let pointers = partitions.map(|(name, partition)| (name, partition.remote));
            schedule.choose_audit(image.bucket().sequence, pointers)
        });
        let Some(step) = step else { return Ok(Progress::Idle) };
        let audits = stream::iter(step.partitions.clone())
            .map(|name| async move { (name, audit(tiering, tier, name).await) });
        let audits: Vec<_> = audits.buffer_unordered(LISTINGS_MAX).collect().await;
        let results =
            audits.iter().map(|(name, result)| (*name, result.clone().unwrap_or(Audited::Failed)));
        self.schedule.change(|schedule| schedule.on_audited(&step, results));
        match audits.into_iter().find_map(|(name, result)| Some((name, result.err()?))) {
            Some((name, error)) => Err(Failure::of_stored(&image, name, error)),
            None => Ok(Progress::Made),
        }
    }
}

async fn audit(tiering: &Tiering, tier: &Tier, name: TopicIdPartition) -> Result<Audited, String> {
    let image = tiering.metadata.committed();
    let Some(partition) = image.partition(&name).filter(|partition| partition.remote.has_records())
    else {
        return Ok(Audited::Skipped);
    };
    let at = RemotePartition { name, leader_epoch: partition.leader_epoch, log: partition.remote };
    let mut missing = tier.store.audit(&at).await.map_err(|error| error.to_string())?;
    missing.extend(narrow_damage(tiering, tier, &at).await?);
    // After so many backups, the objects of this pointer may have become garbage.
    let backups = tiering.metadata.committed().bucket().sequence - image.bucket().sequence;
    if !missing.is_empty() && backups >= tiering.remote.limits.backups_kept as u64 {
        return Ok(Audited::Skipped);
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
        tiering
            .metadata
            .submit(SetLostOffsets { name, replaced_at: at.log.replaced_at, verified, lost })
            .await
            .map_err(|error| error.to_string())?;
    }
    Ok(Audited::Listed(at.log.manifest))
}

/// A listing does not show whether corrupt objects have been put right. So this verifies the lost range from both sides, up
/// to a damaged segment, and returns what is left.
async fn narrow_damage(
    tiering: &Tiering,
    tier: &Tier,
    at: &RemotePartition,
) -> Result<Option<(RemoteError, Range<Offset>)>, String> {
    let verify = async |offset| {
        // A cache can have an intact copy of a corrupt manifest or index.
        let store = &tiering.remote.open_again(&tier.url)?.store;
        let verified = store.verify_segment(at, offset).await.map_err(|error| error.to_string())?;
        if verified.end <= offset || verified.start > offset.max(at.log.log_start) {
            return Err(format!("the manifest has no segment with offset {offset}"));
        }
        Ok(verified)
    };
    let mut rest = at.log.lost();
    while !rest.is_empty() {
        let first = verify(rest.start).await?;
        let Some(error) = first.damage else {
            rest.start = first.end;
            continue;
        };
        while rest.end > first.end {
            let last = verify(Offset(rest.end.0 - 1)).await?;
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
