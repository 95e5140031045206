//! Many consumer groups with one member each, and one group with many members.

use std::path::Path;
use std::time::Duration;

use varve_protocol::messages::FindCoordinatorRequest;

use super::consumers::{Assignments, Consumers};
use super::cost::Cost;
use super::measurement::Measurement;
use super::producer::FixedRateProducer;
use crate::many_partitions::{create_topic, wait_for_replicas};
use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::Cluster;
use varve_harness::process::DEFAULT_JOURNAL;

const TOPIC: &str = "consumed";
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The partitions of the topic that all groups read.
const GROUPS_PARTITIONS: i32 = 4;
/// The producer sends 100 records per second to all groups. Larger batches cause fewer Fetch
/// responses for each group, so that the consumers do not need most of the processor time.
const BATCH_RECORDS: u32 = 25;
const PRODUCE_INTERVAL: Duration = Duration::from_millis(250);
/// The broker's default, which the harness otherwise replaces with 0. Without this delay, the group
/// rebalances several times while its members start.
const MEMBERS_SETTINGS: [(&str, &str); 1] = [("groups.initial_rebalance_delay_ms", "3000")];
/// How long it may take until the cluster has a group coordinator.
const COORDINATOR_LIMIT: Duration = Duration::from_secs(60);

/// Measures `count` consumer groups with one member each. All of them read one topic with four
/// partitions, and commit once per second. A group is served when its member has all partitions.
///
/// # Panics
/// If a broker or a consumer fails, or a step takes too long.
pub(super) fn consumer_groups(folder: &Path, count: u32, idle_time: Duration) -> Cost {
    let cluster = Cluster::start(folder, 3, &[DEFAULT_JOURNAL]);
    create_topic(&cluster, TOPIC, GROUPS_PARTITIONS);
    create_offsets_topic(&cluster);
    let producer = FixedRateProducer::new(&cluster, TOPIC, BATCH_RECORDS, PRODUCE_INTERVAL);
    let measurement = Measurement { cluster: &cluster, idle_time, producer: Some(producer) };
    let (cost, consumers) = measurement.run(count, || {
        let groups = (0..count).map(|number| format!("group-{number}")).collect();
        let consumers = Consumers::start(&cluster, TOPIC, groups);
        consumers.wait_for_assignments("the partitions of all groups", |assignments| {
            assignments.len() == count as usize
                && assignments.values().all(|found| found.len() == GROUPS_PARTITIONS as usize)
        });
        consumers
    });
    let received = consumers.stop();
    let batches = cost.with_clients.acknowledgements.map_or(0, |received| received.count);
    let expected = u64::from(batches) * u64::from(BATCH_RECORDS) * u64::from(count);
    // If the groups cannot keep up, the measured traffic is not the intended one.
    assert!(received >= expected / 2, "the groups received {received} of {expected} records");
    cost
}

/// Measures one group with `count` members, which read one topic with as many partitions. The
/// members are served when each of them has one partition. Afterwards, one of them is closed.
///
/// # Panics
/// If a broker or a consumer fails, or a step takes too long.
pub(super) fn group_members(folder: &Path, count: u32, idle_time: Duration) -> Cost {
    let partitions = i32::try_from(count).expect("the count is far below 2^31");
    let cluster = Cluster::start(folder, 3, &[&MEMBERS_SETTINGS[..], &[DEFAULT_JOURNAL]].concat());
    create_topic(&cluster, TOPIC, partitions);
    create_offsets_topic(&cluster);
    let measurement = Measurement { cluster: &cluster, idle_time, producer: None };
    let (cost, consumers) = measurement.run(count, || {
        let groups = vec!["group".to_owned(); count as usize];
        let consumers = Consumers::start(&cluster, TOPIC, groups);
        consumers.wait_for_assignments("one partition for each member", |assignments| {
            assignments.values().all(|found| found.len() == 1)
                && is_complete(assignments, partitions)
        });
        consumers
    });
    let began = now();
    consumers.close_one();
    consumers.wait_for_assignments("all partitions after a member closed", |assignments| {
        assignments.len() < count as usize && is_complete(assignments, partitions)
    });
    let reassigned_in = Some(now() - began);
    consumers.stop();
    Cost { reassigned_in, ..cost }
}

/// Whether each of the partitions from 0 to `partitions` is assigned to exactly one consumer.
fn is_complete(assignments: &Assignments, partitions: i32) -> bool {
    let mut assigned: Vec<i32> = assignments.values().flatten().copied().collect();
    assigned.sort_unstable();
    assigned.into_iter().eq(0..partitions)
}

/// Creates the internal topic for offsets, so that its creation is not part of the measurement.
fn create_offsets_topic(cluster: &Cluster) {
    let request = FindCoordinatorRequest { key: "group".to_owned(), ..Default::default() };
    wait_for("a group coordinator", COORDINATOR_LIMIT, || {
        let response = cluster.connect_except(None).call(1, &request).ok()?;
        (response.error_code == 0).then_some(())
    });
    wait_for_replicas(cluster, OFFSETS_TOPIC);
}
