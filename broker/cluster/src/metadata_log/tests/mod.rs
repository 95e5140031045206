//! Tests of the metadata log on a simulated disk, and of the handle with a log in memory and a host
//! that records all calls.

mod cluster_settings;
mod handle;
mod store;

use varve_controller::NewTopic;
use varve_controller::plan::{PlanSettings, plan_create_topic, plan_register_broker};
use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_metadata::{Delta, MetadataImage};
use varve_protocol::vocabulary::TopicId;

pub(super) use super::testing::registration;

/// An image with brokers 1 to `brokers`, and topics `(name, partitions)` with ids 1, 2, 3 …
pub(crate) fn image_with(brokers: i32, topics: &[(&str, i32)]) -> MetadataImage {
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

pub(crate) fn apply(image: &mut MetadataImage, records: &[MetadataRecord]) -> Delta {
    image.apply_all(records).unwrap()
}
