//! Replicas agree on what retention and compaction have deleted.

use varve_protocol::records::{Batches, DecompressLimits};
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

fn configure(world: &mut World, config: &LogConfig) {
    for node in world.nodes.values_mut() {
        let configs = vec![(TIP, Arc::new(config.clone()))];
        node.command(Command::SetConfig { configs, answer: NOBODY }, world.now_ms);
    }
}

/// Runs the maintenance of a broker whose wall clock is `ahead_ms` ahead.
fn maintain(world: &mut World, id: i32, ahead_ms: i64, is_trusted: bool) {
    for _ in 0..3 {
        world.now_ms += 10_000;
        let wall = TimestampMs(1_000 + world.now_ms + ahead_ms);
        let now = Now { wall, monotonic_ms: world.now_ms };
        let node = world.node(id);
        node.core.set_clock_trusted(is_trusted, now);
        let mut jobs = node.core.poll_maintenance(now);
        while let Some(job) = jobs.pop().or_else(|| node.core.poll_prompt_job()) {
            node.core.on_maintained(job.run(), now).unwrap();
        }
        node.commit();
    }
}

/// Lets followers copy the leader's log and its positions.
fn replicate(world: &mut World, followers: &[i32]) {
    world.node(world.leader).commit();
    for id in followers.iter().chain(followers) {
        world.catch_up(*id);
    }
}

/// Writes a record and replicates it to these followers.
fn put(world: &mut World, key: &str, value: Option<&str>, followers: &[i32]) {
    let mut builder = BatchBuilder::new(Compression::None);
    let (key, value) = (Some(key.as_bytes()), value.map(str::as_bytes));
    let timestamp = TimestampMs(1_000 + world.now_ms);
    builder.push(NewRecord { timestamp, key, value, headers: &[] }).unwrap();
    let batch = validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap();
    let items = vec![AppendItem { partition: TIP, batch, epoch: None, transaction: None }];
    let (origin, acks, now_ms) = (AppendOrigin::Leader, Acks::Leader, world.now_ms);
    let command = Command::Append { items, origin, acks, deadline_ms: now_ms, answer: NOBODY };
    world.node(world.leader).command(command, now_ms);
    replicate(world, followers);
}

/// Writes another key for a long time. The followers copy the log, and these brokers compact it.
fn run(world: &mut World, followers: &[i32], compacting: &[i32]) {
    for _ in 0..6 {
        put(world, "other", Some("value"), followers);
        for id in compacting {
            maintain(world, *id, 0, true);
        }
    }
}

/// The records with the key `person` on a broker.
fn person(world: &mut World, id: i32) -> Vec<&'static str> {
    let node = world.node(id);
    let batches = Batches::new(node.bytes(node.core.reader(&TIP).unwrap().log_start()));
    let records =
        batches.flat_map(|batch| batch.unwrap().records(&DecompressLimits::STORED).unwrap());
    let found = records.map(Result::unwrap).filter(|it| it.key.as_deref() == Some(b"person"));
    found.map(|record| if record.value.is_some() { "value" } else { "tombstone" }).collect()
}

/// All replicas have a value. Then broker 3 leaves the ISR, and the key is deleted.
fn deleted_without_broker_3() -> World {
    let mut world = World::new();
    configure(&mut world, &compacted());
    put(&mut world, "person", Some("secret"), &[2, 3]);
    world.elect(1, &[1, 2]);
    put(&mut world, "person", None, &[2]);
    world
}

/// Regression: a replica that was absent for longer than `delete.retention.ms` missed the tombstone,
/// and returned the deleted value as leader.
#[test]
fn a_tombstone_stays_until_an_absent_replica_has_applied_it() {
    let mut world = deleted_without_broker_3();
    run(&mut world, &[2], &[1, 2]);
    assert_eq!([1, 2].map(|id| person(&mut world, id)), [["tombstone"]; 2]);
    // A new replica could still copy the value from broker 3.
    run(&mut world, &[2, 3], &[1, 2]);
    assert_eq!(person(&mut world, 3), ["value", "tombstone"]);
    assert_eq!(person(&mut world, 1), ["tombstone"]);
    run(&mut world, &[2, 3], &[1, 2, 3]);
    assert_eq!([1, 2, 3].map(|id| person(&mut world, id).len()), [0; 3]);
}

#[test]
fn an_old_copy_of_a_log_is_replaced() {
    let mut world = deleted_without_broker_3();
    let backup = world.node(3).disk.after_kill();
    run(&mut world, &[2, 3], &[1, 2, 3]);
    assert_eq!(person(&mut world, 1), [""; 0]);
    // The cleaned end is durable, and a follower has it too.
    for (id, disk) in [(2, world.node(2).disk.after_power_cut(1)), (3, backup)] {
        world.nodes.insert(id, Node::new(id, disk));
    }
    configure(&mut world, &compacted());
    assert_eq!(person(&mut world, 3), ["value"]);
    world.elect(2, &[1, 2]);
    replicate(&mut world, &[1, 3]);
    assert_eq!(person(&mut world, 3), [""; 0]);
    assert_eq!(world.node(3).log(), world.node(2).log());
    assert_eq!(world.grant(), "1,2,3");
    assert_eq!(list_set_aside(&world.node(3).disk).unwrap().len(), 1);
}

/// Regression: only `partition.state` and the header showed that a segment was old. If one of them
/// was lost or old too, the deleted value returned.
#[test]
fn an_old_segment_is_replaced_whatever_else_is_damaged() {
    for damage in ["header", "old state", "no state"] {
        let mut world = World::new();
        // Large values keep compaction from merging the first segment with the next one.
        configure(&mut world, &LogConfig { segment_bytes: 1 << 20, ..compacted() });
        let large = ".".repeat(600_000);
        put(&mut world, "person", Some("secret"), &[2, 3]);
        put(&mut world, "first", Some(&large), &[2, 3]);
        put(&mut world, "second", Some(&large), &[2, 3]);
        run(&mut world, &[2, 3], &[1, 2, 3]);
        let backup = world.node(3).disk.after_kill();
        put(&mut world, "person", None, &[2, 3]);
        (0..2).for_each(|_| run(&mut world, &[2, 3], &[1, 2, 3]));
        let disk = world.node(3).disk.after_kill();
        let dir = format!("p/{}", disk.list("p").unwrap()[0].name);
        let (segment, state) = (format!("{dir}/{:020}.log", 0), format!("{dir}/partition.state"));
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
        world.nodes.insert(3, Node::new(3, disk));
        configure(&mut world, &compacted());
        assert_eq!(person(&mut world, 3), ["value"], "{damage}");
        world.elect(1, &[1, 2]);
        replicate(&mut world, &[2, 3]);
        assert_eq!(person(&mut world, 3), [""; 0], "{damage}");
        assert_eq!(world.node(3).log(), world.node(1).log(), "{damage}");
    }
}

/// The old log has the value and its tombstone, but the tombstone is unreadable. The other replicas
/// have removed both.
#[test]
fn a_repair_does_not_drop_a_tombstone_of_an_old_copy() {
    let mut world = deleted_without_broker_3();
    run(&mut world, &[2, 3], &[1, 2]);
    let backup = world.node(3).disk.after_kill();
    run(&mut world, &[], &[3]);
    replicate(&mut world, &[2, 3]);
    maintain(&mut world, 1, 0, true);
    run(&mut world, &[2], &[1, 2]);
    assert_eq!(person(&mut world, 1), [""; 0]);
    world.nodes.insert(3, Node::new(3, backup));
    configure(&mut world, &compacted());
    let (now_ms, node) = (world.now_ms, world.node(3));
    let value_bytes = node.read(Offset(0), 1).unwrap().len() as u64;
    let path = format!("p/{}/{:020}.log", node.disk.list("p").unwrap()[0].name, 0);
    node.disk.flip_bit(&path, 4_096 + value_bytes + 65, 1);
    node.read_and_report(Offset(1), 1, now_ms).unwrap_err();
    world.elect(1, &[1, 2]);
    world.run(&[1, 2, 3], 40);
    assert_eq!(person(&mut world, 3), [""; 0]);
    assert_eq!(world.node(3).log(), world.node(1).log());
}

/// A slow copy must not start again whenever the leader compacts or changes.
#[test]
fn a_new_replica_copies_the_cleaned_part_once() {
    let mut world = deleted_without_broker_3();
    for key in ["a", "b", "c"] {
        put(&mut world, key, Some("value"), &[2]);
    }
    run(&mut world, &[2, 3], &[1, 2, 3]);
    world.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    configure(&mut world, &compacted());
    world.elect(1, &[1, 2]);
    world.fetch_bytes_max = 1;
    world.fetch(3);
    for (leader, follower, copied) in [(1, 2, 1), (2, 1, 2), (1, 2, 3)] {
        world.elect(leader, &[1, 2]);
        world.fetch(3);
        world.node(3).commit();
        world.deliver_progress(3);
        assert_eq!(world.node(3).log().len(), copied);
        run(&mut world, &[follower], &[1, 2]);
    }
}

/// After an unclean election, the leader's log can end below its cleaned end. Its new tombstones are
/// not cleaned.
#[test]
fn new_records_are_never_below_the_cleaned_end() {
    let mut world = deleted_without_broker_3();
    run(&mut world, &[2, 3], &[1, 2, 3]);
    world.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    configure(&mut world, &compacted());
    world.elect(1, &[1, 2]);
    world.fetch(3);
    world.elect(3, &[3]);
    put(&mut world, "person", Some("secret"), &[]);
    put(&mut world, "person", None, &[]);
    run(&mut world, &[], &[3]);
    assert_eq!(person(&mut world, 3), ["tombstone"]);
}

fn log_starts(world: &mut World) -> [i64; 3] {
    [1, 2, 3].map(|id| world.node(id).core.reader(&TIP).unwrap().log_start().0)
}

/// Regression: a follower whose clock was wrong for a moment deleted all records. When it became
/// leader, the others did the same.
#[test]
fn only_the_leader_applies_retention() {
    let mut world = World::new();
    put(&mut world, "key", Some("value"), &[2, 3]);
    maintain(&mut world, 3, 30 * DAY_MS, true);
    assert_eq!(log_starts(&mut world), [0, 0, 0]);
    maintain(&mut world, 1, 30 * DAY_MS, true);
    replicate(&mut world, &[2, 3]);
    assert_eq!(log_starts(&mut world), [1, 1, 1]);
    maintain(&mut world, 2, 0, true);
    assert_eq!(world.node(2).core.reader(&TIP).unwrap().size_bytes(), 0);
}

#[test]
fn a_leader_with_a_wrong_clock_deletes_only_by_size() {
    let mut world = World::new();
    put(&mut world, "key", Some("value"), &[2, 3]);
    maintain(&mut world, 1, 30 * DAY_MS, false);
    assert_eq!(log_starts(&mut world), [0, 0, 0]);
    // The idle log is checked again once the clock is trusted.
    maintain(&mut world, 1, 30 * DAY_MS, true);
    assert_eq!(log_starts(&mut world), [1, 0, 0]);
    put(&mut world, "key", Some("value"), &[2, 3]);
    configure(&mut world, &LogConfig { retention_bytes: 0, ..LogConfig::default() });
    maintain(&mut world, 1, 30 * DAY_MS, false);
    assert_eq!(log_starts(&mut world), [2, 1, 1]);
}
