//! What replicas report for an election, and what they do with records that its winner lacks.

use varve_replication::{LogEnd, LogState, Recovery};
use varve_storage::{Doubt, list_set_aside};

use super::*;

impl World {
    /// All replicas have a committed record. Only broker 1 has two more.
    fn with_longer_log() -> Self {
        let mut world = Self::new();
        world.min_in_sync = 2;
        world.produce(1, NOBODY, Acks::All, "a");
        world.node(1).commit();
        world.catch_up(2);
        world.catch_up(3);
        world.produce(1, NOBODY, Acks::All, "b");
        world.produce(1, NOBODY, Acks::All, "c");
        world.node(1).commit();
        world
    }

    /// Restarts a broker. It has no role afterwards.
    fn restart(&mut self, id: i32) {
        let now_ms = self.now_ms;
        self.node(id).maintain(now_ms);
        let disk = self.nodes.remove(&id).unwrap().disk;
        self.nodes.insert(id, Node::new(id, disk));
    }

    /// The partition loses its leader.
    fn lose_leader(&mut self) {
        (self.leader_epoch, self.partition_epoch) =
            (self.leader_epoch + 1, self.partition_epoch + 1);
        let (role, now_ms) = (PartitionRole { leader: None, ..self.role(&[]) }, self.now_ms);
        for node in self.nodes.values_mut() {
            node.command(Command::SetRoles { roles: vec![role.clone()], answer: NOBODY }, now_ms);
        }
    }

    /// Broker 2 is elected by its report of one record.
    fn elect_shorter_log(&mut self) {
        let log_end = Some(LogEnd { epoch: Some(LeaderEpoch(1)), offset: Offset(1) });
        self.recovery = Some(Recovery { epoch: LeaderEpoch(self.leader_epoch + 1), log_end });
        self.elect(2, &[2]);
    }

    /// The state, the end and the waiting time in the last report of a broker.
    fn report(&mut self, id: i32) -> Option<(LogState, i64, i64)> {
        let report = std::mem::take(&mut self.node(id).proposals).pop()?.report?;
        Some((report.state, report.end.offset.0, report.waited_ms))
    }

    fn reported_end(&mut self, id: i32) -> LogEnd {
        self.node(id).proposals.pop().unwrap().report.unwrap().end
    }

    fn set_aside_count(&mut self, id: i32) -> usize {
        list_set_aside(&self.node(id).disk).unwrap().len()
    }
}

#[test]
fn replicas_report_their_logs_until_there_is_a_leader() {
    let mut world = World::with_longer_log();
    world.restart(2);
    world.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    world.lose_leader();
    assert_eq!(world.report(1), Some((LogState::KeptRunning, 3, 0)));
    assert_eq!(world.report(2), Some((LogState::Intact, 1, 0)));
    assert_eq!(world.report(3), Some((LogState::Damaged, 0, 0)));
    world.tick(700);
    assert_eq!(world.report(2), Some((LogState::Intact, 1, 700)));
    world.elect(1, &[1]);
    world.tick(700);
    assert_eq!(world.report(2), None);
}

/// Raft's figure 8. Logs were ranked by their last records, so an old copy with an uncommitted
/// record of epoch 2 beat the replicas that had committed records of epoch 1 in epoch 3.
#[test]
fn records_that_a_later_leader_commits_outrank_an_old_copy() {
    let mut world = World::with_longer_log();
    // A checkpoint ends the doubt of the new logs.
    world.nodes.values_mut().for_each(|node| node.maintain(0));
    world.elect(2, &[1, 2, 3]);
    world.produce(2, NOBODY, Acks::All, "uncommitted");
    world.node(2).commit();
    world.elect(1, &[1, 3]);
    world.fetch(3);
    world.deliver_progress(3);
    while let Some(job) = world.node(3).core.poll_commit() {
        world.node(3).drain();
        assert!(world.node(3).progress.is_empty(), "the follower has not stored the epoch");
        world.node(3).core.on_committed(job.run());
    }
    world.catch_up(3);
    let high_watermark = |world: &mut World| world.node(1).core.high_watermark(&TIP).unwrap().0;
    assert_eq!(high_watermark(&mut world), 1, "the leader has not stored the epoch");
    world.node(1).commit();
    assert_eq!(high_watermark(&mut world), 3);

    // The first start reads the journal, the second one the checkpoint.
    for _ in 0..2 {
        for id in 1..=3 {
            let disk = world.nodes.remove(&id).unwrap().disk;
            world.nodes.insert(id, Node::new(id, disk));
        }
        world.lose_leader();
        let [leader, old_copy, follower] = [1, 2, 3].map(|id| world.reported_end(id));
        assert!(leader.is_after(old_copy));
        assert!(follower.is_after(old_copy));
    }
}

#[test]
fn replicas_keep_their_rank_during_an_undecided_election() {
    let mut world = World::with_longer_log();
    world.elect_shorter_log();
    world.node(2).commit();
    world.catch_up(3);
    let elected = world.recovery.unwrap().log_end.unwrap();
    // A longer log takes over.
    let log_end = Some(LogEnd { offset: Offset(3), ..elected });
    world.recovery = world.recovery.map(|recovery| Recovery { log_end, ..recovery });
    world.lose_leader();
    assert_eq!([2, 3].map(|id| world.reported_end(id)), [elected; 2]);
}

#[test]
fn doubt_lasts_through_restarts_until_the_replica_is_in_sync() {
    let mut world = World::with_longer_log();
    let doubt = |world: &mut World| world.node(3).core.doubt(&TIP);
    world.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    world.assign(&[1, 2]);
    world.catch_up(3);
    world.restart(3);
    world.assign(&[1, 2]);
    assert_eq!(doubt(&mut world), Some(Doubt::Damaged));
    world.assign(&[1, 2, 3]);
    assert_eq!(doubt(&mut world), None);
}

/// Regression: an old copy fetched a part of what it lacked, and later led as an intact replica.
#[test]
fn an_eligible_replica_that_lacks_committed_records_is_in_doubt() {
    let mut world = World::with_longer_log();
    world.nodes.values_mut().for_each(|node| node.maintain(0));
    let old_copies = [2, 3].map(|id| world.node(id).disk.after_kill());
    world.catch_up(2);
    world.catch_up(3);
    world.produce(1, NOBODY, Acks::All, "uncommitted");
    world.node(1).commit();
    let state_after_fetch = |world: &mut World, id| {
        world.elect(1, &[1]);
        world.fetch(id);
        world.node(id).commit();
        world.restart(id);
        world.lose_leader();
        world.report(id).unwrap().0
    };
    (world.elr, world.fetch_bytes_max) = (vec![BrokerId(2)], 1);
    world.restart(2);
    assert_eq!(state_after_fetch(&mut world, 2), LogState::Intact);
    for (id, disk) in (2..).zip(old_copies) {
        world.nodes.insert(id, Node::new(id, disk));
    }
    assert_eq!(state_after_fetch(&mut world, 2), LogState::Damaged);
    assert_eq!(state_after_fetch(&mut world, 3), LogState::Intact, "it was only behind");
}

#[test]
fn a_better_log_that_missed_the_election_is_reported_and_not_truncated() {
    let mut world = World::with_longer_log();
    world.elect_shorter_log();
    world.catch_up(1);
    assert_eq!(world.node(1).log().len(), 3);
    assert_eq!(world.report(1), Some((LogState::KeptRunning, 3, 0)));
    assert_eq!(world.report(3), None);

    // The partition can commit again, so the election is final.
    world.recovery = world.recovery.map(|recovery| Recovery { log_end: None, ..recovery });
    world.assign(&[2, 3]);
    world.catch_up(1);
    assert_eq!((world.node(1).log().len(), world.set_aside_count(1)), (1, 1));
}

#[test]
fn records_after_an_undecided_election_do_not_make_a_log_better() {
    let mut world = World::with_longer_log();
    world.elect_shorter_log();
    world.produce(2, NOBODY, Acks::Leader, "uncommitted");
    world.lose_leader();
    assert_eq!(world.report(2), Some((LogState::KeptRunning, 1, 0)));
}

#[test]
fn a_follower_keeps_committed_records_after_a_clean_election() {
    let mut world = World::with_longer_log();
    world.assign(&[1, 3]);
    world.catch_up(3);
    world.elect(2, &[2]);
    world.catch_up(1);
    assert_eq!(world.node(1).log().len(), 3);
    assert!(world.output(1).contains("the leader lacks the committed records from offset 1"));
}

#[test]
fn uncommitted_records_are_deleted_after_a_clean_election() {
    let mut world = World::with_longer_log();
    world.elect(2, &[2, 3]);
    world.catch_up(1);
    assert_eq!((world.node(1).log().len(), world.set_aside_count(1)), (1, 0));
}
