//! Bits that flip on a broker's disk while it is running. No consumer receives corrupt data. If
//! another replica is in sync, the broker repairs the log by itself.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::{FETCH_VERSION, fetch_request};
use varve_protocol::ErrorCode;
use varve_protocol::messages::FetchRequest;

use super::{
    compare_replicas, connect_to, create, data, produce, produce_all, read_from, start, values,
};
use crate::files::{find_record, flip_bit, segments};

const TOPIC: &str = "corrupt";
const RECORDS: usize = 30;

/// Flips a bit of record `number` in a broker's log of the topic.
#[track_caller]
fn corruption(cluster: &Cluster, broker: i32, number: usize) {
    let found = find_record(&logs(cluster, broker), &format!("record {number}"));
    let (path, position) = found.expect("the broker has the record");
    flip_bit(&path, position + 3);
}

/// The folder with the logs of a broker.
fn logs(cluster: &Cluster, broker: i32) -> PathBuf {
    data(cluster, broker).join("p")
}

/// Three brokers and a topic with [`RECORDS`] records.
fn filled_cluster() -> Cluster {
    let cluster = start(TOPIC, 3, &[("min.insync.replicas", "2")]);
    produce_all(&cluster, TOPIC, None, 0..RECORDS);
    cluster
}

fn expected(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("record {number}")).collect()
}

/// Reads the topic from start to end from its present leader. Corrupt data fails the test.
#[track_caller]
fn read_all(cluster: &Cluster, count: usize) {
    wait_for("all records to be read", PATIENCE, || {
        let leader = cluster.leader(TOPIC, 0);
        let Ok(found) = read_from(cluster, leader, TOPIC) else { return None };
        assert!(expected(count).starts_with(&found), "{found:?}");
        (found.len() == count).then_some(())
    });
}

/// Reads from a replica as a consumer in its rack does, even if it is a follower (KIP-392).
fn read_in_rack(cluster: &Cluster, broker: i32, offset: i64) -> (ErrorCode, Vec<String>) {
    let request = fetch_request(TOPIC, &[(0, offset)], 100);
    let request = FetchRequest { rack_id: format!("rack-{broker}"), ..request };
    let response = connect_to(cluster, broker).call(FETCH_VERSION, &request).unwrap();
    let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
    let found = partitions.next().unwrap();
    (ErrorCode::from_code(found.error_code), values(found.records.to_bytes().unwrap()))
}

/// Checks that all replicas are in sync and have the same bytes.
#[track_caller]
fn check_repaired(cluster: Cluster, count: usize) {
    cluster.wait_for_isr(TOPIC, 0, 3);
    let last = produce(&cluster, TOPIC, None, count);
    assert_eq!(last, i64::try_from(count).unwrap());
    read_all(&cluster, count + 1);
    assert_eq!(compare_replicas(cluster, TOPIC, last + 1), count + 1);
}

/// The leader sent corrupt data from its disk, and clients that verify checksums could not
/// continue.
#[test]
fn a_corrupt_leader_steps_down_and_is_repaired() {
    let cluster = filled_cluster();
    let corrupt = cluster.leader(TOPIC, 0);
    corruption(&cluster, corrupt, 10);
    let mut connection = connect_to(&cluster, corrupt);
    // Records before the corruption are returned. For the others, the client gets an error that it
    // retries, later with another leader.
    let (code, _, bytes) = connection.fetch(TOPIC, 0, 0, 100).unwrap();
    assert_eq!((code, values(bytes)), (ErrorCode::None, expected(10)));
    let (code, _, bytes) = connection.fetch(TOPIC, 0, 10, 100).unwrap();
    assert_eq!((code, bytes.len()), (ErrorCode::KafkaStorageError, 0));
    cluster.wait_for_state(TOPIC, 0, None, "another leader", |state| {
        state.leader != corrupt && state.leader > 0
    });
    read_all(&cluster, RECORDS);
    check_repaired(cluster, RECORDS);
}

#[test]
fn a_segment_that_has_lost_its_end_is_repaired() {
    let cluster = filled_cluster();
    let leader = cluster.leader(TOPIC, 0);
    for path in segments(&logs(&cluster, leader)) {
        File::options().write(true).open(path).unwrap().set_len(5_000).unwrap();
    }
    let is_repaired = || read_in_rack(&cluster, leader, 0).1 == expected(RECORDS);
    wait_for("a repair", PATIENCE, || is_repaired().then_some(()));
    check_repaired(cluster, RECORDS);
}

/// A truncation would delete the last good copies of the batch that is corrupt on the next leader.
#[test]
fn replicas_that_are_corrupt_in_different_places_are_repaired() {
    let cluster = filled_cluster();
    let mut replicas = [1, 2, 3];
    let leader = cluster.leader(TOPIC, 0);
    // The replicas lead in this order.
    replicas.rotate_left(usize::try_from(leader - 1).unwrap());
    for broker in replicas {
        let has_all = || read_in_rack(&cluster, broker, 0).1.len() == RECORDS;
        wait_for("the high watermark", PATIENCE, || has_all().then_some(()));
    }
    let corruptions: Vec<(i32, usize)> = replicas.into_iter().zip([10, 15, 20]).collect();
    for (broker, number) in &corruptions {
        corruption(&cluster, *broker, *number);
    }
    // All replicas find their corruption at about the same time.
    for (broker, number) in &corruptions {
        read_in_rack(&cluster, *broker, i64::try_from(*number).unwrap());
    }
    for (broker, number) in corruptions {
        wait_for("a repair", PATIENCE, || {
            let (_, found) = read_in_rack(&cluster, broker, i64::try_from(number).unwrap());
            (found == expected(RECORDS)[number..]).then_some(())
        });
    }
    check_repaired(cluster, RECORDS);
}

#[test]
fn a_corrupt_follower_is_repaired() {
    let cluster = filled_cluster();
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    let fetch = || read_in_rack(&cluster, follower, 0);
    wait_for("the follower to serve all", PATIENCE, || (fetch().1.len() == RECORDS).then_some(()));
    corruption(&cluster, follower, 0);
    assert_eq!(fetch(), (ErrorCode::KafkaStorageError, Vec::new()));
    wait_for("the follower to serve all again", PATIENCE, || {
        let (code, found) = fetch();
        assert!(expected(RECORDS).starts_with(&found), "{code:?} {found:?}");
        (found.len() == RECORDS).then_some(())
    });
    assert_eq!(cluster.leader(TOPIC, 0), leader, "the leader had nothing to do with it");
    check_repaired(cluster, RECORDS);
}

/// No client reads from these followers. After its start, a broker checks their records by itself.
#[test]
fn the_scrub_finds_corruption_in_unread_records() {
    let mut cluster = filled_cluster();
    let corrupt = cluster.leader(TOPIC, 0) % 3 + 1;
    // A clean shutdown, so that the next start has no reason to check the logs.
    assert!(cluster.broker(corrupt).terminate().success());
    corruption(&cluster, corrupt, 10);
    cluster.broker(corrupt).restart();
    wait_for("the log to be repaired", PATIENCE, || {
        find_record(&logs(&cluster, corrupt), "record 10")
    });
    check_repaired(cluster, RECORDS);
}

/// No other replica exists: nothing is truncated, and all intact records are served.
#[test]
fn only_replica_rejects_reads_of_corrupt_records() {
    let mut cluster = Cluster::temporary(1, &[]);
    create(&cluster, TOPIC, 1, &[]);
    produce_all(&cluster, TOPIC, None, 0..RECORDS);
    corruption(&cluster, 1, 10);
    for round in 0..2 {
        let mut connection = connect_to(&cluster, 1);
        let mut fetch = |offset| {
            let (code, high_watermark, bytes) = connection.fetch(TOPIC, 0, offset, 100).unwrap();
            (code, high_watermark, values(bytes))
        };
        let (code, _, found) = fetch(0);
        assert_eq!((code, found), (ErrorCode::None, expected(10)), "round {round}");
        let (code, _, found) = fetch(10);
        assert_eq!((code, found), (ErrorCode::CorruptMessage, Vec::new()), "round {round}");
        let (code, high_watermark, found) = fetch(11);
        let rest = expected(RECORDS + round).split_off(11);
        assert_eq!((code, found), (ErrorCode::None, rest), "round {round}");
        let end = i64::try_from(RECORDS + round).unwrap();
        assert_eq!(high_watermark, end, "round {round}");
        if round == 0 {
            assert_eq!(produce(&cluster, TOPIC, None, RECORDS), end);
            // A restart does not truncate the log either.
            cluster.terminate_all();
            cluster.restart_all();
        }
    }
}

/// Three brokers that have all records, and are stopped.
fn stopped_cluster() -> Cluster {
    let mut cluster = filled_cluster();
    for broker in 1..=3 {
        let has_all = || read_in_rack(&cluster, broker, 0).1.len() == RECORDS;
        wait_for("the high watermark", PATIENCE, || has_all().then_some(()));
    }
    cluster.terminate_all();
    cluster
}

/// Each batch is intact on only one replica.
#[test]
fn the_last_in_sync_replica_copies_batches_from_its_followers() {
    let mut cluster = stopped_cluster();
    for (broker, number) in [(1, 13), (1, 17), (2, 13), (2, 19), (3, 17), (3, 19)] {
        corruption(&cluster, broker, number);
    }
    cluster.restart_all();
    for broker in 1..=3 {
        let is_repaired = || read_in_rack(&cluster, broker, 0).1 == expected(RECORDS);
        wait_for("a repair", PATIENCE, || is_repaired().then_some(()));
    }
    check_repaired(cluster, RECORDS);
}

#[test]
fn corrupt_segment_headers_on_all_replicas_lose_no_records() {
    let mut cluster = stopped_cluster();
    for broker in cluster.brokers() {
        for path in segments(&broker.folder().join("data/p")) {
            let file = File::options().write(true).open(path).unwrap();
            file.write_all_at(&[0; 4_096], 0).unwrap();
        }
    }
    cluster.restart_all();
    check_repaired(cluster, RECORDS);
}

/// The leader is the last in-sync replica, and the others are intact.
#[test]
fn a_leader_that_has_lost_its_segments_steps_down() {
    let mut cluster = start(TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..RECORDS);
    let leader = cluster.leader(TOPIC, 0);
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for broker in [first, second, leader] {
        assert!(cluster.broker(broker).terminate().success());
    }
    for path in segments(&logs(&cluster, leader)) {
        fs::remove_file(path).unwrap();
    }
    cluster.restart_all();
    check_repaired(cluster, RECORDS);
}
