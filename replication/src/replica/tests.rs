//! Tests of role changes.

use varve_protocol::vocabulary::{MonotonicMs, Offset};

use super::*;
use crate::assignment::AckRule;

fn assignment(leader: Option<i32>, leader_epoch: i32, partition_epoch: i32) -> Assignment {
    Assignment {
        is_handover_due: false,
        leader: leader.map(BrokerId),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch,
        replicas: [(BrokerId(1), None), (BrokerId(2), None)].into(),
        isr: [BrokerId(1), BrokerId(2)].into(),
        ejected: Default::default(),
        rule: AckRule::default(),
    }
}

fn replica() -> Replica {
    let settings =
        ReplicaSettings { broker: BrokerId(1), durability: Durability::Disk, lag_ms_max: 100 };
    Replica::new(settings, Positions::recovered(Offset(0), Offset(3), Offset(8)))
}

/// Applies the assignments `(leader, leader epoch, partition epoch)` and checks the role changes.
#[track_caller]
fn check(steps: &[(Option<i32>, i32, i32, RoleChange)]) {
    let mut replica = replica();
    for (leader, leader_epoch, partition_epoch, expected) in steps {
        let change = replica
            .on_assignment(assignment(*leader, *leader_epoch, *partition_epoch), MonotonicMs(0));
        assert_eq!(change, *expected, "at {leader_epoch}/{partition_epoch}");
        assert_eq!(replica.positions().high_watermark, Offset(3));
        assert_eq!(replica.positions().log_end, Offset(8));
    }
}

#[test]
fn the_role_follows_the_metadata() {
    use RoleChange::*;
    check(&[
        (None, 0, 0, Unchanged),
        (Some(1), 1, 1, BecameLeader),
        (Some(1), 1, 2, Unchanged),
        (Some(1), 1, 1, Stale),
        (Some(2), 2, 3, BecameFollower),
        (Some(2), 2, 4, Unchanged),
        (Some(1), 1, 2, Stale),
        (Some(1), 3, 5, BecameLeader),
        (Some(1), 4, 6, BecameLeader),
        (None, 5, 7, NoLeader),
        (Some(2), 6, 8, BecameFollower),
    ]);
}

#[test]
fn a_leader_outside_the_isr_is_ignored() {
    let mut replica = replica();
    let mut corrupt = assignment(Some(1), 1, 1);
    corrupt.isr = [BrokerId(2)].into();
    assert_eq!(replica.on_assignment(corrupt.clone(), MonotonicMs(0)), RoleChange::NoLeader);
    assert_eq!(
        replica.on_assignment(assignment(Some(1), 2, 2), MonotonicMs(0)),
        RoleChange::BecameLeader
    );
    corrupt.leader_epoch = LeaderEpoch(2);
    corrupt.partition_epoch = 3;
    assert_eq!(replica.on_assignment(corrupt, MonotonicMs(0)), RoleChange::NoLeader);
}

#[test]
fn what_was_only_in_the_page_cache_is_not_durable_in_the_next_role() {
    let settings =
        ReplicaSettings { broker: BrokerId(1), durability: Durability::PageCache, lag_ms_max: 100 };
    let mut replica = Replica::new(settings, Positions::recovered(Offset(0), Offset(0), Offset(0)));
    replica.on_assignment(assignment(Some(1), 1, 1), MonotonicMs(0));
    replica.leader_mut().unwrap().on_appended(Offset(5), MonotonicMs(0));
    assert_eq!(replica.positions().durable_end, Offset(5));
    replica.on_assignment(assignment(Some(2), 2, 2), MonotonicMs(0));
    assert_eq!(replica.positions().durable_end, Offset(0));
}
