//! Replicas agree on what retention and compaction have deleted.

use varve_protocol::records::{Batches, DecompressLimits};
use varve_protocol::vocabulary::{MonotonicMs, Now, Offset, TimestampMs};
use varve_storage::config::CleanupPolicy;
use varve_storage::{Disk, DiskFile, OpenMode, list_set_aside};

use super::*;

const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

fn compacted() -> LogConfig {
    LogConfig {
        cleanup: CleanupPolicy::COMPACT,
        segment_ms: 1_000,
        delete_retention_ms: 1_000,
        min_cleanable_dirty_ratio: 0.0,
        ..LogConfig::default()
    }
}

fn configure(cluster: &mut ShardCluster, config: &LogConfig) {
    for node in cluster.nodes.values_mut() {
        let configs = vec![(TIP, config.clone().into())];
        node.command(Command::SetConfig { configs, response: NOBODY }, cluster.now_ms);
    }
}

/// Runs the maintenance of a broker whose wall clock is `ahead_ms` ahead.
fn maintain(cluster: &mut ShardCluster, id: i32, ahead_ms: i64, is_trusted: bool) {
    for _ in 0..3 {
        cluster.now_ms += 10_000;
        let wall = TimestampMs(1_000 + cluster.now_ms + ahead_ms);
        let now = Now { wall, monotonic: MonotonicMs(cluster.now_ms) };
        let node = cluster.node(id);
        node.core.set_clock_trusted(is_trusted, now);
        let mut jobs = node.core.poll_maintenance(now);
        while let Some(job) = jobs.pop().or_else(|| node.core.poll_prompt_job()) {
            node.core.on_maintained(job.run(), now).unwrap();
        }
        node.flush();
    }
}

/// Lets followers copy the leader's log and its positions.
fn replicate(cluster: &mut ShardCluster, followers: &[i32]) {
    cluster.node(cluster.leader).flush();
    for id in followers.iter().chain(followers) {
        cluster.catch_up(*id);
    }
}

/// Writes a record and replicates it to these followers.
fn put(cluster: &mut ShardCluster, key: &str, value: Option<&str>, followers: &[i32]) {
    let mut builder = BatchBuilder::new(Compression::None);
    let key = Some(key.as_bytes());
    let value = value.map(str::as_bytes);
    let timestamp = TimestampMs(1_000 + cluster.now_ms);
    builder.push(NewRecord { timestamp, key, value, headers: &[] }).unwrap();
    let batch = validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap();
    cluster.produce_batch(cluster.leader, NOBODY, Acks::Leader, batch);
    replicate(cluster, followers);
}

/// Writes another key for a long time. The followers copy the log, and these brokers compact it.
fn run(cluster: &mut ShardCluster, followers: &[i32], compacting: &[i32]) {
    for _ in 0..6 {
        put(cluster, "other", Some("value"), followers);
        for id in compacting {
            maintain(cluster, *id, 0, true);
        }
    }
}

/// The records with the key `person` on a broker.
fn person(cluster: &mut ShardCluster, id: i32) -> Vec<&'static str> {
    let node = cluster.node(id);
    let batches = Batches::new(node.bytes(node.core.reader(&TIP).unwrap().log_start()));
    let records =
        batches.flat_map(|batch| batch.unwrap().records(&DecompressLimits::STORED).unwrap());
    let found =
        records.map(Result::unwrap).filter(|record| record.key.as_deref() == Some(b"person"));
    found.map(|record| if record.value.is_some() { "value" } else { "tombstone" }).collect()
}

/// All replicas have a value. Then broker 3 leaves the ISR, and the key is deleted.
fn deleted_without_broker_3() -> ShardCluster {
    let mut cluster = ShardCluster::new();
    configure(&mut cluster, &compacted());
    put(&mut cluster, "person", Some("secret"), &[2, 3]);
    cluster.elect(1, &[1, 2]);
    put(&mut cluster, "person", None, &[2]);
    cluster
}

/// Regression: a replica that was absent for longer than `delete.retention.ms` missed the tombstone,
/// and returned the deleted value as leader.
#[test]
fn a_tombstone_stays_until_an_absent_replica_has_applied_it() {
    let mut cluster = deleted_without_broker_3();
    run(&mut cluster, &[2], &[1, 2]);
    assert_eq!([1, 2].map(|id| person(&mut cluster, id)), [["tombstone"]; 2]);
    // A new replica could still copy the value from broker 3.
    run(&mut cluster, &[2, 3], &[1, 2]);
    assert_eq!(person(&mut cluster, 3), ["value", "tombstone"]);
    assert_eq!(person(&mut cluster, 1), ["tombstone"]);
    run(&mut cluster, &[2, 3], &[1, 2, 3]);
    assert_eq!([1, 2, 3].map(|id| person(&mut cluster, id).len()), [0; 3]);
}

#[test]
fn an_old_copy_of_a_log_is_replaced() {
    let mut cluster = deleted_without_broker_3();
    let backup = cluster.node(3).disk.after_kill();
    run(&mut cluster, &[2, 3], &[1, 2, 3]);
    assert_eq!(person(&mut cluster, 1), [""; 0]);
    // The cleaned end is durable, and a follower has it too.
    for (id, disk) in [(2, cluster.node(2).disk.after_power_cut(1)), (3, backup)] {
        cluster.nodes.insert(id, Node::new(id, disk));
    }
    configure(&mut cluster, &compacted());
    assert_eq!(person(&mut cluster, 3), ["value"]);
    cluster.elect(2, &[1, 2]);
    replicate(&mut cluster, &[1, 3]);
    assert_eq!(person(&mut cluster, 3), [""; 0]);
    assert_eq!(cluster.node(3).log(), cluster.node(2).log());
    assert_eq!(cluster.grant(), "1,2,3");
    assert_eq!(list_set_aside(&cluster.node(3).disk).unwrap().len(), 1);
}

/// Regression: only `partition.state` and the header showed that a segment was old. If one of them
/// was lost or old too, the deleted value returned.
#[test]
fn an_old_segment_is_replaced_whatever_else_is_damaged() {
    for damage in ["header", "old state", "no state"] {
        let mut cluster = ShardCluster::new();
        // Large values keep compaction from merging the first segment with the next one.
        configure(&mut cluster, &LogConfig { segment_bytes: 1 << 20, ..compacted() });
        let large = ".".repeat(600_000);
        put(&mut cluster, "person", Some("secret"), &[2, 3]);
        put(&mut cluster, "first", Some(&large), &[2, 3]);
        put(&mut cluster, "second", Some(&large), &[2, 3]);
        run(&mut cluster, &[2, 3], &[1, 2, 3]);
        let backup = cluster.node(3).disk.after_kill();
        put(&mut cluster, "person", None, &[2, 3]);
        (0..2).for_each(|_| run(&mut cluster, &[2, 3], &[1, 2, 3]));
        let disk = cluster.node(3).disk.after_kill();
        let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
        let segment = format!("{dir}/{:020}.log", 0);
        let state = format!("{dir}/partition.state");
        let restore = |path: &str| {
            let old = backup.open(path, OpenMode::Read).unwrap();
            let bytes = old.map(0, old.len().unwrap().try_into().unwrap()).unwrap();
            disk.open(path, OpenMode::Replace).unwrap().write_at(0, &[&bytes]).unwrap();
        };
        restore(&segment);
        match damage {
            "header" => disk.flip_bit(&segment, 20, 0),
            "old state" => restore(&state),
            _ => disk.remove(&state).unwrap(),
        }
        cluster.nodes.insert(3, Node::new(3, disk));
        configure(&mut cluster, &compacted());
        assert_eq!(person(&mut cluster, 3), ["value"], "{damage}");
        cluster.elect(1, &[1, 2]);
        replicate(&mut cluster, &[2, 3]);
        assert_eq!(person(&mut cluster, 3), [""; 0], "{damage}");
        assert_eq!(cluster.node(3).log(), cluster.node(1).log(), "{damage}");
    }
}

/// The old log has the value and its tombstone, but the tombstone is unreadable. The other replicas
/// have removed both.
#[test]
fn a_repair_does_not_drop_a_tombstone_of_an_old_copy() {
    let mut cluster = deleted_without_broker_3();
    run(&mut cluster, &[2, 3], &[1, 2]);
    let backup = cluster.node(3).disk.after_kill();
    run(&mut cluster, &[], &[3]);
    replicate(&mut cluster, &[2, 3]);
    maintain(&mut cluster, 1, 0, true);
    run(&mut cluster, &[2], &[1, 2]);
    assert_eq!(person(&mut cluster, 1), [""; 0]);
    cluster.nodes.insert(3, Node::new(3, backup));
    configure(&mut cluster, &compacted());
    let now_ms = cluster.now_ms;
    let node = cluster.node(3);
    let value_bytes = node.read(Offset(0), 1).unwrap().len() as u64;
    let path = format!("p/{}/{:020}.log", node.disk.list("p").unwrap()[0].name, 0);
    node.disk.flip_bit(&path, 4_096 + value_bytes + 65, 1);
    node.read_and_report(Offset(1), 1, now_ms).unwrap_err();
    cluster.elect(1, &[1, 2]);
    cluster.run(&[1, 2, 3], 40);
    assert_eq!(person(&mut cluster, 3), [""; 0]);
    assert_eq!(cluster.node(3).log(), cluster.node(1).log());
}

/// A slow copy must not start again whenever the leader compacts or changes.
#[test]
fn a_new_replica_copies_the_cleaned_part_once() {
    let mut cluster = deleted_without_broker_3();
    for key in ["a", "b", "c"] {
        put(&mut cluster, key, Some("value"), &[2]);
    }
    run(&mut cluster, &[2, 3], &[1, 2, 3]);
    cluster.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    configure(&mut cluster, &compacted());
    cluster.elect(1, &[1, 2]);
    cluster.fetch_bytes_max = 1;
    cluster.fetch(3);
    for (leader, follower, copied) in [(1, 2, 1), (2, 1, 2), (1, 2, 3)] {
        cluster.elect(leader, &[1, 2]);
        cluster.fetch(3);
        cluster.node(3).flush();
        cluster.deliver_progress(3);
        assert_eq!(cluster.node(3).log().len(), copied);
        run(&mut cluster, &[follower], &[1, 2]);
    }
}

/// After an unclean election, the leader's log can end below its cleaned end. Its new tombstones are
/// not cleaned.
#[test]
fn new_records_are_never_below_the_cleaned_end() {
    let mut cluster = deleted_without_broker_3();
    run(&mut cluster, &[2, 3], &[1, 2, 3]);
    cluster.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    configure(&mut cluster, &compacted());
    cluster.elect(1, &[1, 2]);
    cluster.fetch(3);
    cluster.elect(3, &[3]);
    put(&mut cluster, "person", Some("secret"), &[]);
    put(&mut cluster, "person", None, &[]);
    run(&mut cluster, &[], &[3]);
    assert_eq!(person(&mut cluster, 3), ["tombstone"]);
}

fn log_starts(cluster: &mut ShardCluster) -> [i64; 3] {
    [1, 2, 3].map(|id| cluster.node(id).core.reader(&TIP).unwrap().log_start().0)
}

/// Regression: a follower whose clock was wrong for a moment deleted all records. When it became
/// leader, the others did the same.
#[test]
fn only_the_leader_applies_retention() {
    let mut cluster = ShardCluster::new();
    put(&mut cluster, "key", Some("value"), &[2, 3]);
    maintain(&mut cluster, 3, 30 * DAY_MS, true);
    assert_eq!(log_starts(&mut cluster), [0, 0, 0]);
    maintain(&mut cluster, 1, 30 * DAY_MS, true);
    replicate(&mut cluster, &[2, 3]);
    assert_eq!(log_starts(&mut cluster), [1, 1, 1]);
    maintain(&mut cluster, 2, 0, true);
    assert_eq!(cluster.node(2).core.reader(&TIP).unwrap().size_bytes(), 0);
}

#[test]
fn a_leader_with_a_wrong_clock_deletes_only_by_size() {
    let mut cluster = ShardCluster::new();
    put(&mut cluster, "key", Some("value"), &[2, 3]);
    maintain(&mut cluster, 1, 30 * DAY_MS, false);
    assert_eq!(log_starts(&mut cluster), [0, 0, 0]);
    // The idle log is checked again once the clock is trusted.
    maintain(&mut cluster, 1, 30 * DAY_MS, true);
    assert_eq!(log_starts(&mut cluster), [1, 0, 0]);
    put(&mut cluster, "key", Some("value"), &[2, 3]);
    configure(&mut cluster, &LogConfig { retention_bytes: 0, ..LogConfig::default() });
    maintain(&mut cluster, 1, 30 * DAY_MS, false);
    assert_eq!(log_starts(&mut cluster), [2, 1, 1]);
}
