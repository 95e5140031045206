//! Followers that copy the leader's log.

use super::*;

/// A power failure removes records that a follower had not synced. They did not count for
/// acknowledgements, and the follower fetches them again.
#[test]
fn a_follower_that_lost_its_tail_fetches_it_again() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2, 3]);
    cluster.produce(1, 8, Acks::All, "two");
    cluster.node(1).flush();
    cluster.fetch(3);
    assert_eq!(cluster.node(3).log().len(), 2);
    let disk = cluster.node(3).disk.after_power_cut(1);
    cluster.nodes.insert(3, Node::new(3, disk));
    assert!(!cluster.node(3).log().is_empty());
    cluster.assign(&[1, 2, 3]);
    cluster.catch_up(3);
    assert_eq!(cluster.node(3).log(), [(0, 1), (1, 1)]);
    cluster.output(1);
    cluster.catch_up(2);
    assert_eq!(cluster.output(1), "hw=2 8:1");
}

#[test]
fn corrupt_batches_are_rejected() {
    check_corrupt(|records| *records.last_mut().unwrap() ^= 1);
}

/// No CRC covers the leader epoch, so a follower stored a batch with an epoch that had no leader.
#[test]
fn batches_of_a_later_epoch_are_rejected() {
    check_corrupt(|records| records[15] ^= 2);
}

#[track_caller]
fn check_corrupt(corrupt: fn(&mut [u8])) {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::Leader, "one");
    let mut records = BytesMut::from(&cluster.node(1).bytes(Offset(0))[..]);
    corrupt(&mut records);
    let fetched = fetched_records(records.freeze(), Offset(0));
    let leader_epoch = LeaderEpoch(1);
    let append = ReplicaAppend { partition: TIP, leader_epoch, fetch_offset: Offset(0), fetched };
    cluster.node(2).command(Command::ReplicaAppend { appends: vec![append], response: 99 }, 0);
    assert!(cluster.output(2).starts_with("corrupt records from the leader"));
    assert!(cluster.node(2).log().is_empty());
    cluster.catch_up(2);
    assert_eq!(cluster.node(2).log(), [(0, 1)]);
}

#[test]
fn many_roles_come_in_one_command() {
    let mut node = Node::new(1, SimDisk::new(9));
    let tp = |index| TopicIdPartition { topic_id: TopicId(8), partition: PartitionIndex(index) };
    let config = LogConfig::default();
    let count = 300;
    let logs =
        (0..count).map(|index| NewLog { partition: tp(index), config: config.clone().into() });
    node.command(Command::Create { logs: logs.collect(), response: NOBODY }, 0);
    let role = |index| PartitionRole::single_replica(tp(index), BrokerId(1), LeaderEpoch(0));
    let roles = (0..count).map(role).collect();
    node.command(Command::SetRoles { roles, response: NOBODY }, 0);
    let is_led = |index| node.core.role(&tp(index)).unwrap().name == ReplicaRole::Leader;
    assert!((0..count).all(is_led));
}

/// A new replica of an idle partition reports its progress before the leader knows about it, so the
/// leader rejects the report. No other event triggers a report. So a follower repeats it while it
/// is not in the ISR.
#[test]
fn progress_reported_too_early_is_repeated() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1, 2]);
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2]);
    cluster.fetch(3);
    cluster.node(3).flush();
    cluster.fetch(3);
    cluster.node(3).progress.clear();
    assert_eq!(cluster.grant(), "", "what it said is lost");
    cluster.tick(1_000);
    assert!(cluster.node(2).progress.is_empty(), "who is in sync need not");
    cluster.deliver_progress(3);
    assert_eq!(cluster.grant(), "1,2,3");
}

/// The periodic checks skip partitions in which nothing can happen without a change.
#[test]
fn a_partition_that_was_idle_is_checked_after_a_change() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, NOBODY, Acks::Leader, "one");
    cluster.flush_and_copy(1, &[2, 3]);
    let unsettled = |cluster: &mut ShardCluster| -> Vec<i32> {
        (1..=3).filter(|id| !cluster.node(*id).core.unsettled().is_empty()).collect()
    };
    assert!(unsettled(&mut cluster).is_empty());
    cluster.tick(10_000);
    assert!(cluster.node(1).proposals.is_empty(), "idle followers stay in sync");
    cluster.produce(1, NOBODY, Acks::Leader, "two");
    cluster.flush_and_copy(1, &[2]);
    cluster.tick(500);
    assert!(cluster.node(1).proposals.is_empty(), "the lag counts from the append");
    cluster.tick(10_000);
    assert_eq!(cluster.grant(), "1,2");
    cluster.assign(&[1, 2]);
    assert_eq!(unsettled(&mut cluster), [1, 3], "follower 3 may join again");
    cluster.catch_up(3);
    assert_eq!(cluster.grant(), "1,2,3");
    cluster.assign(&[1, 2, 3]);
    assert!(unsettled(&mut cluster).is_empty());
}

#[test]
fn a_deleted_partition_is_not_checked() {
    let mut cluster = ShardCluster::new();
    cluster.tick(500);
    assert_eq!(cluster.node(1).core.unsettled(), [TIP], "no follower has fetched yet");
    let replicas = vec![crate::shard::RemovedReplica::of_deleted_topic(TIP)];
    cluster.node(1).command(Command::Delete { replicas, response: NOBODY }, 500);
    assert!(cluster.node(1).core.unsettled().is_empty());
    cluster.tick(10_000);
    assert!(cluster.node(1).proposals.is_empty());
}
