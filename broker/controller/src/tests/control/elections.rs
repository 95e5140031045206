//! Leaders that change although no broker has failed: shutdown, maintenance, and requested
//! elections.

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::BrokerId;

use super::{
    alter, apply, check, epoch, fence, fixed, hand_over, name, partition, restart, shut_down,
    unfence, world,
};
use crate::plan::{
    Loss, RecoveryPlan, SurvivingLog, Survivor, leads_nothing_movable, plan_election,
    plan_handover, plan_maintenance, plan_recovery, plan_shutdown, unbalanced,
};
use crate::{Election, ElectionError, Handover, LogReports};

#[test]
fn a_controlled_shutdown_moves_leadership() {
    let mut image = world(&[&[1, 2, 3], &[1], &[2, 1]], &[]);
    assert!(!leads_nothing_movable(&image, BrokerId(1)));
    shut_down(&mut image, 1);
    check(&image, 0, "2@1 2,3/");
    check(&image, 1, "1@0 1/");
    check(&image, 2, "2@0 2/");
    assert!(leads_nothing_movable(&image, BrokerId(1)));
    // The other brokers shut down too. The last in-sync replica stays the leader.
    shut_down(&mut image, 2);
    shut_down(&mut image, 3);
    check(&image, 0, "3@2 3/2");
}

#[test]
fn maintenance_moves_leaders_and_keeps_the_isr() {
    let set_maintenance = |image: &mut MetadataImage, is_on| {
        let records = plan_maintenance(image, &fixed(), BrokerId(1), is_on);
        apply(image, &records);
    };
    let mut image = world(&[&[1, 2, 3], &[1]], &[]);
    set_maintenance(&mut image, true);
    check(&image, 0, "1@0 1,2,3/");
    hand_over(&mut image);
    check(&image, 0, "2@1 1,2,3/");
    check(&image, 1, "1@0 1/");
    // A restart does not end maintenance.
    restart(&mut image, 1);
    unfence(&mut image, 1);
    assert!(image.broker(BrokerId(1)).unwrap().in_maintenance);
    check(&image, 1, "1@2 1/");
    assert_eq!(unbalanced(&image, 10), []);
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    set_maintenance(&mut image, false);
    assert_eq!(unbalanced(&image, 10), [name(0)]);
}

#[test]
fn elections_on_request() {
    let mut image = world(&[&[1, 2], &[1, 3]], &[]);
    let elect = |image: &mut MetadataImage, election, index| {
        let planned = plan_election(image, &fixed(), &LogReports::default(), election, name(index));
        planned.map(|records| apply(image, &records)).map(|_| ())
    };
    let not_needed = Err(ElectionError::NotNeeded);
    assert_eq!(elect(&mut image, Election::Preferred, 0), not_needed);
    assert_eq!(elect(&mut image, Election::Unclean, 0), not_needed);
    assert!(elect(&mut image, Election::Preferred, 7).is_err());
    fence(&mut image, 1);
    let unavailable = Err(ElectionError::PreferredNotAvailable(BrokerId(1)));
    assert_eq!(elect(&mut image, Election::Preferred, 0), unavailable);
    unfence(&mut image, 1);
    assert_eq!(elect(&mut image, Election::Preferred, 0), unavailable);
    alter(&mut image, 0, &[1, 2]).unwrap();
    assert_eq!(elect(&mut image, Election::Preferred, 0), Ok(()));
    hand_over(&mut image);
    check(&image, 0, "1@2 1,2/");
    // Broker 3 is the only in-sync replica of partition 1. Without it, an election must be unclean.
    fence(&mut image, 3);
    check(&image, 1, "-@2 /3");
    assert_eq!(elect(&mut image, Election::Unclean, 1), Ok(()));
    check(&image, 1, "1@3 1/");
    fence(&mut image, 1);
    assert_eq!(elect(&mut image, Election::Unclean, 1), Err(ElectionError::NoReplicaAlive));
}

#[test]
fn a_leader_stays_if_its_successor_fails_during_the_handover() {
    let mut image = world(&[&[1, 2]], &[]);
    let records = plan_maintenance(&image, &fixed(), BrokerId(1), true);
    apply(&mut image, &records);
    let outdated =
        Handover { partition: name(0), partition_epoch: partition(&image, 0).partition_epoch };
    fence(&mut image, 2);
    assert!(plan_handover(&image, &fixed(), BrokerId(1), outdated).is_err());
    hand_over(&mut image);
    check(&image, 0, "1@0 1/");
    assert!(!partition(&image, 0).is_handover_due);
    unfence(&mut image, 2);
    alter(&mut image, 0, &[1, 2]).unwrap();
    hand_over(&mut image);
    check(&image, 0, "2@1 1,2/");
}

#[test]
fn only_a_leader_that_was_asked_hands_over() {
    for (has_failed_disk, expected) in [(false, "1@0 1,2,3/"), (true, "2@1 2,3/")] {
        let mut image = world(&[&[1, 2, 3]], &[]);
        let shut_down =
            |epoch| plan_shutdown(&image, &fixed(), BrokerId(1), epoch, has_failed_disk);
        assert_eq!(shut_down(epoch(&image, 2)), []);
        let records = shut_down(epoch(&image, 1));
        apply(&mut image, &records);
        check(&image, 0, expected);
        let handover = Handover { partition: name(0), partition_epoch: 1 };
        assert!(plan_handover(&image, &fixed(), BrokerId(2), handover).is_err());
    }
}

#[test]
fn an_unclean_election_without_reports_prefers_an_eligible_replica() {
    let mut image = world(&[&[1, 2]], &[]);
    fence(&mut image, 1);
    fence(&mut image, 2);
    [1, 2].into_iter().for_each(|id| unfence(&mut image, id));
    let planned =
        plan_election(&image, &fixed(), &LogReports::default(), Election::Unclean, name(0));
    apply(&mut image, &planned.unwrap());
    check(&image, 0, "2@3 2/");
}

/// Regression: it led alone while the best copy was down, so the recovery lost a record that its plan had kept.
#[test]
fn a_shorter_survivor_is_not_eligible_after_a_recovery() {
    for is_best_intact in [true, false] {
        let plan = recover_two_logs(is_best_intact);
        assert_eq!(super::partition(&plan.image, 0).elr, super::ids(&[2]));
        assert_eq!(plan.partitions[0].loss == Loss::Damaged, !is_best_intact);
    }
}

/// Broker 2 has the longer log.
fn recover_two_logs(is_best_intact: bool) -> RecoveryPlan {
    let survivors = [(1, 23), (2, 24)].map(|(broker, end)| {
        let mut log = SurvivingLog {
            topic_id: super::TOPIC,
            partition: super::name(0).partition,
            is_intact: broker == 1 || is_best_intact,
            ..SurvivingLog::default()
        };
        log.end.epoch = Some(varve_protocol::vocabulary::LeaderEpoch(0));
        log.end.offset.0 = end;
        Survivor {
            broker: super::BrokerId(broker),
            is_intact: true,
            logs: vec![log],
            ..Survivor::default()
        }
    });
    plan_recovery(world(&[&[1, 2, 3]], &[]), 10, &survivors)
}
