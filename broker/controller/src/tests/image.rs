//! The image that results from the controller's records. The same records produce the same image,
//! and the records of its snapshot restore it.

use proptest::prelude::*;
use varve_metadata::MetadataImage;
use varve_metadata::record::MetadataRecord;
use varve_metadata::topic_config::{ConfigEdit, StaticConfig};
use varve_protocol::vocabulary::{BrokerId, TopicId};

use super::{apply, image_with, registration};
use crate::plan::{
    PlanSettings, deletable_topic, plan_config_change, plan_create_partitions, plan_create_topic,
    plan_producer_ids, plan_register_broker,
};
use crate::{ConfigChange, ConfigEdits, ConfigResource, NewPartitions, NewTopic, TopicSelector};

/// A request with few possible names and ids, so that requests affect each other.
#[derive(Debug, Clone)]
enum Operation {
    Create(u8, u8),
    Delete(u8),
    Extend(u8, u8),
    Configure(u8, u8, bool),
    ConfigureCluster(u8, bool),
    ConfigureBroker(u8, bool),
    Register(u8),
    ProducerIds,
}

fn operations() -> impl Strategy<Value = Vec<Operation>> {
    let operation = prop_oneof![
        4 => (0u8..6, 1u8..5).prop_map(|(topic, partitions)| Operation::Create(topic, partitions)),
        2 => (0u8..6).prop_map(Operation::Delete),
        2 => (0u8..6, 1u8..8).prop_map(|(topic, count)| Operation::Extend(topic, count)),
        2 => (0u8..6, any::<u8>(), any::<bool>()).prop_map(|(topic, value, set)| Operation::Configure(topic, value, set)),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(value, set)| Operation::ConfigureCluster(value, set)),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(value, set)| Operation::ConfigureBroker(value, set)),
        1 => (1u8..4).prop_map(Operation::Register),
        1 => Just(Operation::ProducerIds),
    ];
    prop::collection::vec(operation, 0..40)
}

/// The records that the controller plans for a request; none if it rejects the request.
fn plan(image: &MetadataImage, operation: &Operation, id: u128) -> Vec<MetadataRecord> {
    let settings = PlanSettings::default();
    let name = |topic: u8| format!("topic-{topic}");
    let edit = |key: &str, value: u8, set: bool| {
        let set_to = ConfigEdit::set(key, value.to_string());
        ConfigEdits::Incremental(vec![if set { set_to } else { ConfigEdit::delete(key) }])
    };
    let configure = |resource, edits| {
        plan_config_change(
            image,
            &StaticConfig::default(),
            &ConfigChange { resource, edits, owner: String::new() },
        )
        .unwrap_or_default()
    };
    match *operation {
        Operation::Create(topic, partitions) => {
            let operation = NewTopic {
                partition_count: Some(i32::from(partitions)),
                ..NewTopic::named(name(topic))
            };
            plan_create_topic(image, &settings, &operation, TopicId(id))
                .map(|planned| planned.records)
                .unwrap_or_default()
        }
        Operation::Delete(topic) => deletable_topic(image, &TopicSelector::Name(name(topic)))
            .map(|topic| vec![varve_metadata::record::RemoveTopicRecord { id: topic.id }.into()])
            .unwrap_or_default(),
        Operation::Extend(topic, count) => {
            let operation =
                NewPartitions { name: name(topic), count: i32::from(count), assignments: None };
            plan_create_partitions(image, &settings, &operation).unwrap_or_default()
        }
        Operation::Configure(topic, value, set) => {
            configure(ConfigResource::Topic(name(topic)), edit("retention.ms", value, set))
        }
        Operation::ConfigureCluster(value, set) => {
            configure(ConfigResource::Cluster, edit("log.retention.ms", value, set))
        }
        Operation::ConfigureBroker(value, set) => {
            configure(ConfigResource::Broker(BrokerId(1)), edit("log.retention.bytes", value, set))
        }
        Operation::Register(broker) => {
            plan_register_broker(image, &registration(i32::from(broker), Some("r")))
        }
        Operation::ProducerIds => plan_producer_ids(image, BrokerId(1), || 0)
            .map(|(record, _)| record)
            .into_iter()
            .collect(),
    }
}

fn check_invariants(image: &MetadataImage) {
    let partitions: usize = image.topics().map(|topic| topic.partitions.len()).sum();
    assert_eq!(image.partition_count(), partitions);
    assert!(image.topics_created() >= image.topic_count() as u64);
    for topic in image.topics() {
        assert_eq!(image.topic_id(&topic.name), Some(topic.id));
        assert!(image.topic_colliding_with(&topic.name).is_some());
        for partition in &topic.partitions {
            assert!(partition.leader.is_none_or(|leader| partition.isr.contains(&leader)));
            assert!(partition.isr.iter().all(|broker| partition.replicas.contains(broker)));
        }
    }
}

proptest! {
    /// Invariant: equal logs produce equal images, a snapshot restores the image, and a delta
    /// contains exactly the differences.
    #[test]
    fn an_image_survives_its_snapshot(operations in operations(), at in any::<prop::sample::Index>()) {
        let mut image = image_with(1, &[]);
        let mut log = image.to_records();
        let snapshot_at = at.index(operations.len() + 1);
        let mut from_snapshot = None;
        for (index, operation) in operations.iter().enumerate() {
            if index == snapshot_at {
                let mut copy = MetadataImage::default();
                apply(&mut copy, &image.to_records());
                prop_assert_eq!(&copy, &image);
                from_snapshot = Some(copy);
            }
            let records = plan(&image, operation, 100 + index as u128);
            let before: std::collections::BTreeSet<_> = image.topics().map(|topic| topic.id).collect();
            let delta = apply(&mut image, &records);
            let after: std::collections::BTreeSet<_> = image.topics().map(|topic| topic.id).collect();
            prop_assert_eq!(&delta.topics_created, &(&after - &before));
            let removed: std::collections::BTreeSet<_> = delta.topics_removed.iter().map(|topic| topic.id).collect();
            prop_assert_eq!(removed, &before - &after);
            if let Some(copy) = &mut from_snapshot {
                apply(copy, &records);
            }
            log.extend(records);
            check_invariants(&image);
        }
        let mut replayed = MetadataImage::default();
        apply(&mut replayed, &log);
        prop_assert_eq!(&replayed, &image);
        prop_assert_eq!(replayed.hash(), image.hash());
        if let Some(copy) = from_snapshot {
            prop_assert_eq!(copy.hash(), image.hash());
            prop_assert_eq!(copy, image);
        }
    }
}
