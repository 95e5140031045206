//! Which partitions have a replica on this broker.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::topic_config::{PartitionConfig, StaticConfig};
use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_partition::shard::{HostError, HostedLog, PartitionHost, RemovalCause, RemovedReplica};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, TopicId, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

/// The logs of those partitions of which `broker` has a replica.
pub(super) fn hosted_logs(
    image: &MetadataImage,
    partitions: &BTreeSet<TopicIdPartition>,
    broker: BrokerId,
    fixed: &StaticConfig,
) -> Vec<HostedLog> {
    let layers = image.config_layers(Some(broker), fixed);
    let mut configs: BTreeMap<TopicId, PartitionConfig> = BTreeMap::new();
    let mut logs = Vec::new();
    for name in partitions {
        let topic = image.stored_topic(name.topic_id);
        let Some((topic, partition)) =
            topic.and_then(|topic| Some((topic, topic.partition(name.partition)?)))
        else {
            continue;
        };
        if partition.replicas.contains(&broker) {
            let config = configs.entry(topic.id);
            let config = config.or_insert_with(|| topic.partition_config(&layers)).clone();
            logs.push(HostedLog { partition: *name, config });
        }
    }
    logs
}

/// The partitions with a replica on `broker` whose logs do not exist.
pub(super) fn missing_logs(
    image: &MetadataImage,
    host: &dyn PartitionHost,
    broker: BrokerId,
) -> BTreeSet<TopicIdPartition> {
    let found: BTreeSet<_> = host.list().into_iter().collect();
    let wanted = image.stored_topics().flat_map(|topic| hosted_partitions(topic, broker));
    wanted.map(|(name, _)| name).filter(|name| !found.contains(name)).collect()
}

/// Deletes the logs of removed topics and replicas. An election does not concern a replica that
/// `was_copy` in an unfinished move.
pub(super) async fn delete_logs(
    gone: Vec<TopicIdPartition>,
    image: &MetadataImage,
    was_copy: impl Fn(&TopicIdPartition) -> bool,
    host: &dyn PartitionHost,
) -> Vec<HostError> {
    let cause = |name: &_| match image.partition(name) {
        Some(known) => RemovalCause::Moved {
            election: known.recovery.filter(|_| !was_copy(name)).map(|recovery| recovery.epoch),
        },
        None => RemovalCause::TopicDeleted,
    };
    let replicas = gone.iter().map(|name| removed_replica(*name, cause(name), image)).collect();
    host.delete(replicas).await.into_iter().filter_map(Result::err).collect()
}

/// Sets aside the logs that the metadata does not know.
pub(super) async fn set_aside_logs(
    unknown: Vec<TopicIdPartition>,
    image: &MetadataImage,
    host: &dyn PartitionHost,
) -> Vec<HostError> {
    let replicas =
        unknown.iter().map(|name| removed_replica(*name, RemovalCause::Unknown, image)).collect();
    host.delete(replicas).await.into_iter().filter_map(Result::err).collect()
}

fn removed_replica(
    partition: TopicIdPartition,
    cause: RemovalCause,
    image: &MetadataImage,
) -> RemovedReplica {
    let remote = image.partition(&partition).map(|known| known.remote.served()).unwrap_or_default();
    RemovedReplica { partition, cause, remote }
}

/// Whether `broker` has a replica of a partition.
pub(super) fn is_hosted(image: &MetadataImage, name: &TopicIdPartition, broker: BrokerId) -> bool {
    image.partition(name).is_some_and(|partition| partition.replicas.contains(&broker))
}

/// The partitions of a topic of which `broker` has a replica.
pub(super) fn hosted_partitions(
    topic: &TopicImage,
    broker: BrokerId,
) -> impl Iterator<Item = (TopicIdPartition, &PartitionImage)> {
    let partitions = topic.topic_id_partitions().zip(&topic.partitions);
    partitions.filter(move |(_, partition)| partition.replicas.contains(&broker))
}

/// The epoch of a registered broker, and the lowest epoch that its logs can have stored unless they
/// are new or an old copy.
pub fn log_epochs(
    image: &MetadataImage,
    broker: BrokerId,
) -> (Option<BrokerEpoch>, Option<BrokerEpoch>) {
    let Some(broker) = image.broker(broker) else { return (None, None) };
    let is_trusted = sabotage::is_on(Sabotage::TrustAnyDirectory);
    (Some(broker.epoch), broker.unfenced_epoch.filter(|_| !is_trusted))
}
