//! A move never takes an in-sync set below `min.insync.replicas` (KIP-455).

use varve_metadata::topic_config::REPLACEMENT_DELAY;
use varve_metadata::{BrokerImage, BrokerIntent, MetadataImage};
use varve_protocol::condition::BrokerFault;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::settings::values;
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};

/// Counts the partitions with other replicas. Only if the images are one entry apart can a
/// smaller in-sync set be blamed on that.
pub(super) fn check_moves(
    old: &MetadataImage,
    new: &MetadataImage,
    entry_count: u64,
    coverage: &mut Coverage,
    move_count: &mut u64,
) -> CheckResult {
    for topic in new.stored_topics() {
        for (tp, now) in topic.topic_id_partitions().zip(&topic.partitions) {
            let Some(before) = old.partition(&tp).filter(|it| it.replicas != now.replicas) else {
                continue;
            };
            *move_count += 1;
            let mut removed = before.replicas.iter().filter(|id| !now.replicas.contains(id));
            if removed.any(|id| new.broker(*id).is_some_and(|it| it.is_fenced)) && !now.is_pinned {
                coverage.hit(Branch::DeadReplicaReplaced);
            }
            let min = values(new, topic).min_in_sync();
            let least = min.replicas(now.replication_factor()).min(now.replicas.len());
            if entry_count == 1 && now.isr.len() < before.isr.len().min(least) {
                let what = format!("{tp}: {before:?}, {now:?}");
                return violated("a move keeps the minimum of in-sync replicas", what);
            }
        }
    }
    Ok(())
}

/// The pinned replicas whose broker is drained, or is down while the controller replaces brokers.
pub(super) fn replaceable_replicas(image: &MetadataImage) -> Vec<(TopicIdPartition, BrokerId)> {
    let replaces = image.cluster_configs().get(REPLACEMENT_DELAY).is_none_or(|delay| delay != "-1");
    let leaving = image
        .brokers()
        .filter(|broker| broker.intent != BrokerIntent::Serve || (replaces && is_down(broker)));
    let mut replicas = Vec::new();
    for broker in leaving {
        for topic in image.stored_topics() {
            for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
                if partition.is_pinned && partition.replicas.contains(&broker.id) {
                    replicas.push((tp, broker.id));
                }
            }
        }
    }
    replicas
}

/// Whether another broker has the position that a user has chosen for this one.
pub(super) fn is_displaced(image: &MetadataImage, tp: TopicIdPartition, id: BrokerId) -> bool {
    let Some(partition) = image.partition(&tp) else { return false };
    let mut positions = partition.chosen_replicas.iter().zip(partition.target_replicas());
    positions.any(|(chosen, actual)| *chosen == id && actual != id)
}

fn is_down(broker: &BrokerImage) -> bool {
    broker.is_fenced || broker.ejected_for == Some(BrokerFault::HungDisk)
}
