//! All brokers stop, and one disk is empty, old or gone. The records and the committed offsets on
//! the other two survive with default settings.

use std::fs;
use std::path::PathBuf;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::{Connection, commit_request, offset_fetch_request};
use varve_harness::process::BrokerProcess;

use super::coordinator::coordinator;
use super::{
    batch_of, connect_to, create, data, others, produce, produce_all, restart, start, values,
};
use crate::files::{copy, restore};

pub(super) const TOPIC: &str = "kept";
const GROUP: &str = "readers";
/// The number of records in a backup, and in the end.
pub(super) const OLD_RECORDS: usize = 10;
pub(super) const RECORDS: usize = 30;

/// Regression: the last in-sync replica led with whatever its disk held, and the others truncated
/// their logs.
#[test]
fn a_broker_that_returns_first_with_an_empty_disk_loses_nothing() {
    let mut cluster = start(TOPIC, 3, &[]);
    write_and_commit(&cluster, 0..RECORDS);
    let last = stop_with_leader_last(&mut cluster);
    fs::remove_dir_all(data(&cluster, last)).unwrap();
    return_first(&mut cluster, last);
    check_records_and_offset(&cluster);
}

/// Regression: metadata entries kept their frames. A batch above `memory.replication_bytes_max` needs
/// that whole budget, so it waited for ever, and all other replication with it.
#[test]
fn a_broker_with_an_empty_disk_copies_a_batch_above_its_memory_budget() {
    let mut cluster = Cluster::temporary(3, &[("memory.replication_bytes_max", "\"4MiB\"")]);
    create(&cluster, TOPIC, 3, &[("max.message.bytes", "8000000")]);
    let mut leader = connect_to(&cluster, cluster.leader(TOPIC, 0));
    assert_eq!(leader.produce(TOPIC, 0, batch_of("x".repeat(5 << 20))).unwrap().error_code, 0);
    cluster.broker(1).kill();
    cluster.wait_for_isr(TOPIC, 0, 2);
    fs::remove_dir_all(data(&cluster, 1)).unwrap();
    restart(&mut cluster, &[1]);
    cluster.wait_for_isr(TOPIC, 0, 3);
}

#[test]
fn a_broker_that_returns_first_with_an_old_copy_loses_nothing() {
    let mut cluster = start(TOPIC, 3, &[]);
    write_and_commit(&cluster, 0..OLD_RECORDS);
    let leader = cluster.leader(TOPIC, 0);
    // A snapshot of the running broker has its present broker epoch, so only its log shows its age.
    cluster.broker(leader).pause();
    let backup = back_up(&cluster, leader);
    cluster.broker(leader).resume();
    write_and_commit(&cluster, OLD_RECORDS..RECORDS);
    stop_with_leader_last(&mut cluster);
    restore(&backup, &data(&cluster, leader));
    return_first(&mut cluster, leader);
    check_records_and_offset(&cluster);
}

/// Regression: the copy elected a voter that was behind, although that voter's metadata showed a later
/// run of its broker. The third broker then set its newer records aside.
#[test]
fn a_voter_that_is_behind_recognises_a_copy_from_an_earlier_run() {
    let mut cluster = start(TOPIC, 3, &[]);
    let (old, behind, intact) = (1, 2, 3);
    write_and_commit(&cluster, 0..OLD_RECORDS);
    cluster.broker(old).kill();
    let backup = back_up(&cluster, old);
    cluster.wait_for_isr(TOPIC, 0, 2);
    restart(&mut cluster, &[old]);
    cluster.wait_for_isr(TOPIC, 0, 3);
    assert!(cluster.broker(behind).terminate().success());
    cluster.wait_for_isr(TOPIC, 0, 2);
    write_and_commit(&cluster, OLD_RECORDS..RECORDS);
    cluster.broker(intact).kill();
    cluster.broker(old).kill();
    restore(&backup, &data(&cluster, old));
    let starting = [old, behind].map(|id| cluster.broker(id).begin_restart());
    starting[0].wait_for_log("has lost acknowledged entries");
    restart(&mut cluster, &[intact]);
    for (id, starting) in [old, behind].into_iter().zip(starting) {
        *cluster.broker(id) = starting.wait();
    }
    check_records_and_offset(&cluster);
}

/// Regression: each restart took a replica out of the in-sync set, so the partition waited for the
/// broker that was left in it.
#[test]
fn two_brokers_serve_everything_after_a_power_failure_of_three() {
    let mut cluster = start(TOPIC, 3, &[]);
    write_and_commit(&cluster, 0..RECORDS);
    let dead = cluster.leader(TOPIC, 0);
    // No broker notices the end of another one.
    cluster.brokers().iter().for_each(BrokerProcess::pause);
    cluster.kill_all();
    restart(&mut cluster, &others(dead));
    check_records_and_offset(&cluster);
}

/// Regression: the leader kept its partition and rejected all writes, and named itself to clients.
#[test]
fn a_leader_whose_directory_fails_hands_over() {
    let cluster = start(TOPIC, 3, &[("segment.ms", "1")]);
    write_and_commit(&cluster, 0..OLD_RECORDS);
    let leader = cluster.leader(TOPIC, 0);
    // The next segment cannot be created.
    let logs = data(&cluster, leader).join("p");
    fs::rename(&logs, logs.with_extension("gone")).unwrap();
    for number in OLD_RECORDS..RECORDS {
        let offset = produce(&cluster, TOPIC, Some(leader), number);
        // Regression: it reported its old end for the rest of its lease.
        let end = connect_to(&cluster, leader).offset_at(TOPIC, 0, -1).ok();
        assert!(end.is_none_or(|end| end > offset), "the end {end:?} after offset {offset}");
    }
    let state = cluster.connect_except(Some(leader)).partition_state(TOPIC, 0).unwrap();
    assert_ne!(state.leader, leader);
    connect_to(&cluster, leader).partition_state(TOPIC, 0).unwrap_err();
}

/// Stops the leader last, so that it is the last in-sync replica. Returns it.
fn stop_with_leader_last(cluster: &mut Cluster) -> i32 {
    let leader = cluster.leader(TOPIC, 0);
    let [first, second] = others(leader);
    cluster.broker(first).kill();
    cluster.wait_for_isr(TOPIC, 0, 2);
    cluster.broker(second).kill();
    cluster.broker(leader).kill();
    leader
}

/// Starts a broker, and the other two when it listens for them.
fn return_first(cluster: &mut Cluster, first: i32) {
    let starting = cluster.broker(first).begin_restart();
    starting.wait_for_log("waiting ");
    restart(cluster, &others(first));
    *cluster.broker(first) = starting.wait();
    cluster.wait_for_isr(TOPIC, 0, 3);
}

fn write_and_commit(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    let committed_offset = i64::try_from(numbers.end).unwrap();
    write(cluster, numbers);
    let request = commit_request(GROUP, TOPIC, &[(0, committed_offset)]);
    wait_for("a commit", PATIENCE, || {
        let response = open(cluster, coordinator(cluster, GROUP, None))?.call(7, &request).ok()?;
        (response.topics[0].partitions[0].error_code == 0).then_some(())
    });
}

#[track_caller]
fn check_records_and_offset(cluster: &Cluster) {
    let request = offset_fetch_request(GROUP, TOPIC, 1);
    let offset = wait_for("the committed offset", PATIENCE, || {
        let response = open(cluster, coordinator(cluster, GROUP, None))?.call(5, &request).ok()?;
        let found = response.topics.first()?.partitions.first()?;
        (response.error_code == 0 && found.error_code == 0).then_some(found.committed_offset)
    });
    assert_eq!(offset, i64::try_from(RECORDS).unwrap());
    check_records(cluster, 0..RECORDS);
}

pub(super) fn write(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    produce_all(cluster, TOPIC, None, numbers);
}

/// Checks that the topic has exactly these records from the first one on, and accepts another one.
#[track_caller]
pub(super) fn check_records(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    let expected: Vec<_> = (numbers.start..=numbers.end).map(|it| format!("record {it}")).collect();
    let end = produce(cluster, TOPIC, None, numbers.end);
    assert_eq!(end, i64::try_from(numbers.end).unwrap(), "the offset of a new record");
    let mut found = Vec::new();
    wait_for("all records", PATIENCE, || {
        let next = i64::try_from(numbers.start + found.len()).unwrap();
        let mut leader = open(cluster, cluster.leader(TOPIC, 0))?;
        found.extend(values(leader.fetch(TOPIC, 0, next, 100).ok()?.2));
        (found.len() >= expected.len()).then_some(())
    });
    assert_eq!(found, expected);
}

fn open(cluster: &Cluster, broker: i32) -> Option<Connection> {
    Connection::open(cluster.process(broker).address()).ok()
}

/// Copies the data directory of a broker, and returns the copy.
pub(super) fn back_up(cluster: &Cluster, broker: i32) -> PathBuf {
    let backup = cluster.folder().join(format!("backup-{broker}"));
    copy(&data(cluster, broker), &backup);
    backup
}
