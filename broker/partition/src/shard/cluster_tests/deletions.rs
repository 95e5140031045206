//! Logs whose start advances.

use varve_protocol::vocabulary::Offset;

use super::*;

/// DeleteRecords moves the log start into a batch while a follower is offline. The follower's log
/// ends before that offset, so it drops its log and starts at the leader's log start. The leader
/// returns the whole batch, which starts earlier. The empty log starts with that batch, and its log
/// start advances once the batch is committed here.
#[test]
fn a_log_is_fetched_anew_from_within_a_batch() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1, 2]);
    cluster.produce(1, 7, Acks::All, "one");
    cluster.produce_batch(1, 8, Acks::Leader, batch_of(&["a", "b", "c", "d", "e"]));
    cluster.flush_and_copy(1, &[2]);
    assert_eq!(cluster.node(1).core.high_watermark(&TIP), Some(Offset(6)));
    // Offset 3 is the third record of a batch of five.
    cluster.delete_records(NOBODY, Some(3), 10_000);
    cluster.fetch(3);
    assert_eq!(cluster.node(3).position.unwrap().fetch_offset, Offset(3), "it was out of range");
    cluster.fetch(3);
    assert_eq!(cluster.node(3).log(), [(1, 2)], "what came was taken: {}", cluster.output(3));
    cluster.node(3).flush();
    let reader = cluster.node(3).core.reader(&TIP).unwrap();
    assert_eq!((reader.log_start(), reader.log_end()), (Offset(3), Offset(6)));
    assert_eq!(cluster.node(3).core.high_watermark(&TIP), Some(Offset(6)));
    cluster.deliver_progress(3);
    assert_eq!(cluster.grant(), "1,2,3");
}

/// No later leader returns deleted records: the response waits until all in-sync replicas have
/// deleted them.
#[test]
fn a_deletion_waits_for_the_replicas_in_sync() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1, 2]);
    for (response, value) in [(7, "one"), (8, "two")] {
        cluster.produce(1, response, Acks::All, value);
    }
    cluster.flush_and_copy(1, &[2]);
    cluster.output(1);
    cluster.delete_records(9, Some(1), cluster.now_ms + 10_000);
    assert_eq!(cluster.output(1), "");
    // The leader's fetch response has the new log start. The follower applies it and reports it.
    cluster.fetch(2);
    assert_eq!(cluster.node(2).core.reader(&TIP).unwrap().log_start(), Offset(1));
    cluster.deliver_progress(2);
    assert_eq!(cluster.output(1), "9:start=1");
    // No follower reports this deletion.
    cluster.delete_records(10, Some(2), cluster.now_ms + 50);
    cluster.tick(100);
    assert_eq!(cluster.output(1), format!("10:start={}", DeleteRecordsError::TimedOut));
    // A broker that no longer leads cannot know whether the deletion completed.
    cluster.delete_records(11, Some(2), cluster.now_ms + 10_000);
    cluster.elect(2, &[1, 2]);
    assert_eq!(cluster.output(1), format!("11:start={}", DeleteRecordsError::NotLeader));
}

/// Regression: a follower with a full disk marked its log directory as failed when it had to delete
/// the records that its leader had deleted. If the fetched records did not fit, it did not apply
/// the leader's log start at all.
#[test]
fn a_follower_on_a_full_disk_deletes_once_there_is_space() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1, 2]);
    for (response, value) in [(7, "one"), (8, "two")] {
        cluster.produce(1, response, Acks::All, value);
    }
    cluster.flush_and_copy(1, &[2]);
    let disk = cluster.node(2).disk.clone();
    disk.set_capacity(Some(disk.bytes_used()));
    cluster.produce(1, 9, Acks::Leader, &"large ".repeat(5_000));
    cluster.delete_records(10, Some(1), 10_000);
    cluster.output(1);
    cluster.output(2);
    cluster.fetch(2);
    // Consumers can read the records that were on the disk before.
    assert!(cluster.output(2).starts_with("hw=2 "));
    let log_start =
        |cluster: &mut ShardCluster| cluster.node(2).core.reader(&TIP).unwrap().log_start();
    assert_eq!(log_start(&mut cluster), Offset(0));
    assert_eq!(cluster.node(2).core.failure(), None);
    // No fetch and no flush happen in between.
    disk.set_capacity(None);
    cluster.tick(600);
    assert_eq!(log_start(&mut cluster), Offset(1));
    cluster.deliver_progress(2);
    assert_eq!(cluster.output(1), "10:start=1");
}
