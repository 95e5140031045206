//! When a leader acknowledges batches.

use super::*;

#[test]
fn a_record_is_acknowledged_when_all_in_sync_have_it_durable() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2]);
    assert_eq!(cluster.output(1), "");
    cluster.fetch(3);
    cluster.deliver_progress(3);
    assert_eq!(cluster.output(1), "", "it is not durable on 3");
    cluster.node(3).flush();
    cluster.deliver_progress(3);
    assert_eq!(cluster.output(1), "hw=1 7:0");
    assert_eq!(cluster.output(3), "");
    cluster.fetch(3);
    assert_eq!(cluster.output(3), "hw=1");
    let leader = cluster.node(1).bytes(Offset(0));
    assert_eq!(cluster.node(3).bytes(Offset(0)), leader);
}

#[test]
fn only_the_leader_accepts_appends() {
    let mut cluster = ShardCluster::new();
    cluster.produce(2, 7, Acks::Leader, "one");
    assert_eq!(cluster.output(2), "7:this broker is not the partition's leader");
    assert_eq!(cluster.node(2).core.role(&TIP).unwrap().name, ReplicaRole::Follower);
}

#[test]
fn a_lagging_follower_leaves_and_rejoins_the_isr() {
    let mut cluster = ShardCluster::new();
    cluster.produce(1, 7, Acks::All, "one");
    cluster.flush_and_copy(1, &[2]);
    cluster.tick(1_500);
    assert_eq!(cluster.grant(), "1,2");
    assert_eq!(cluster.output(1), "hw=1 7:0");
    cluster.catch_up(3);
    assert_eq!(cluster.grant(), "1,2,3");
}

#[test]
fn not_enough_replicas_is_reported_before_and_after_the_append() {
    let mut cluster = ShardCluster::new();
    cluster.min_in_sync = 2;
    cluster.assign(&[1, 2, 3]);
    cluster.produce(1, 7, Acks::All, "one");
    cluster.node(1).flush();
    cluster.assign(&[1]);
    assert_eq!(
        cluster.output(1),
        "7:the batch was appended, but then too few in-sync replicas were left to acknowledge it"
    );
    cluster.produce(1, 8, Acks::All, "two");
    assert_eq!(cluster.output(1), format!("8:{TOO_FEW}"));
    cluster.produce(1, 9, Acks::Leader, "three");
    assert_eq!(cluster.output(1), "9:1");
    cluster.node(1).flush();
    // KIP-966: no record is committed while the ISR is below the minimum.
    assert_eq!(cluster.output(1), "");
}

#[test]
fn the_minimum_of_in_sync_racks_is_enforced() {
    let mut cluster = ShardCluster::new();
    cluster.min_domains = 2;
    cluster.assign(&[1, 2]);
    cluster.produce(1, 7, Acks::All, "one");
    assert_eq!(cluster.output(1), format!("7:{TOO_FEW}"));
    cluster.assign(&[1, 3]);
    cluster.produce(1, 8, Acks::All, "one");
    cluster.flush_and_copy(1, &[3]);
    assert_eq!(cluster.output(1), "hw=1 8:0");
}
