//! Logs whose start advances.

use super::*;

/// DeleteRecords moves the log start into a batch while a follower is offline. The follower's log
/// ends before that offset, so it drops its log and starts at the leader's log start. The leader
/// returns the whole batch, which starts earlier. The empty log starts with that batch, and its log
/// start advances once the batch is committed here.
#[test]
fn a_log_is_fetched_anew_from_within_a_batch() {
    let mut world = World::new();
    world.elect(1, &[1, 2]);
    world.produce(1, 7, Acks::All, "one");
    let now_ms = world.now_ms;
    let batch = batch_of(&["a", "b", "c", "d", "e"]);
    let items = vec![AppendItem { partition: TIP, batch, epoch: None, transaction: None }];
    let origin = AppendOrigin::Leader;
    let command =
        Command::Append { items, origin, acks: Acks::Leader, deadline_ms: 10_000, answer: 8 };
    world.node(1).command(command, now_ms);
    world.node(1).commit();
    world.catch_up(2);
    assert_eq!(world.node(1).core.high_watermark(&TIP), Some(Offset(6)));
    // Offset 3 is the third record of a batch of five.
    let before = Some(Offset(3));
    let command =
        Command::DeleteRecords { partition: TIP, before, deadline_ms: 10_000, answer: NOBODY };
    world.node(1).command(command, now_ms);
    world.fetch(3);
    assert_eq!(world.node(3).position.unwrap().fetch_offset, Offset(3), "it was out of range");
    world.fetch(3);
    assert_eq!(world.node(3).log(), [(1, 2)], "what came was taken: {}", world.output(3));
    world.node(3).commit();
    let reader = world.node(3).core.reader(&TIP).unwrap();
    assert_eq!((reader.log_start(), reader.log_end()), (Offset(3), Offset(6)));
    assert_eq!(world.node(3).core.high_watermark(&TIP), Some(Offset(6)));
    world.deliver_progress(3);
    assert_eq!(world.grant(), "1,2,3");
}

/// No later leader returns deleted records: the response waits until all in-sync replicas have
/// deleted them.
#[test]
fn a_deletion_waits_for_the_replicas_in_sync() {
    let mut world = World::new();
    world.elect(1, &[1, 2]);
    for (answer, value) in [(7, "one"), (8, "two")] {
        world.produce(1, answer, Acks::All, value);
    }
    world.node(1).commit();
    world.catch_up(2);
    world.output(1);
    let delete = |before, answer, deadline_ms| Command::DeleteRecords {
        partition: TIP,
        before: Some(Offset(before)),
        deadline_ms,
        answer,
    };
    let now_ms = world.now_ms;
    world.node(1).command(delete(1, 9, now_ms + 10_000), now_ms);
    assert_eq!(world.output(1), "");
    // The leader's fetch response has the new log start. The follower applies it and reports it.
    world.fetch(2);
    assert_eq!(world.node(2).core.reader(&TIP).unwrap().log_start(), Offset(1));
    world.deliver_progress(2);
    assert_eq!(world.output(1), "9:start=1");
    // No follower reports this deletion.
    world.node(1).command(delete(2, 10, now_ms + 50), now_ms);
    world.tick(100);
    assert_eq!(world.output(1), format!("10:start={}", DeleteRecordsError::TimedOut));
    // A broker that no longer leads cannot know whether the deletion completed.
    let now_ms = world.now_ms;
    world.node(1).command(delete(2, 11, now_ms + 10_000), now_ms);
    world.elect(2, &[1, 2]);
    assert_eq!(world.output(1), format!("11:start={}", DeleteRecordsError::NotLeader));
}

/// Regression: a follower with a full disk marked its log directory as failed when it had to delete
/// the records that its leader had deleted. If the fetched records did not fit, it did not apply
/// the leader's log start at all.
#[test]
fn a_follower_on_a_full_disk_deletes_once_there_is_space() {
    let mut world = World::new();
    world.elect(1, &[1, 2]);
    for (answer, value) in [(7, "one"), (8, "two")] {
        world.produce(1, answer, Acks::All, value);
    }
    world.node(1).commit();
    world.catch_up(2);
    let disk = world.node(2).disk.clone();
    disk.set_capacity(Some(disk.bytes_used()));
    world.produce(1, 9, Acks::Leader, &"large ".repeat(5_000));
    let now_ms = world.now_ms;
    let before = Some(Offset(1));
    let command =
        Command::DeleteRecords { partition: TIP, before, deadline_ms: 10_000, answer: 10 };
    world.node(1).command(command, now_ms);
    world.output(1);
    world.output(2);
    world.fetch(2);
    // Consumers can read the records that were on the disk before.
    assert!(world.output(2).starts_with("hw=2 "));
    let log_start = |world: &mut World| world.node(2).core.reader(&TIP).unwrap().log_start();
    assert_eq!(log_start(&mut world), Offset(0));
    assert_eq!(world.node(2).core.failure(), None);
    // No fetch and no commit happen in between.
    disk.set_capacity(None);
    world.tick(600);
    assert_eq!(log_start(&mut world), Offset(1));
    world.deliver_progress(2);
    assert_eq!(world.output(1), "10:start=1");
}
