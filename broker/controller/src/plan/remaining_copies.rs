//! When a reassignment may delete replicas: only if enough in-sync copies remain.

use std::collections::BTreeSet;

use varve_metadata::topic_config::MinInSync;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

/// Whether the reassignment of a partition can end. The added replicas must be in sync. As in
/// Kafka, a lower replication factor needs all target replicas in sync.
pub(super) fn may_finish(
    image: &MetadataImage,
    partition: &PartitionImage,
    min: MinInSync,
) -> bool {
    let PartitionImage { replicas, isr, adding, removing, .. } = partition;
    let target = without(replicas, removing);
    let awaited = if adding.len() < removing.len() { &target } else { adding };
    if sabotage::is_on(Sabotage::FinishMovesEarly) {
        return target.iter().any(|id| isr.contains(id));
    }
    // The minimum may have been raised since the start, and rises itself with a third replica.
    let original = without(replicas, adding);
    awaited.iter().all(|id| isr.contains(id) || removing.contains(id))
        && has_enough_copies(image, &target, &original, isr, min)
}

/// Whether the reassignment of a partition can be cancelled. This deletes the added replicas, and
/// those that are in sync or eligible have all committed records.
pub(super) fn may_cancel(
    image: &MetadataImage,
    partition: &PartitionImage,
    min: MinInSync,
) -> bool {
    let PartitionImage { replicas, isr, elr, adding, .. } = partition;
    let original = without(replicas, adding);
    !adding.iter().any(|id| isr.contains(id) || elr.contains(id))
        || has_enough_copies(image, &original, &original, isr, min)
}

/// Whether a partition with only these replicas reaches the minimum, as far as they or the
/// `original` ones can at all. A broker with a permit to stop counts as down.
fn has_enough_copies(
    image: &MetadataImage,
    replicas: &[BrokerId],
    original: &[BrokerId],
    isr: &[BrokerId],
    min: MinInSync,
) -> bool {
    let stays =
        |id: &BrokerId| image.broker(*id).is_some_and(|broker| broker.stop_permit.is_none());
    let in_sync: Vec<_> =
        replicas.iter().copied().filter(|id| isr.contains(id) && stays(id)).collect();
    let domains_max = domain_count(image, replicas).max(domain_count(image, original));
    in_sync.len() >= min.replicas(replicas.len()).min(replicas.len().max(original.len()))
        && domain_count(image, &in_sync) >= min.domains().min(domains_max)
}

/// Brokers without a rack are in the same failure domain.
pub(super) fn domain_count(image: &MetadataImage, brokers: &[BrokerId]) -> usize {
    let racks =
        brokers.iter().map(|id| image.broker(*id).and_then(|broker| broker.rack.as_deref()));
    racks.collect::<BTreeSet<_>>().len()
}

fn without(replicas: &[BrokerId], gone: &[BrokerId]) -> Vec<BrokerId> {
    replicas.iter().copied().filter(|id| !gone.contains(id)).collect()
}
