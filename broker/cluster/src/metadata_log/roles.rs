//! The roles of this broker's replicas, as the metadata defines them.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_metadata::topic_config::{MinInSync, StaticConfig};
use varve_metadata::{Delta, MetadataImage, PartitionImage, TopicImage};
use varve_partition::shard::PartitionRole;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::hosted::hosted_partitions;

/// The roles of all partitions of which `broker` has a replica.
pub(super) fn all_roles(
    image: &MetadataImage,
    broker: BrokerId,
    fixed: &StaticConfig,
) -> Vec<PartitionRole> {
    let layers = image.config_layers(Some(broker), fixed);
    let mut roles = Vec::new();
    for topic in image.stored_topics() {
        let rule = layers.topic_values(&topic.configs).min_in_sync();
        let here = hosted_partitions(topic, broker);
        roles.extend(here.map(|(name, partition)| role(image, name, partition, rule)));
    }
    roles
}

/// The roles that a batch of changes has changed: leaders, replicas and their racks, in-sync sets,
/// and what `acks=all` demands.
pub(super) fn changed_roles(
    image: &MetadataImage,
    delta: &Delta,
    broker: BrokerId,
    fixed: &StaticConfig,
) -> Vec<PartitionRole> {
    if delta.broker_configs_changed {
        return all_roles(image, broker, fixed);
    }
    let layers = image.config_layers(Some(broker), fixed);
    let mut names: BTreeSet<TopicIdPartition> =
        delta.partitions_created.union(&delta.partitions_changed).copied().collect();
    for topic in delta.topic_configs_changed.iter().filter_map(|id| image.stored_topic(*id)) {
        names.extend(topic.topic_id_partitions());
    }
    if !delta.brokers_changed_for_leaders.is_empty() {
        names.extend(held_by(image, &delta.brokers_changed_for_leaders));
    }
    let mut roles = Vec::new();
    // Names are ordered by topic, so that each topic's rule is looked up once.
    let mut known: Option<(&Arc<TopicImage>, MinInSync)> = None;
    for name in names {
        let Some(topic) = image.stored_topic(name.topic_id) else { continue };
        let Some(partition) = topic.partition(name.partition) else { continue };
        if !partition.replicas.contains(&broker) {
            continue;
        }
        let rule = match known {
            Some((of, rule)) if of.id == topic.id => rule,
            _ => layers.topic_values(&topic.configs).min_in_sync(),
        };
        known = Some((topic, rule));
        roles.push(role(image, name, partition, rule));
    }
    roles
}

/// The role of one partition, also if `broker` no longer has a replica of it.
pub(super) fn role_of(
    image: &MetadataImage,
    name: TopicIdPartition,
    broker: BrokerId,
    fixed: &StaticConfig,
) -> Option<PartitionRole> {
    let topic = image.stored_topic(name.topic_id)?;
    let rule = image.config_layers(Some(broker), fixed).topic_values(&topic.configs).min_in_sync();
    Some(role(image, name, topic.partition(name.partition)?, rule))
}

/// The partitions of which one of these brokers has a replica.
fn held_by<'a>(
    image: &'a MetadataImage,
    brokers: &'a BTreeSet<BrokerId>,
) -> impl Iterator<Item = TopicIdPartition> + 'a {
    let partitions =
        image.stored_topics().flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
    let is_held = |(_, partition): &(TopicIdPartition, &PartitionImage)| {
        partition.replicas.iter().any(|replica| brokers.contains(replica))
    };
    partitions.filter(is_held).map(|(name, _)| name)
}

fn role(
    image: &MetadataImage,
    name: TopicIdPartition,
    partition: &PartitionImage,
    rule: MinInSync,
) -> PartitionRole {
    PartitionRole { partition: name, assignment: image.assignment(partition, rule) }
}

#[cfg(test)]
mod tests {
    use varve_controller::plan::{BrokerRegistration, plan_register_member};
    use varve_metadata::record::{MetadataRecord, PartitionChangeRecord};
    use varve_protocol::vocabulary::{IncarnationId, PartitionIndex, TopicId};

    use super::*;
    use crate::metadata_log::tests::{apply, image_with, registration};

    /// The leader must use the same minimum as the controller. A replica that is being added does
    /// not raise it, or a move would stop the producers of a topic with one replica.
    #[test]
    fn added_replicas_raise_the_minimum_when_the_move_is_complete() {
        let mut image = image_with(3, &[("t", 1)]);
        let mut minimum_after = |adding: &[i32]| {
            let mut record = PartitionChangeRecord::new(TopicId(1), PartitionIndex(0));
            record.replicas = Some((1..=3).map(BrokerId).collect());
            record.adding = Some(adding.iter().copied().map(BrokerId).collect());
            let delta = apply(&mut image, &[MetadataRecord::PartitionChange(record)]);
            let roles = changed_roles(&image, &delta, BrokerId(1), &StaticConfig::default());
            roles[0].assignment.rule.replicas_min
        };
        assert_eq!(minimum_after(&[2, 3]), 1);
        assert_eq!(minimum_after(&[]), 2);
    }

    /// A broker that restarts in another rack changes no partition record. The leaders of its
    /// partitions must still receive the new rack.
    #[test]
    fn another_rack_is_another_role() {
        let fixed = StaticConfig::default();
        let mut image = image_with(3, &[("t", 2)]);
        let mut record = PartitionChangeRecord::new(TopicId(1), PartitionIndex(0));
        record.replicas = Some(vec![BrokerId(1), BrokerId(2)]);
        record.isr = Some(vec![BrokerId(1)]);
        record.leader = Some(Some(BrokerId(1)));
        let mut alone = PartitionChangeRecord::new(TopicId(1), PartitionIndex(1));
        alone.replicas = Some(vec![BrokerId(1)]);
        alone.isr = Some(vec![BrokerId(1)]);
        alone.leader = Some(Some(BrokerId(1)));
        let records = [record, alone].map(MetadataRecord::PartitionChange);
        apply(&mut image, &records);
        let mut restart = |rack: &str, incarnation| {
            let registration = BrokerRegistration { incarnation, ..registration(2, Some(rack)) };
            let records = plan_register_member(&image, &fixed, &registration);
            let delta = apply(&mut image, &records);
            assert!(delta.partitions_changed.is_empty(), "{delta:?}");
            changed_roles(&image, &delta, BrokerId(1), &fixed)
        };
        let roles = restart("elsewhere", IncarnationId(100));
        let reported: Vec<_> = roles.iter().map(|role| role.partition.partition.0).collect();
        assert_eq!(reported, [0], "only what it holds");
        let racks: Vec<_> =
            roles[0].assignment.replicas.iter().map(|(_, rack)| rack.as_deref()).collect();
        assert_eq!(racks, [Some("r1"), Some("elsewhere")]);
        assert_eq!(restart("elsewhere", IncarnationId(101)), []);
    }
}
