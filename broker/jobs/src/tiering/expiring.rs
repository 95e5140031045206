//! Finds the restored topics whose retention would delete records before an operator has looked at them.

use std::collections::BTreeSet;
use std::future::ready;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_metadata::TopicImage;
use varve_metadata::topic_config::ConfigLayers;
use varve_protocol::history::RetentionLimits;
use varve_protocol::vocabulary::{TimestampMs, TopicId};
use varve_tier::{RemoteError, RemotePartition, Store};

/// The time that an operator gets.
const LOOK_MS: i64 = 24 * 3_600_000;
/// The manifests that are downloaded at once.
const LOOKUPS_MAX: usize = 128;

/// A partition in a backup, and the retention that it gets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retained {
    at: RemotePartition,
    limits: RetentionLimits,
}

/// What a restore brings back of each partition.
pub(super) fn restorable_partitions(topic: &TopicImage) -> Vec<RemotePartition> {
    let partitions = topic.topic_id_partitions().zip(&topic.partitions);
    let restorable = partitions.map(|(name, partition)| RemotePartition {
        name,
        leader_epoch: partition.leader_epoch,
        log: partition.restorable(),
    });
    restorable.collect()
}

/// A mirror deletes only what its source has deleted.
pub(super) fn retained_partitions(topic: &TopicImage, layers: &ConfigLayers<'_>) -> Vec<Retained> {
    let limits = layers.topic_values(&topic.configs).retention_limits();
    let mut partitions = restorable_partitions(topic);
    partitions.retain(|at| at.log.has_records() && !topic.is_internal && !topic.is_mirror());
    partitions.into_iter().map(|at| Retained { at, limits }).collect()
}

pub(super) async fn find_expiring(
    store: &Store,
    partitions: Vec<Retained>,
    now: TimestampMs,
) -> Result<BTreeSet<TopicId>, RemoteError> {
    let checks = stream::iter(partitions).map(|partition| async move {
        Ok(loses_records(store, partition, now).await?.then_some(partition.at.name.topic_id))
    });
    checks.buffer_unordered(LOOKUPS_MAX).try_filter_map(|id| ready(Ok(id))).try_collect().await
}

async fn loses_records(
    store: &Store,
    Retained { at, limits }: Retained,
    now: TimestampMs,
) -> Result<bool, RemoteError> {
    if u64::try_from(limits.bytes).is_ok_and(|bytes_max| at.log.size_bytes > bytes_max) {
        return Ok(true);
    }
    if limits.ms < 0 {
        return Ok(false);
    }
    match store.next_segments(&at, at.log.log_start).await {
        // The age is unknown, and a repair may bring the records back.
        Err(error) if error.is_damage() => Ok(true),
        segments => Ok(segments?[0].newest.0.saturating_add(limits.ms) < now.0 + LOOK_MS),
    }
}
