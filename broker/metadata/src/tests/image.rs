//! The image: which records it accepts, and what they change.

use proptest::prelude::*;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, PartitionIndex, TopicId,
};

use super::codec::records;
use crate::BrokerImage;
use crate::record::{
    ClusterIdRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord,
    TopicRecord,
};
use crate::{ApplyError, Delta, MetadataImage};

/// The records of an image with brokers 1 to `brokers`, and topics `(name, partitions)` with ids 1,
/// 2, 3 …
fn image_records(brokers: i32, topics: &[(&str, i32)]) -> Vec<MetadataRecord> {
    let mut records: Vec<MetadataRecord> =
        vec![ClusterIdRecord { id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned() }.into()];
    records.extend((1..=brokers).map(broker_record));
    for (id, (name, partitions)) in (1..).zip(topics) {
        records.extend(topic_records(TopicId(id), name, *partitions));
    }
    records
}

fn broker_record(id: i32) -> MetadataRecord {
    let record = BrokerImage {
        id: BrokerId(id),
        incarnation: IncarnationId(7),
        epoch: BrokerEpoch(i64::from(id)),
        directory: DirectoryId(70),
        ..BrokerImage::default()
    };
    record.into()
}

/// A topic whose partitions have broker 1 as their only replica.
fn topic_records(id: TopicId, name: &str, partitions: i32) -> Vec<MetadataRecord> {
    let mut records: Vec<MetadataRecord> =
        vec![TopicRecord { id, name: name.to_owned(), is_internal: false }.into()];
    records.extend((0..partitions).map(|partition| {
        MetadataRecord::from(PartitionRecord {
            topic_id: id,
            partition: PartitionIndex(partition),
            replicas: vec![BrokerId(1)],
            isr: vec![BrokerId(1)],
            leader: Some(BrokerId(1)),
            ..PartitionRecord::default()
        })
    }));
    records
}

fn image_with(brokers: i32, topics: &[(&str, i32)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    image.apply_all(&image_records(brokers, topics)).unwrap();
    image
}

proptest! {
    /// Records in any order, also such as no controller writes, are applied or rejected, never a
    /// panic.
    #[test]
    fn arbitrary_records_are_rejected(records in prop::collection::vec(records(), 0..30)) {
        let mut image = MetadataImage::default();
        let mut delta = Delta::default();
        for record in &records {
            let _ = image.apply(record, &mut delta);
        }
        let _ = image.hash();
    }
}

#[test]
fn a_topic_that_comes_and_goes_in_one_batch_leaves_no_delta() {
    let mut image = image_with(1, &[]);
    let mut records = topic_records(TopicId(5), "a", 1);
    records.push(RemoveTopicRecord { id: TopicId(5) }.into());
    let delta = image.apply_all(&records).unwrap();
    assert!(delta.is_empty(), "{delta:?}");
    assert_eq!(image.partition_count(), 0);
}

#[test]
fn records_that_contradict_the_image_are_rejected() {
    let mut image = image_with(1, &[("a", 1)]);
    let mut delta = Delta::default();
    let unknown = image.apply(&RemoveTopicRecord { id: TopicId(9) }.into(), &mut delta);
    assert_eq!(
        unknown,
        Err(ApplyError::UnknownTopic { record: "remove topic", topic_id: TopicId(9) })
    );
    let other = image.apply(&ClusterIdRecord { id: "other".to_owned() }.into(), &mut delta);
    assert!(matches!(other, Err(ApplyError::OtherCluster { .. })));
}

#[test]
fn a_change_of_a_partition_copies_few_others() {
    let before = image_with(1, &[("a", 1_000)]);
    let mut after = before.clone();
    let mut record = PartitionChangeRecord::new(TopicId(1), PartitionIndex(500));
    record.leader = Some(None);
    after.apply_all(&[record.into()]).unwrap();
    let partition = |image: &MetadataImage, index| {
        std::ptr::from_ref(image.topic("a").unwrap().partition(PartitionIndex(index)).unwrap())
    };
    let copied = (0..1_000).filter(|index| partition(&before, *index) != partition(&after, *index));
    assert!((1..=100).contains(&copied.count()));
}

#[test]
fn different_images_have_different_hashes() {
    let base = image_with(1, &[("a", 1)]);
    assert_eq!(base.hash(), image_with(1, &[("a", 1)]).hash());
    assert_ne!(base.hash(), image_with(1, &[("a", 2)]).hash());
    assert_ne!(base.hash(), image_with(1, &[("b", 1)]).hash());
    assert_ne!(base.hash(), image_with(2, &[("a", 1)]).hash());
}
