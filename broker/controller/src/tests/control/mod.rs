//! The controller's decisions about brokers, leaders and in-sync sets. Each test changes an image
//! of three brokers step by step.

mod backups;
mod ejections;
mod elections;
mod fencing;
mod history;
mod in_sync;
mod liveness;
mod mirrors;
mod reassignment;
mod remote_log;
mod reports;
mod tiering;

use varve_metadata::record::{
    ConfigRecord, ConfigTarget, MetadataRecord, PartitionRecord, TopicRecord,
};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::quorum::{Quorum, QuorumOptions};

use super::{apply, hand_over, image_with, registration};
use crate::plan::{
    plan_alter_partition, plan_fence, plan_register_member, plan_shutdown, plan_unfence,
    plan_withdrawal,
};
use crate::{Heartbeat, IsrChange};

const TOPIC: TopicId = TopicId(1);

fn fixed() -> StaticConfig {
    StaticConfig::default()
}

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn name(index: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TOPIC, partition: PartitionIndex(index) }
}

/// Three brokers in three racks, and a topic whose partitions have these replicas.
fn world(partitions: &[&[i32]], configs: &[(&str, &str)]) -> MetadataImage {
    let mut image = image_with(3, &[]);
    let name = "t".to_owned();
    let mut records =
        vec![MetadataRecord::Topic(TopicRecord { id: TOPIC, name, is_internal: false })];
    records.extend((0..).zip(partitions).map(|(index, replicas)| {
        MetadataRecord::Partition(PartitionRecord {
            topic_id: TOPIC,
            partition: PartitionIndex(index),
            replicas: ids(replicas),
            isr: ids(replicas),
            leader: Some(BrokerId(replicas[0])),
            ..PartitionRecord::default()
        })
    }));
    records.extend(configs.iter().map(|(name, value)| topic_config(name, value)));
    apply(&mut image, &records);
    image
}

fn topic_config(name: &str, value: &str) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        target: ConfigTarget::Topic(TOPIC),
        name: name.to_owned(),
        value: Some(value.to_owned()),
    })
}

fn partition(image: &MetadataImage, index: i32) -> &PartitionImage {
    image.partition(&name(index)).unwrap()
}

/// `leader@epoch isr/elr`, as in `1@0 1,2,3/`.
fn describe(partition: &PartitionImage) -> String {
    let list =
        |ids: &[BrokerId]| ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(",");
    let leader = partition.leader.map_or("-".to_owned(), |leader| leader.0.to_string());
    let epoch = partition.leader_epoch.0;
    format!("{leader}@{epoch} {}/{}", list(&partition.isr), list(&partition.elr))
}

#[track_caller]
fn check(image: &MetadataImage, index: i32, expected: &str) {
    assert_eq!(describe(partition(image, index)), expected);
}

/// The epoch of a broker's registration.
fn epoch(image: &MetadataImage, id: i32) -> BrokerEpoch {
    image.broker(BrokerId(id)).unwrap().epoch
}

/// The heartbeat of a healthy broker.
fn heartbeat(image: &MetadataImage, id: i32, applied: u64) -> Heartbeat {
    let broker = BrokerId(id);
    let epoch = Some(epoch(image, id));
    Heartbeat { broker, epoch, applied, wants_shutdown: false, health: Default::default() }
}

/// Plans a change, and applies its records.
fn submit<C: crate::Change>(image: &mut MetadataImage, change: C) -> C::Outcome {
    try_submit(image, change).unwrap()
}

fn try_submit<C: crate::Change>(
    image: &mut MetadataImage,
    change: C,
) -> Result<C::Outcome, crate::ChangeError> {
    plan_at(image, change, 0)
}

fn plan_at<C: crate::Change>(
    image: &mut MetadataImage,
    change: C,
    now_ms: i64,
) -> Result<C::Outcome, crate::ChangeError> {
    let broker = BrokerId(1);
    let options = QuorumOptions {
        id: broker,
        voters: vec![broker],
        configured_voters: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 2,
        seed: 0,
    };
    let mut id = 7_u128;
    let mut planning = crate::Planning {
        image,
        records: Vec::new(),
        reason: String::new(),
        actor: Default::default(),
        undone: None,
        now: varve_protocol::vocabulary::TimestampMs(now_ms),
        membership: None,
        settings: &Default::default(),
        quorum: &Quorum::new(&options, Default::default()),
        broker,
        cluster_id: None,
        ids: &mut (Box::new(move || {
            id += 1;
            id - 1
        }) as crate::IdSource),
        reports: &mut Default::default(),
        restarted: &mut Default::default(),
    };
    let outcome = change.plan(&mut planning);
    planning.limit_history();
    outcome
}

/// Fences a broker. Returns the number of records.
fn fence(image: &mut MetadataImage, id: i32) -> usize {
    let records = plan_fence(image, &fixed(), &[(BrokerId(id), epoch(image, id))]);
    apply(image, &records);
    records.len()
}

fn unfence(image: &mut MetadataImage, id: i32) {
    let records = plan_unfence(image, &fixed(), BrokerId(id), epoch(image, id));
    apply(image, &records);
}

/// Starts the controlled shutdown of a broker.
fn shut_down(image: &mut MetadataImage, id: i32) {
    let records = plan_shutdown(image, &fixed(), BrokerId(id), epoch(image, id), false);
    apply(image, &records);
    hand_over(image);
}

/// Registers a new process of a broker.
fn restart(image: &mut MetadataImage, id: i32) {
    let rack = format!("r{id}");
    let mut again = registration(id, Some(&rack));
    again.incarnation.0 = image.broker(BrokerId(id)).unwrap().incarnation.0 + 100;
    let records = plan_register_member(image, &fixed(), &again);
    apply(image, &records);
}

/// A request for this in-sync set, based on the current state of the partition.
fn isr_change(image: &MetadataImage, index: i32, isr: &[i32]) -> IsrChange {
    let known = partition(image, index);
    IsrChange {
        partition: name(index),
        leader_epoch: known.leader_epoch,
        partition_epoch: known.partition_epoch,
        isr: isr.iter().map(|id| (BrokerId(*id), Some(epoch(image, *id)))).collect(),
    }
}

/// The leader requests this in-sync set.
fn alter(image: &mut MetadataImage, index: i32, isr: &[i32]) -> Result<(), ErrorCode> {
    let leader = partition(image, index).leader.unwrap();
    alter_as(image, leader, index, isr)
}

/// A broker requests this in-sync set. The response must describe the partition after the change.
fn alter_as(
    image: &mut MetadataImage,
    sender: BrokerId,
    index: i32,
    isr: &[i32],
) -> Result<(), ErrorCode> {
    let request = isr_change(image, index, isr);
    if !isr.contains(&sender.0) {
        let IsrChange {
            partition: TopicIdPartition { topic_id, partition },
            leader_epoch,
            partition_epoch,
            ..
        } = request;
        let records = plan_withdrawal(
            image,
            &fixed(),
            sender,
            PartitionVersion { topic_id, partition, leader_epoch, partition_epoch },
        )?;
        apply(image, &records);
        return Ok(());
    }
    let (records, altered) = plan_alter_partition(image, &fixed(), sender, &request)?;
    apply(image, &records);
    let known = partition(image, index);
    assert_eq!((altered.leader, altered.leader_epoch), (known.leader, known.leader_epoch));
    assert_eq!((&altered.isr, altered.partition_epoch), (&known.isr, known.partition_epoch));
    Ok(())
}
