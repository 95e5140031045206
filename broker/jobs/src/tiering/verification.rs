//! Downloads and checks the objects of partitions, for one request of `varve cluster backup verify`.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_controller::SetLostOffsets;
use varve_protocol::messages::manage_backups::{BackupDamage, UnverifiedLog, VerifiedLog};
use varve_protocol::vocabulary::{
    LeaderEpoch, MonotonicMs, Offset, PartitionIndex, TopicIdPartition,
};
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_tier::{RemoteError, RemotePartition};

use super::error::BackupError;
use super::scope::Tiering;
use crate::remote::Tier;

/// A request begins no further download after this time, except the first one.
const VERIFY_MS_MAX: i64 = 2_000;
/// The partitions that are checked at once.
const PARTITIONS_MAX: usize = 32;

/// Checks the first segments of each pointer. If they are also those of the cluster, its replicas keep their copies
/// of damaged records from now on.
pub async fn verify(
    tiering: &Tiering,
    tier: &Tier,
    logs: Vec<UnverifiedLog>,
) -> Result<Vec<VerifiedLog>, BackupError> {
    let until = clock::monotonic().after(VERIFY_MS_MAX);
    let checks = stream::iter(logs).enumerate().map(|(index, unverified)| async move {
        let partition = PartitionIndex(unverified.partition);
        let name = TopicIdPartition { topic_id: unverified.topic_id, partition };
        let at = RemotePartition { name, leader_epoch: LeaderEpoch(-1), log: unverified.log };
        let verified = verify_log(tiering, tier, at, until, index == 0).await;
        let verified = verified.map_err(BackupError::of_repeatable)?;
        keep_replicas(tiering, tier, at, &verified.damage).await?;
        Ok(verified)
    });
    checks.buffered(PARTITIONS_MAX).try_collect().await
}

async fn verify_log(
    tiering: &Tiering,
    tier: &Tier,
    at: RemotePartition,
    until: MonotonicMs,
    is_first: bool,
) -> Result<VerifiedLog, RemoteError> {
    let store = &tier.store;
    let mut result = VerifiedLog { next_offset: at.log.log_start, ..Default::default() };
    let is_late = |from| clock::monotonic() >= until && !(is_first && from == at.log.log_start);
    while result.next_offset < at.log.end && !is_late(result.next_offset) {
        let from = result.next_offset;
        let segments = match store.next_segments(&at, from).await {
            Err(error) if error.is_damage() => vec![store.verify_segment(&at, from).await?],
            Ok(_) if sabotage::is_on(Sabotage::VerifyWithoutSegments) => {
                return Ok(VerifiedLog { next_offset: at.log.end, ..result });
            }
            extents => {
                let extents = extents?;
                let bytes: u64 = extents.iter().map(|extent| extent.size_bytes).sum();
                // Half of the memory is left to uploads.
                let _memory = tiering.remote.transfers.take(bytes.saturating_mul(2)).await;
                if is_late(from) {
                    break;
                }
                store.verify_segments(&at, &extents).await?
            }
        };
        for verified in segments {
            result.damage.extend(verified.damage.map(|damage| BackupDamage {
                start: result.next_offset,
                end: verified.end,
                reason: damage.to_string(),
                intact_count: verified.end.0 - verified.damage_end.0,
            }));
            result.next_offset = verified.end;
            result.verified_bytes += verified.size_bytes;
        }
    }
    Ok(result)
}

/// Stores the damage in the present pointer, unless a merge has replaced the damaged objects.
async fn keep_replicas(
    tiering: &Tiering,
    tier: &Tier,
    at: RemotePartition,
    damage: &[BackupDamage],
) -> Result<(), BackupError> {
    let image = tiering.metadata.committed();
    let is_own = image.bucket().usable_url() == Some(&tier.url);
    let Some(partition) = image.partition(&at.name).filter(|_| is_own) else { return Ok(()) };
    let present = RemotePartition { log: partition.remote, ..at };
    let mut remaining = Vec::new();
    for range in damage {
        let from = range.start.max(present.log.log_start);
        if from < range.end.min(present.log.end)
            && (present.log.manifest == at.log.manifest
                || tier.store.verify_segment(&present, from).await?.damage.is_some())
        {
            remaining.push(range);
        }
    }
    let (Some(first), Some(last)) = (remaining.first(), remaining.last()) else { return Ok(()) };
    let change = SetLostOffsets {
        name: at.name,
        replaced_at: at.log.replaced_at,
        verified: Offset(0)..Offset(0),
        lost: first.start..last.end,
    };
    Ok(tiering.metadata.submit(change).await?)
}
