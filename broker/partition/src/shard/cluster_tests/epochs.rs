//! Leader changes.

use super::*;

#[test]
fn a_deposed_leader_fails_pending_appends_and_truncates() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2, 3]);
    cluster.output(1);
    // Two more records that only the leader has. One of them is durable.
    cluster.produce(1, 8, Acks::All, "two");
    cluster.node(1).flush();
    cluster.produce(1, 9, Acks::All, "three");
    cluster.elect(2, &[2, 3]);
    assert_eq!(cluster.output(1), format!("8:{NOT_LEADER} 9:{NOT_LEADER}"));
    cluster.produce(2, 10, Acks::All, "four");
    cluster.flush_and_copy(2, &[1]);
    assert_eq!(cluster.node(1).log(), [(0, 1), (1, 2)]);
    assert_eq!(cluster.output(1), "", "nothing is committed that 3 does not have");
    cluster.catch_up(3);
    assert_eq!(cluster.output(2), "hw=2 10:1");
    cluster.fetch(1);
    assert_eq!(cluster.output(1), "hw=2");
    let leader = cluster.node(2).bytes(Offset(0));
    assert_eq!(cluster.node(1).bytes(Offset(0)), leader);
    assert_eq!(cluster.node(3).bytes(Offset(0)), leader);
}

/// KIP-207: a new leader does not know what the old leader committed until its followers report
/// their progress.
#[test]
fn a_new_leaders_high_watermark_is_not_current_until_its_epoch_began() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2, 3]);
    assert_eq!(cluster.output(1), "hw=1 7:0");
    cluster.elect(2, &[2, 3]);
    let view = cluster.node(2).core.role(&TIP).unwrap();
    let high_watermark = cluster.node(2).core.high_watermark(&TIP).unwrap();
    assert_eq!((view.epoch_start, high_watermark), (Offset(1), Offset(0)));
    cluster.flush_and_copy(2, &[3]);
    assert_eq!(cluster.output(2), "hw=1");
}

/// The KIP-101 scenario: a follower restarts with an old high watermark, becomes the leader, and
/// keeps all acknowledged records.
#[test]
fn a_restarted_follower_leads_with_all_that_was_acknowledged() {
    let mut cluster = ShardCluster::new();
    for response in 1..=3 {
        cluster.produce(1, response, Acks::All, "record");
        cluster.flush_and_copy(1, &[2, 3]);
    }
    assert!(cluster.output(1).ends_with("3:2"));
    let disk = cluster.node(2).disk.after_power_cut(3);
    cluster.nodes.insert(2, Node::new(2, disk));
    cluster.elect(2, &[2, 3]);
    assert_eq!(cluster.node(2).log().len(), 3);
    cluster.flush_and_copy(2, &[3]);
    cluster.catch_up(1);
    assert!(cluster.output(2).ends_with("hw=3"));
    assert_eq!(cluster.node(1).log(), [(0, 1), (1, 1), (2, 1)]);
}

#[test]
fn responses_of_another_epoch_or_position_change_nothing() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::Leader, "one");
    let stale = ReplicaAppend {
        partition: TIP,
        leader_epoch: LeaderEpoch(0),
        fetch_offset: Offset(0),
        fetched: fetched_records(cluster.node(1).bytes(Offset(0)), Offset(1)),
    };
    let late =
        ReplicaAppend { leader_epoch: LeaderEpoch(1), fetch_offset: Offset(5), ..stale.clone() };
    cluster.node(2).command(Command::ReplicaAppend { appends: vec![stale], response: 99 }, 0);
    assert_eq!(cluster.output(2), "this broker does not follow the partition in this leader epoch");
    cluster.node(2).command(Command::ReplicaAppend { appends: vec![late], response: 99 }, 0);
    assert_eq!(cluster.output(2), "");
    assert!(cluster.node(2).log().is_empty());
}
