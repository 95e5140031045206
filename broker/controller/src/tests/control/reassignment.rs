//! Partitions that get other replicas.

use varve_metadata::MetadataImage;

use super::{
    alter, apply, check, fence, fixed, hand_over, ids, partition, registration, unfence, world,
};
use crate::plan::{plan_reassignment, plan_register_member};
use crate::{Reassignment, ReassignmentError};

/// Requests these replicas for partition 0. `None` cancels the reassignment.
fn reassign(image: &mut MetadataImage, replicas: Option<&[i32]>) -> Result<(), ReassignmentError> {
    let replicas = replicas.map(<[i32]>::to_vec);
    let topic = "t".to_owned();
    let request = Reassignment { topic, partition: 0, replicas, may_change_factor: true };
    let records = plan_reassignment(image, &fixed(), &request)?;
    apply(image, &records);
    Ok(())
}

#[test]
fn replicas_move_when_the_new_ones_are_in_sync() {
    let mut image = world(&[&[1, 2]], &[]);
    reassign(&mut image, Some(&[3, 2])).unwrap();
    let moving = partition(&image, 0);
    assert_eq!(moving.replicas, ids(&[3, 2, 1]));
    assert_eq!((moving.adding.clone(), moving.removing.clone()), (ids(&[3]), ids(&[1])));
    check(&image, 0, "1@0 1,2/");
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    check(&image, 0, "1@0 3,2,1/");
    hand_over(&mut image);
    let moved = partition(&image, 0);
    assert_eq!(moved.replicas, ids(&[3, 2]));
    assert!(!moved.is_reassigning());
    check(&image, 0, "3@1 3,2/");
}

/// A replica is removed from a partition and added again before its broker has applied either
/// change. Within one leader epoch, the replica could report its old log and join the in-sync set.
/// It would then apply the removal, delete the log, start an empty one, and could be elected with
/// it. As in Kafka, the removal of a replica therefore starts a new leader epoch.
#[test]
fn removing_a_replica_starts_a_new_leader_epoch() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    reassign(&mut image, Some(&[1, 2])).unwrap();
    check(&image, 0, "1@1 1,2/");
    reassign(&mut image, Some(&[1, 2, 3])).unwrap();
    check(&image, 0, "1@1 1,2/");
}

#[test]
fn an_ongoing_reassignment_can_be_changed_or_cancelled() {
    let mut image = world(&[&[1, 2]], &[]);
    assert_eq!(reassign(&mut image, None), Err(ReassignmentError::NotInProgress));
    reassign(&mut image, Some(&[3])).unwrap();
    reassign(&mut image, None).unwrap();
    assert_eq!(partition(&image, 0).replicas, ids(&[1, 2]));
    check(&image, 0, "1@1 1,2/");
    reassign(&mut image, Some(&[3])).unwrap();
    // The original replicas have all records, so this completes at once. Their order is new.
    reassign(&mut image, Some(&[2, 1])).unwrap();
    let back = partition(&image, 0);
    assert_eq!((back.replicas.clone(), back.is_reassigning()), (ids(&[2, 1]), false));
    // The removal of the leader waits only for its handover.
    reassign(&mut image, Some(&[2])).unwrap();
    hand_over(&mut image);
    check(&image, 0, "2@3 2/");
    let rejected = [
        (vec![], ReassignmentError::Empty),
        (vec![1, 1], ReassignmentError::BrokerTwice(1)),
        (vec![7], ReassignmentError::UnknownBroker(7)),
    ];
    for (replicas, expected) in rejected {
        assert_eq!(reassign(&mut image, Some(&replicas)), Err(expected));
    }
}

/// The abandoned targets counted as replicas. That raised the minimum, and stopped all producers.
#[test]
fn a_changed_target_keeps_the_replication_factor() {
    let mut image = world(&[&[2]], &[]);
    join(&mut image, 4, "r4");
    reassign(&mut image, Some(&[1, 3])).unwrap();
    reassign(&mut image, Some(&[4])).unwrap();
    assert_eq!(partition(&image, 0).replicas, ids(&[4, 2]));
    reassign(&mut image, None).unwrap();
    assert_eq!(partition(&image, 0).replicas, ids(&[2]));
}

/// Registers another broker.
fn join(image: &mut MetadataImage, id: i32, rack: &str) {
    let records = plan_register_member(image, &fixed(), &registration(id, Some(rack)));
    apply(image, &records);
    unfence(image, id);
}

/// The move completed at once, deleted the second in-sync copy, and stopped all producers.
#[test]
fn fewer_replicas_wait_until_all_of_them_are_in_sync() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    alter(&mut image, 0, &[1, 2]).unwrap();
    reassign(&mut image, Some(&[1, 3])).unwrap();
    assert_eq!(partition(&image, 0).replicas, ids(&[1, 3, 2]));
    check(&image, 0, "1@0 1,2/");
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    assert_eq!(partition(&image, 0).replicas, ids(&[1, 3]));
    check(&image, 0, "1@1 1,3/");
}

#[test]
fn a_move_waits_until_enough_replicas_and_racks_are_in_sync() {
    // The in-sync replicas before broker 4 replaces broker 1, and the minimum that this misses.
    let cases =
        [(&[1][..], ("min.insync.replicas", "2")), (&[1, 2][..], ("min.insync.domains", "2"))];
    for (isr, config) in cases {
        let mut image = world(&[&[1, 2, 3]], &[config]);
        join(&mut image, 4, "r2");
        alter(&mut image, 0, isr).unwrap();
        reassign(&mut image, Some(&[4, 2, 3])).unwrap();
        alter(&mut image, 0, &[isr, &[4]].concat()).unwrap();
        hand_over(&mut image);
        assert_eq!(partition(&image, 0).removing, ids(&[1]), "{config:?}");
        alter(&mut image, 0, &[isr, &[3, 4]].concat()).unwrap();
        hand_over(&mut image);
        assert_eq!(partition(&image, 0).replicas, ids(&[4, 2, 3]), "{config:?}");
    }
}

#[test]
fn a_cancellation_keeps_copies_that_the_minimum_needs() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    join(&mut image, 4, "r4");
    alter(&mut image, 0, &[1]).unwrap();
    reassign(&mut image, Some(&[4, 2, 3])).unwrap();
    alter(&mut image, 0, &[1, 4]).unwrap();
    assert_eq!(reassign(&mut image, None), Err(ReassignmentError::TooFewInSync));
    reassign(&mut image, Some(&[1, 4, 3])).unwrap();
    check(&image, 0, "1@1 4,1/");
}

#[test]
fn fewer_replicas_than_the_configured_minimum_are_rejected() {
    let mut image = world(&[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    let rejected = ReassignmentError::BelowMinimum { wanted: 1, min: 2 };
    assert_eq!(reassign(&mut image, Some(&[1])), Err(rejected));
}

/// The leader commits alone until the move is complete, so no replica stays eligible before that.
#[test]
fn added_replicas_raise_the_default_minimum_when_they_are_in_sync() {
    let mut image = world(&[&[1, 2]], &[]);
    reassign(&mut image, Some(&[1, 2, 3])).unwrap();
    alter(&mut image, 0, &[1]).unwrap();
    check(&image, 0, "1@0 1/");
    alter(&mut image, 0, &[1, 3]).unwrap();
    alter(&mut image, 0, &[1]).unwrap();
    check(&image, 0, "1@0 1/3");
}

#[test]
fn a_move_ends_or_is_cancelled_after_its_leader_fails_during_the_handover() {
    let mut image = world(&[&[1, 2]], &[]);
    reassign(&mut image, Some(&[3, 2])).unwrap();
    alter(&mut image, 0, &[1, 2, 3]).unwrap();
    fence(&mut image, 1);
    let mut cancelled = image.clone();
    hand_over(&mut image);
    assert_eq!(partition(&image, 0).replicas, ids(&[3, 2]));

    reassign(&mut cancelled, None).unwrap();
    check(&cancelled, 0, "3@1 3,2/");
    hand_over(&mut cancelled);
    assert_eq!(partition(&cancelled, 0).replicas, ids(&[2, 1]));
    check(&cancelled, 0, "2@2 2/");
}

#[test]
fn fewer_racks_than_the_configured_minimum_are_rejected() {
    let mut image = world(&[&[1, 2]], &[("min.insync.domains", "2")]);
    join(&mut image, 4, "r1");
    let rejected = ReassignmentError::BelowMinDomains { wanted: 1, min: 2 };
    assert_eq!(reassign(&mut image, Some(&[1, 4])), Err(rejected));
}

#[test]
fn a_changed_target_keeps_added_replicas_that_are_in_sync_or_eligible() {
    for isr in [&[1, 4][..], &[1][..]] {
        let mut image = world(&[&[1, 2, 3]], &[]);
        join(&mut image, 4, "r4");
        alter(&mut image, 0, &[1]).unwrap();
        reassign(&mut image, Some(&[4, 2, 3])).unwrap();
        alter(&mut image, 0, &[1, 4]).unwrap();
        alter(&mut image, 0, isr).unwrap();
        reassign(&mut image, Some(&[1, 2, 3])).unwrap();
        assert_eq!(partition(&image, 0).replicas, ids(&[1, 2, 3, 4]));
    }
}
