//! Brokers that fail, restart or are removed, and what happens to their partitions.

use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, TopicId};

use super::{
    TOPIC, alter, apply, check, epoch, fence, fixed, image_with, isr_change, restart, topic_config,
    unfence, world,
};
use crate::plan::{
    plan_alter_partition, plan_config_effects, plan_create_topic, plan_fence, plan_remove_broker,
};
use crate::{NewTopic, PlanSettings, RemovalError};

#[test]
fn all_partitions_of_a_dead_broker_move_in_one_commit() {
    let mut image = world(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[2], &[1]], &[]);
    // One record for the broker, and one for each of its four partitions.
    assert_eq!(fence(&mut image, 1), 5);
    check(&image, 0, "2@1 2,3/");
    check(&image, 1, "2@0 2,3/");
    check(&image, 2, "3@0 3,2/");
    check(&image, 3, "2@0 2/");
    check(&image, 4, "-@1 1/");
    assert_eq!(fence(&mut image, 1), 0);
    unfence(&mut image, 1);
    check(&image, 0, "2@1 2,3/");
    check(&image, 4, "1@2 1/");
}

#[test]
fn with_a_minimum_of_one_only_the_last_in_sync_replica_is_eligible() {
    let mut image = world(&[&[1, 2, 3]], &[("min.insync.replicas", "1")]);
    fence(&mut image, 2);
    fence(&mut image, 1);
    check(&image, 0, "3@1 3/");
    fence(&mut image, 3);
    check(&image, 0, "-@2 /3");
}

#[test]
fn a_replica_that_leaves_an_isr_below_the_minimum_stays_eligible() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    fence(&mut image, 3);
    check(&image, 0, "1@0 1,2/");
    fence(&mut image, 2);
    check(&image, 0, "1@0 1/2");
    fence(&mut image, 1);
    check(&image, 0, "-@1 /2,1");
    // An eligible replica leads only after it has reported its log.
    unfence(&mut image, 2);
    check(&image, 0, "-@1 /2,1");
}

#[test]
fn a_lower_min_insync_replicas_ends_eligibility() {
    let mut image = world(&[&[1, 2]], &[("min.insync.replicas", "2")]);
    fence(&mut image, 2);
    check(&image, 0, "1@0 1/2");
    let lower = [topic_config("min.insync.replicas", "1")];
    apply(&mut image, &lower);
    let records = plan_config_effects(&image, &fixed(), &lower);
    apply(&mut image, &records);
    check(&image, 0, "1@0 1/");
}

#[test]
fn the_metadata_keeps_the_last_epoch_in_which_a_broker_was_unfenced() {
    let mut image = world(&[], &[]);
    restart(&mut image, 1);
    unfence(&mut image, 1);
    let served = epoch(&image, 1);
    restart(&mut image, 1);
    restart(&mut image, 1);
    assert_eq!(image.broker(BrokerId(1)).unwrap().unfenced_epoch, Some(served));
}

#[test]
fn a_restarted_broker_has_to_catch_up_where_others_are_in_sync() {
    let mut image = world(&[&[1, 2, 3], &[2, 1], &[1]], &[]);
    restart(&mut image, 1);
    check(&image, 0, "2@1 2,3/");
    check(&image, 1, "2@0 2/");
    check(&image, 2, "-@1 1/");
    unfence(&mut image, 1);
    check(&image, 0, "2@1 2,3/");
    check(&image, 2, "1@2 1/");
    // The epoch of the earlier registration is rejected.
    let mut request = isr_change(&image, 0, &[1, 2, 3]);
    request.isr[0].1 = Some(BrokerEpoch(1));
    let rejected = plan_alter_partition(&image, &fixed(), BrokerId(2), &request);
    assert_eq!(rejected, Err(ErrorCode::IneligibleReplica));
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    check(&image, 0, "2@1 1,2,3/");
}

#[test]
fn a_restarted_broker_keeps_what_it_made_durable_and_not_what_was_cached() {
    for (caching, expected) in [("false", "1@0 1/2"), ("true", "1@0 1/")] {
        let configs = [("min.insync.replicas", "2"), ("write.caching", caching)];
        let mut image = world(&[&[1, 2]], &configs);
        restart(&mut image, 2);
        check(&image, 0, expected);
    }
}

#[test]
fn a_dead_broker_without_replicas_can_be_unregistered() {
    let mut image = world(&[&[1, 2]], &[]);
    let remove =
        |image: &MetadataImage, id| plan_remove_broker(image, &[BrokerId(9)], BrokerId(id));
    assert_eq!(remove(&image, 9), Err(RemovalError::Unknown(BrokerId(9))));
    assert_eq!(remove(&image, 3), Err(RemovalError::Alive(BrokerId(3))));
    fence(&mut image, 3);
    fence(&mut image, 2);
    let holds = RemovalError::HoldsReplicas { broker: BrokerId(2), replicas: 1 };
    assert_eq!(remove(&image, 2), Err(holds));
    let records = remove(&image, 3).unwrap();
    apply(&mut image, &records);
    assert!(image.broker(BrokerId(3)).is_none());
}

#[test]
fn new_partitions_avoid_fenced_brokers() {
    let mut image = image_with(3, &[]);
    fence(&mut image, 2);
    let create = |replication_factor| {
        let request = NewTopic {
            partition_count: Some(6),
            replication_factor: Some(replication_factor),
            ..NewTopic::named("t")
        };
        let planned = plan_create_topic(&image, &PlanSettings::default(), &request, TOPIC);
        let mut image = image.clone();
        apply(&mut image, &planned.unwrap().records);
        image.topic("t").unwrap().partitions.clone()
    };
    let is_on_dead = |partition: &PartitionImage| partition.replicas.contains(&BrokerId(2));
    assert!(!create(2).iter().any(is_on_dead));
    for partition in &create(3) {
        assert_eq!((partition.replicas.len(), partition.isr.len()), (3, 2));
        assert!(partition.leader.is_some_and(|leader| leader != BrokerId(2)));
    }
}

/// Fencing a broker with 10,000 partitions takes tens of milliseconds. The limit here is much
/// higher, because tests are not optimised.
#[test]
fn a_broker_of_ten_thousand_partitions_is_fenced_quickly() {
    let mut image = image_with(3, &[]);
    for id in 1..=10_u128 {
        let request = NewTopic {
            partition_count: Some(1_000),
            replication_factor: Some(3),
            ..NewTopic::named(format!("t{id}"))
        };
        let planned = plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(id));
        apply(&mut image, &planned.unwrap().records);
    }
    #[expect(clippy::disallowed_methods, reason = "the test measures the real time")]
    let began = std::time::Instant::now();
    let records = plan_fence(&image, &fixed(), &[(BrokerId(1), epoch(&image, 1))]);
    let planned = began.elapsed();
    apply(&mut image.clone(), &records);
    let applied = began.elapsed();
    println!("planned in {planned:?}, planned and applied in {applied:?}");
    assert_eq!(records.len(), 10_001);
    assert!(applied.as_millis() < 2_000, "{applied:?}");
}
