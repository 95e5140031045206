//! Deletes the local copies of uploaded records. A bucket can lose objects after their upload, so each replica
//! first checks that their objects still exist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;
use varve_partition::shard::PartitionHandle;
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_runtime::clock;
use varve_tier::RemoteError;

use crate::broker::Broker;
use crate::remote::Tier;

pub(super) const ACTIVITY: &str = "delete the local copies of uploaded records";
const TICK: Duration = Duration::from_millis(250);
/// The partitions that are checked at once.
const CHECKS_MAX: usize = 32;
/// The pause before a check is repeated, after a failure or for the same records.
const REPEAT_BACKOFF_MS: i64 = 5_000;

/// The last check of a partition.
enum Check {
    Running { earlier: Option<RemoteError> },
    Passed { end: Offset, at: MonotonicMs },
    Failed { error: RemoteError, at: MonotonicMs },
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

    fn error(&self) -> Option<&RemoteError> {
        match self {
            Self::Running { earlier } => earlier.as_ref(),
            Self::Passed { .. } => None,
            Self::Failed { error, .. } => Some(error),
        }
    }
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    let (turns, mut checks) = (Semaphore::new(CHECKS_MAX), BTreeMap::<_, Check>::new());
    let (mut running, mut ticks) = (FuturesUnordered::new(), tokio::time::interval(TICK));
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
        let (image, now, mut failure) = (broker.metadata.image(), clock::monotonic(), None);
        // Another owner deletes the objects that it does not need.
        let is_owner = image.bucket().usable_url() == Some(&tier.url);
        let mut before = std::mem::take(&mut checks);
        for topic in image.topics().filter(|it| it.is_tiered()) {
            for handle in topic.topic_id_partitions().filter_map(|it| broker.partitions.get(&it)) {
                let (name, log_start) = (handle.partition(), handle.remote().log.log_start);
                // These records are deleted in both tiers.
                if log_start > handle.log_start() {
                    handle.delete_locally(log_start);
                }
                let end = choose_end(&handle, is_space_low(&broker)).filter(|_| is_owner);
                let Some(end) = end else { continue };
                let last = before.remove(&name);
                let earlier = last.as_ref().and_then(Check::error).cloned();
                failure = failure.or_else(|| Some(explain(&topic.name, name, earlier.as_ref()?)));
                let check = last.filter(|it| !it.allows_next(end, now)).unwrap_or_else(|| {
                    running.push(check_and_delete(&broker, &tier, &turns, handle, end));
                    Check::Running { earlier }
                });
                checks.insert(name, check);
            }
        }
        checks.extend(before.into_iter().filter(|(_, it)| matches!(it, Check::Running { .. })));
        broker.remote.note(ACTIVITY, failure.map_or(Ok(()), Err));
    }
}

/// The end of the uploaded records that a replica should delete, if there are any.
fn choose_end(handle: &PartitionHandle, is_space_low: bool) -> Option<Offset> {
    let (log, start) = (handle.remote().log, handle.log_start());
    let mut end = if is_space_low { log.end } else { handle.reader().expired_end() };
    if !sabotage::is_on(Sabotage::DeleteBeforeUpload) {
        end = end.min(log.deletable_end(start)).min(handle.high_watermark());
    }
    (end > start.max(log.log_start)).then_some(end)
}

async fn check_and_delete(
    broker: &Broker,
    tier: &Tier,
    turns: &Semaphore,
    handle: PartitionHandle,
    end: Offset,
) -> (TopicIdPartition, Check) {
    let _turn = turns.acquire().await;
    let result = tier.store.check_objects(&handle.remote(), handle.log_start()..end).await;
    match result {
        Ok(()) if is_space_low(broker) => handle.delete_locally(end),
        Ok(()) => handle.allow_retention(end),
        Err(_) => {}
    }
    let at = clock::monotonic();
    let check = match result {
        Ok(()) => Check::Passed { end, at },
        Err(error) => Check::Failed { error, at },
    };
    (handle.partition(), check)
}

fn is_space_low(broker: &Broker) -> bool {
    broker.metrics.storage.disk_space_alert.value() > 0
}

fn explain(topic: &str, name: TopicIdPartition, error: &RemoteError) -> String {
    let advice = match error.is_damage() {
        true => {
            "; check the endpoint or the mount, and then run varve cluster backup now and varve cluster backup verify"
        }
        false => "",
    };
    format!("{topic}/{}: {error}{advice}", name.partition)
}
