//! Tests of the decisions by tables, and of the resulting image by properties.

mod balancer;
mod control;
mod image;
mod plan;

use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_metadata::{Delta, Endpoint, MetadataImage};
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{BrokerId, DirectoryId, IncarnationId, TopicId};

use crate::plan::{Handover, PlanSettings, plan_create_topic, plan_handover, plan_register_broker};
use crate::{BrokerRegistration, NewTopic};

fn registration(id: i32, rack: Option<&str>) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: IncarnationId(u128::try_from(id).unwrap() + 7),
        rack: rack.map(str::to_owned),
        endpoints: vec![Endpoint {
            listener: "kafka".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9092,
        }],
        directory: DirectoryId(u128::try_from(id).unwrap() + 70),
        release: Release::default(),
    }
}

/// An image with brokers 1 to `brokers`, and topics `(name, partitions)` with ids 1, 2, 3 …
fn image_with(brokers: i32, topics: &[(&str, i32)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    apply(&mut image, &[ClusterIdRecord { id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned() }.into()]);
    for id in 1..=brokers {
        let rack = format!("r{id}");
        let records = plan_register_broker(&image, &registration(id, Some(&rack)));
        apply(&mut image, &records);
    }
    for (id, (name, partitions)) in (1..).zip(topics) {
        let request = NewTopic { partition_count: Some(*partitions), ..NewTopic::named(*name) };
        let planned =
            plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(id)).unwrap();
        apply(&mut image, &planned.records);
    }
    image
}

fn apply(image: &mut MetadataImage, records: &[MetadataRecord]) -> Delta {
    image.apply_all(records).unwrap()
}

/// Each leader that was asked to hand over reports that it is ready.
fn hand_over(image: &mut MetadataImage) {
    for topic in image.clone().topics() {
        for (partition, known) in topic.topic_id_partitions().zip(&topic.partitions) {
            let Some(leader) = known.leader.filter(|_| known.is_handover_due) else { continue };
            let handover = Handover { partition, partition_epoch: known.partition_epoch };
            apply(image, &plan_handover(image, &Default::default(), leader, handover).unwrap());
        }
    }
}
