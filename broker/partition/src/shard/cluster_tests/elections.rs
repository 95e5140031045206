//! What replicas report for an election, and what they do with records that its winner lacks.

use varve_replication::{LogEnd, LogState, Recovery};
use varve_storage::{Doubt, list_set_aside};

use super::*;

impl ShardCluster {
    /// All replicas have a committed record. Only broker 1 has two more.
    fn with_longer_log() -> Self {
        let mut cluster = Self::new();
        cluster.min_in_sync = 2;
        cluster.produce(1, NOBODY, Acks::All, "a");
        cluster.flush_and_copy(1, &[2, 3]);
        cluster.produce(1, NOBODY, Acks::All, "b");
        cluster.produce(1, NOBODY, Acks::All, "c");
        cluster.node(1).flush();
        cluster
    }

    /// Restarts a broker. It has no role afterwards.
    fn restart(&mut self, id: i32) {
        let now_ms = self.now_ms;
        self.node(id).maintain(now_ms);
        let disk = self.nodes.remove(&id).unwrap().disk;
        self.nodes.insert(id, Node::new(id, disk));
    }

    /// The partition loses its leader.
    pub(super) fn lose_leader(&mut self) {
        self.leader_epoch += 1;
        self.partition_epoch += 1;
        let role = PartitionRole { leader: None, ..self.role(&[]) };
        let now_ms = self.now_ms;
        for node in self.nodes.values_mut() {
            node.command(Command::SetRoles { roles: vec![role.clone()], response: NOBODY }, now_ms);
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
        let report = std::mem::take(&mut self.node(id).proposals).pop()?.report()?;
        Some((report.state, report.end.offset.0, report.waited_ms))
    }

    fn reported_end(&mut self, id: i32) -> LogEnd {
        self.node(id).proposals.pop().unwrap().report().unwrap().end
    }

    fn set_aside_count(&mut self, id: i32) -> usize {
        list_set_aside(&self.node(id).disk).unwrap().len()
    }
}

#[test]
fn a_replica_reports_that_it_cannot_read_its_uncommitted_records() {
    let mut cluster = ShardCluster::with_records();
    cluster.corrupt(2, 1, 1_000);
    cluster.produce(1, NOBODY, Acks::Leader, "f");
    cluster.node(1).flush();
    cluster.corrupt(1, 1, 1_000);
    cluster.lose_leader();
    assert_eq!(cluster.report(1), Some((LogState::UnreadableEnd, 5, 0)));
    assert_eq!(cluster.report(2), Some((LogState::Damaged, 5, 0)));
}

#[test]
fn replicas_report_their_logs_until_there_is_a_leader() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.restart(2);
    cluster.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    cluster.lose_leader();
    assert_eq!(cluster.report(1), Some((LogState::KeptRunning, 3, 0)));
    assert_eq!(cluster.report(2), Some((LogState::Intact, 1, 0)));
    assert_eq!(cluster.report(3), Some((LogState::Damaged, 0, 0)));
    cluster.tick(700);
    assert_eq!(cluster.report(2), Some((LogState::Intact, 1, 700)));
    cluster.elect(1, &[1]);
    cluster.tick(700);
    assert_eq!(cluster.report(2), None);
}

/// Raft's figure 8. Logs were ranked by their last records, so an old copy with an uncommitted
/// record of epoch 2 beat the replicas that had committed records of epoch 1 in epoch 3.
#[test]
fn records_that_a_later_leader_flushes_outrank_an_old_copy() {
    let mut cluster = ShardCluster::with_longer_log();
    // A checkpoint ends the doubt of the new logs.
    cluster.nodes.values_mut().for_each(|node| node.maintain(0));
    cluster.elect(2, &[1, 2, 3]);
    cluster.produce(2, NOBODY, Acks::All, "uncommitted");
    cluster.node(2).flush();
    cluster.elect(1, &[1, 3]);
    cluster.fetch(3);
    cluster.deliver_progress(3);
    while let Some(job) = cluster.node(3).core.poll_flush() {
        cluster.node(3).drain();
        assert!(cluster.node(3).progress.is_empty(), "the follower has not stored the epoch");
        cluster.node(3).core.on_flushed(job.run());
    }
    cluster.catch_up(3);
    let high_watermark =
        |cluster: &mut ShardCluster| cluster.node(1).core.high_watermark(&TIP).unwrap().0;
    assert_eq!(high_watermark(&mut cluster), 1, "the leader has not stored the epoch");
    cluster.node(1).flush();
    assert_eq!(high_watermark(&mut cluster), 3);

    // The first start reads the journal, the second one the checkpoint.
    for _ in 0..2 {
        for id in 1..=3 {
            let disk = cluster.nodes.remove(&id).unwrap().disk;
            cluster.nodes.insert(id, Node::new(id, disk));
        }
        cluster.lose_leader();
        let [leader, old_copy, follower] = [1, 2, 3].map(|id| cluster.reported_end(id));
        assert!(leader.is_after(old_copy));
        assert!(follower.is_after(old_copy));
    }
}

#[test]
fn replicas_keep_their_rank_during_an_undecided_election() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.elect_shorter_log();
    cluster.flush_and_copy(2, &[3]);
    let elected = cluster.recovery.unwrap().log_end.unwrap();
    // A longer log takes over.
    let log_end = Some(LogEnd { offset: Offset(3), ..elected });
    cluster.recovery = cluster.recovery.map(|recovery| Recovery { log_end, ..recovery });
    cluster.lose_leader();
    assert_eq!([2, 3].map(|id| cluster.reported_end(id)), [elected; 2]);
}

#[test]
fn doubt_lasts_through_restarts_until_the_replica_is_in_sync() {
    let mut cluster = ShardCluster::with_longer_log();
    let doubt = |cluster: &mut ShardCluster| cluster.node(3).core.doubt(&TIP);
    cluster.nodes.insert(3, Node::new(3, SimDisk::new(9)));
    cluster.assign(&[1, 2]);
    cluster.catch_up(3);
    cluster.restart(3);
    cluster.assign(&[1, 2]);
    assert_eq!(doubt(&mut cluster), Some(Doubt::Damaged));
    cluster.assign(&[1, 2, 3]);
    assert_eq!(doubt(&mut cluster), None);
}

/// Regression: an old copy fetched a part of what it lacked, and later led as an intact replica.
#[test]
fn an_eligible_replica_that_lacks_committed_records_is_in_doubt() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.nodes.values_mut().for_each(|node| node.maintain(0));
    let old_copies = [2, 3].map(|id| cluster.node(id).disk.after_kill());
    cluster.catch_up(2);
    cluster.catch_up(3);
    cluster.produce(1, NOBODY, Acks::All, "uncommitted");
    cluster.node(1).flush();
    let state_after_fetch = |cluster: &mut ShardCluster, id| {
        cluster.elect(1, &[1]);
        cluster.fetch(id);
        cluster.node(id).flush();
        cluster.restart(id);
        cluster.lose_leader();
        cluster.report(id).unwrap().0
    };
    cluster.elr = vec![BrokerId(2)];
    cluster.fetch_bytes_max = 1;
    cluster.restart(2);
    assert_eq!(state_after_fetch(&mut cluster, 2), LogState::Intact);
    for (id, disk) in (2..).zip(old_copies) {
        cluster.nodes.insert(id, Node::new(id, disk));
    }
    assert_eq!(state_after_fetch(&mut cluster, 2), LogState::Damaged);
    assert_eq!(state_after_fetch(&mut cluster, 3), LogState::Intact, "it was only behind");
}

#[test]
fn a_better_log_that_missed_the_election_is_reported_and_not_truncated() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.elect_shorter_log();
    cluster.catch_up(1);
    assert_eq!(cluster.node(1).log().len(), 3);
    assert_eq!(cluster.report(1), Some((LogState::KeptRunning, 3, 0)));
    assert_eq!(cluster.report(3), None);

    // The partition can commit again, so the election is final.
    cluster.recovery = cluster.recovery.map(|recovery| Recovery { log_end: None, ..recovery });
    cluster.assign(&[2, 3]);
    cluster.catch_up(1);
    assert_eq!((cluster.node(1).log().len(), cluster.set_aside_count(1)), (1, 1));
}

#[test]
fn records_after_an_undecided_election_do_not_make_a_log_better() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.elect_shorter_log();
    cluster.produce(2, NOBODY, Acks::Leader, "uncommitted");
    cluster.lose_leader();
    assert_eq!(cluster.report(2), Some((LogState::KeptRunning, 1, 0)));
}

#[test]
fn a_follower_keeps_committed_records_after_a_clean_election() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.assign(&[1, 3]);
    cluster.catch_up(3);
    cluster.elect(2, &[2]);
    cluster.catch_up(1);
    assert_eq!(cluster.node(1).log().len(), 3);
    assert!(cluster.output(1).contains("the leader lacks the committed records from offset 1"));
}

#[test]
fn uncommitted_records_are_deleted_after_a_clean_election() {
    let mut cluster = ShardCluster::with_longer_log();
    cluster.elect(2, &[2, 3]);
    cluster.catch_up(1);
    assert_eq!((cluster.node(1).log().len(), cluster.set_aside_count(1)), (1, 0));
}
