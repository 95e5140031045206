//! Adds replicas to the internal topics when the cluster grows.

use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage, TRANSACTION_STATE};
use varve_protocol::vocabulary::BrokerId;

use super::reassign::{Reassignment, plan_reassignment};

/// Starts a reassignment for each partition of an internal topic that has fewer replicas than a new
/// one would get. A partition waits while it is being reassigned, or while no broker can take a
/// replica.
#[must_use]
pub fn plan_internal_replicas(
    image: &MetadataImage,
    fixed: &StaticConfig,
    voter_count: usize,
) -> Vec<MetadataRecord> {
    let wanted = image.config_layers(None, fixed).internal_replication_factor(voter_count);
    let mut records = Vec::new();
    for name in [CONSUMER_OFFSETS, TRANSACTION_STATE] {
        let Some(topic) = image.topic(name) else { continue };
        for (index, partition) in topic.partitions.iter().enumerate() {
            if partition.is_reassigning() || partition.replicas.len() >= wanted {
                continue;
            }
            let request = Reassignment {
                topic: name.to_owned(),
                partition: i32::try_from(index).expect("a topic's partitions are bounded"),
                replicas: Some(choose_more_replicas(image, &partition.replicas, wanted, index)),
                may_change_factor: true,
            };
            // It is rejected only if a replica is on an unregistered broker, which cannot happen.
            records.extend(plan_reassignment(image, fixed, &request).unwrap_or_default());
        }
    }
    records
}

/// Returns `replicas` and further brokers, up to `wanted` in all. Prefers racks without a replica.
/// Among equal brokers, the choice rotates with `start`.
fn choose_more_replicas(
    image: &MetadataImage,
    replicas: &[BrokerId],
    wanted: usize,
    start: usize,
) -> Vec<i32> {
    let rack = |id: &BrokerId| image.broker(*id).and_then(|broker| broker.rack.as_deref());
    let ready = image.brokers().filter(|broker| broker.is_active() && !broker.in_maintenance);
    let mut free: Vec<_> =
        ready.map(|broker| broker.id).filter(|id| !replicas.contains(id)).collect();
    let rotation = start.checked_rem(free.len()).unwrap_or(0);
    free.rotate_left(rotation);
    let mut chosen = replicas.to_vec();
    while chosen.len() < wanted && !free.is_empty() {
        let is_new_rack = |id: &BrokerId| chosen.iter().all(|taken| rack(taken) != rack(id));
        let next = free.iter().position(is_new_rack).unwrap_or(0);
        chosen.push(free.remove(next));
    }
    chosen.into_iter().map(|id| id.0).collect()
}
