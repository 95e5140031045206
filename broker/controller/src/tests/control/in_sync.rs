//! Requests of leaders and replicas to change the in-sync set.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::step_down::PartitionVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionIndex, TopicId};

use super::{
    TOPIC, alter, alter_as, check, epoch, fence, fixed, isr_change, partition, shut_down, submit,
    unfence, world,
};
use crate::plan::plan_alter_partition;
use crate::{AlterPartitions, IsrChange, Withdraw};

#[test]
fn only_the_current_leader_changes_the_isr() {
    let image = world(&[&[1, 2, 3]], &[]);
    let check = |change: &dyn Fn(&mut IsrChange), leader, expected| {
        let mut request = isr_change(&image, 0, &[1, 2]);
        change(&mut request);
        let planned = plan_alter_partition(&image, &fixed(), BrokerId(leader), &request);
        assert_eq!(planned.map(|(records, _)| records.len()), expected);
    };
    check(&|_| {}, 1, Ok(1));
    check(&|request| request.partition.topic_id = TopicId(9), 1, Err(ErrorCode::UnknownTopicId));
    check(
        &|request| request.partition.partition = PartitionIndex(9),
        1,
        Err(ErrorCode::UnknownTopicOrPartition),
    );
    check(&|_| {}, 2, Err(ErrorCode::FencedLeaderEpoch));
    check(&|request| request.leader_epoch = LeaderEpoch(1), 1, Err(ErrorCode::NotController));
    check(&|request| request.leader_epoch = LeaderEpoch(-1), 1, Err(ErrorCode::FencedLeaderEpoch));
    check(&|request| request.partition_epoch = -1, 1, Err(ErrorCode::InvalidUpdateVersion));
    check(&|request| request.partition_epoch = 1, 1, Err(ErrorCode::NotController));
    check(&|request| request.isr.clear(), 1, Err(ErrorCode::InvalidRequest));
    check(&|request| request.isr = vec![request.isr[1]], 1, Err(ErrorCode::InvalidRequest));
    check(&|request| request.isr.push((BrokerId(4), None)), 1, Err(ErrorCode::InvalidRequest));
    check(&|request| request.isr.push(request.isr[1]), 1, Err(ErrorCode::InvalidRequest));
    check(&|request| request.isr[1].1 = Some(BrokerEpoch(0)), 1, Err(ErrorCode::IneligibleReplica));
    // The leader may not have received the epoch of a member yet. The member stays.
    check(&|request| request.isr[1].1 = None, 1, Ok(1));
}

/// A replica with unreadable records leaves the in-sync set.
#[test]
fn a_replica_takes_itself_out_of_sync() {
    let mut image = world(&[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    let mut withdraw = |broker: i32, expected: &str| {
        let isr = partition(&image, 0).isr.iter().map(|id| id.0);
        let rest: Vec<i32> = isr.filter(|id| *id != broker).collect();
        let result = alter_as(&mut image, BrokerId(broker), 0, &rest);
        check(&image, 0, expected);
        result
    };
    // Another replica leads.
    assert_eq!(withdraw(1, "2@1 2,3/"), Ok(()));
    // The same replica leads, in a new epoch.
    assert_eq!(withdraw(3, "2@2 2/3"), Ok(()));
    // The replica was out of sync already. A new epoch starts nevertheless.
    assert_eq!(withdraw(1, "2@3 2/3"), Ok(()));
    assert_eq!(withdraw(4, "2@3 2/3"), Err(ErrorCode::FencedLeaderEpoch));
}

#[test]
fn the_last_in_sync_replica_can_hand_over_to_an_eligible_one() {
    let mut image = world(&[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    fence(&mut image, 3);
    fence(&mut image, 2);
    assert_eq!(alter_as(&mut image, BrokerId(1), 0, &[]), Err(ErrorCode::IneligibleReplica));
    unfence(&mut image, 2);
    assert_eq!(alter_as(&mut image, BrokerId(1), 0, &[]), Ok(()));
    check(&image, 0, "-@1 /2,1");
}

#[test]
fn fenced_and_stopping_brokers_do_not_join_the_isr() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    fence(&mut image, 2);
    assert_eq!(alter(&mut image, 0, &[1, 2, 3]), Err(ErrorCode::IneligibleReplica));
    unfence(&mut image, 2);
    shut_down(&mut image, 2);
    assert_eq!(alter(&mut image, 0, &[1, 2, 3]), Err(ErrorCode::IneligibleReplica));
}

/// Regression: the first copy added a replica without the records that were committed after the rejection.
#[test]
fn no_copy_of_a_rejected_proposal_is_accepted() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    fence(&mut image, 3);
    let first = AlterPartitions {
        leader: BrokerId(1),
        epoch: Some(epoch(&image, 1)),
        changes: vec![isr_change(&image, 0, &[1, 2, 3])],
        is_repeated: false,
    };
    let retry = AlterPartitions { is_repeated: true, ..first.clone() };
    assert_eq!(submit(&mut image, retry), [Err(ErrorCode::IneligibleReplica)]);
    unfence(&mut image, 3);
    assert_eq!(submit(&mut image, first), [Err(ErrorCode::FencedLeaderEpoch)]);
}

#[test]
fn a_proposal_needs_broker_epochs_and_is_not_confirmed_below_the_minimum() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    for (registered, isr, error, expected) in [
        (2, &[1][..], ErrorCode::StaleBrokerEpoch, "1@0 1,2,3/"),
        (1, &[1][..], ErrorCode::InvalidUpdateVersion, "1@0 1/2,3"),
        (1, &[1, 2][..], ErrorCode::IneligibleReplica, "1@0 1/2,3"),
    ] {
        let mut changes = vec![isr_change(&image, 0, isr)];
        changes[0].isr.iter_mut().for_each(|member| member.1 = None);
        let epoch = Some(epoch(&image, registered));
        let request = AlterPartitions { leader: BrokerId(1), epoch, changes, is_repeated: false };
        assert_eq!(submit(&mut image, request), [Err(error)]);
        check(&image, 0, expected);
    }
}

#[test]
fn a_withdrawal_needs_current_epochs_and_another_complete_log() {
    let mut image = world(&[&[1, 2]], &[]);
    alter(&mut image, 0, &[1]).unwrap();
    for (leader_epoch, partition_epoch, is_repeated, error) in [
        (1, 1, false, ErrorCode::NotController),
        (0, 2, false, ErrorCode::NotController),
        (0, 0, true, ErrorCode::InvalidUpdateVersion),
        (0, 1, false, ErrorCode::IneligibleReplica),
        // The rejection of a retry fences the earlier copy.
        (0, 1, true, ErrorCode::IneligibleReplica),
        (0, 1, false, ErrorCode::FencedLeaderEpoch),
    ] {
        let leader_epoch = LeaderEpoch(leader_epoch);
        let partition = PartitionIndex(0);
        let version =
            PartitionVersion { topic_id: TOPIC, partition, leader_epoch, partition_epoch };
        let request = Withdraw { broker: BrokerId(1), partitions: vec![version], is_repeated };
        assert_eq!(submit(&mut image, request), [Err(error)]);
    }
}
