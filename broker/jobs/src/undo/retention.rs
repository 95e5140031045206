//! Applies a shortened retention to the partitions that this broker leads, while it can be undone.
//!
//! The logs and the bucket still follow the former retention. This job finds what the new one would
//! remove, and the controller hides that from clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_metadata::{MetadataImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::history::RetentionLimits;
use varve_protocol::messages::alter_history::{HistoryEdit, PartitionTrim};
use varve_protocol::vocabulary::{MonotonicMs, Offset, TimestampMs, TopicId};
use varve_runtime::clock;
use varve_tier::{RemotePartition, Retention};

use super::scope::Undo;
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

/// The last check of a topic.
#[derive(Clone, Copy, Debug)]
struct Check {
    limits: RetentionLimits,
    at: MonotonicMs,
}

pub(crate) struct HideExpired {
    undo: Arc<Undo>,
    checks: BTreeMap<TopicId, Check>,
}

impl Job for HideExpired {
    type Scope = Undo;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "apply a shortened retention";
    const INTERVAL: Duration = Duration::from_millis(500);
    const STEP_TIME_MAX: Duration = Duration::from_mins(10);

    fn start(undo: Arc<Undo>, _: EachBroker) -> Self {
        Self { undo, checks: BTreeMap::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let undo = &*self.undo;
        let image = undo.metadata.image();
        if image.history().count() == 0 {
            return Ok(Progress::Idle);
        }
        if !undo.cleanup.is_allowed(&image) {
            return Ok(Progress::Paused);
        }
        let layers = undo.metadata.layers(&image);
        let interval_ms = layers.broker_integer("log.retention.check.interval.ms");
        let before = std::mem::take(&mut self.checks);
        let mut result = Ok(Progress::Idle);
        for topic in image.stored_topics().filter(|topic| !topic.former_retentions.is_empty()) {
            let limits = layers.topic_values(&topic.configs).retention_limits();
            if topic.former_retentions.iter().all(|former| limits.covers(former.limits)) {
                continue;
            }
            let now = clock::monotonic();
            let is_fresh = |check: &&Check| check.limits == limits && now - check.at < interval_ms;
            let checked = match before.get(&topic.id).filter(is_fresh) {
                Some(check) => Ok(Some(*check)),
                None => hide_expired(undo, &image, topic, limits).await,
            };
            match checked {
                Ok(check) => self.checks.extend(check.map(|check| (topic.id, check))),
                Err(failure) => result = Err(failure),
            }
        }
        result
    }
}

/// `None` if the check has to be repeated, because the clock may be wrong or a replica does not lead yet.
async fn hide_expired(
    undo: &Undo,
    image: &MetadataImage,
    topic: &TopicImage,
    limits: RetentionLimits,
) -> Result<Option<Check>, Failure> {
    let metadata = &undo.metadata;
    let at = clock::monotonic();
    // Nothing expires by a clock that may be wrong.
    let is_clock_trusted = metadata.allows_expiry();
    let applied = if is_clock_trusted { limits } else { RetentionLimits { ms: -1, ..limits } };
    let mut result = Ok(is_clock_trusted.then_some(Check { limits, at }));
    let mut partitions = Vec::new();
    for name in topic.topic_id_partitions() {
        let is_own =
            image.partition(&name).is_some_and(|known| known.leader == Some(metadata.broker_id()));
        let Some(handle) = undo.partitions.get(&name).filter(|_| is_own) else { continue };
        // The next step finds it as the leader, unless health reports why it is none.
        if !handle.is_leader() {
            result = result.map(|_| None);
            continue;
        }
        let leader_epoch = handle.leader_epoch();
        match expired_end(undo, &handle, applied, metadata.now().wall).await {
            Ok(end) if end > handle.first_offset() => {
                // The log may have changed since, but only in a later epoch.
                partitions.push(PartitionTrim { leader_epoch, ..partition_trim(&handle, end) });
            }
            Ok(_) => {}
            Err(error) => result = Err(Failure::of_partition(&topic.name, name.partition, error)),
        }
    }
    if !partitions.is_empty() {
        let edit = HistoryEdit::Expire { topic_id: topic.id, limits, partitions };
        undo.edit_history(edit).await?;
    }
    result
}

/// The end of the committed records that these limits remove, from both tiers.
async fn expired_end(
    undo: &Undo,
    handle: &PartitionHandle,
    limits: RetentionLimits,
    now: TimestampMs,
) -> Result<Offset, String> {
    let at = handle.remote();
    let visible = RemotePartition { log: at.log.starting_at(handle.first_offset()), ..at };
    if visible.log.has_records() {
        let local_bytes = handle.reader().segment_bytes_from(at.log.end);
        let retention = Retention {
            oldest: (limits.ms >= 0).then(|| TimestampMs(now.0.saturating_sub(limits.ms))),
            remote_bytes_max: u64::try_from(limits.bytes)
                .ok()
                .map(|all| all.saturating_sub(local_bytes)),
        };
        let tier = undo.remote.tier().ok_or("the bucket is not open")?;
        let store = tier.store.clone();
        let plan = tier.run(async move { store.plan_retention(&visible, retention).await }).await;
        let log = plan.map_err(|error| error.to_string())?.log;
        if log.has_records() {
            return Ok(log.log_start);
        }
    }
    let local_end = handle.reader().end_beyond(limits, handle.high_watermark(), now);
    Ok(local_end.max(visible.log.end))
}

/// Describes the records below `end` that clients can still read.
pub fn partition_trim(handle: &PartitionHandle, end: Offset) -> PartitionTrim {
    let start = handle.first_offset().min(end);
    let count = |from: Offset, to: Offset| u128::from((to - from).max(0).unsigned_abs());
    let share = |bytes: u64, part: u128, all: u128| {
        u64::try_from(u128::from(bytes) * part / all.max(1)).unwrap_or(u64::MAX)
    };
    let local = handle.reader();
    let local_start = handle.log_start();
    let local_bytes = match local.bytes_from(start).saturating_sub(local.bytes_from(end)) {
        // No entry of the index is between the two offsets.
        0 => share(
            local.bytes_from(start),
            count(start.max(local_start), end),
            count(start.max(local_start), handle.log_end()),
        ),
        bytes => bytes,
    };
    // The bucket has only one size for all its records.
    let uploaded = handle.remote().log;
    let remote_bytes = share(
        uploaded.size_bytes,
        count(start, end.min(local_start)),
        count(uploaded.log_start, uploaded.end),
    );
    PartitionTrim {
        partition: handle.partition().partition,
        leader_epoch: handle.leader_epoch(),
        start,
        end,
        bytes: local_bytes.saturating_add(remote_bytes),
    }
}
