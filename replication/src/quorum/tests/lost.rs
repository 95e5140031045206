//! Brokers that have lost their disks, and messages that contradict a log.

use super::*;
use crate::quorum::report::LogMessage;

impl Cluster {
    /// Delivers messages until `id` has received entries. It crashes when only the first of them is
    /// durable.
    fn fill_by_one(&mut self, id: BrokerId) {
        for _ in 0..20 {
            self.tick();
            while !self.wire.is_empty() {
                if self.wire[0].1 != id {
                    self.deliver(0);
                    continue;
                }
                let (from, _, bytes) = self.wire.remove(0);
                let (quorum, _) = self.running.get_mut(&id).unwrap();
                quorum.on_message(from, bytes).unwrap();
                while let Some(mut step) = quorum.poll() {
                    let mut persist = step.persist.take().unwrap_or_default();
                    let is_filled = !persist.entries.is_empty();
                    if is_filled {
                        persist.entries.truncate(1);
                        persist.hard_state.iter_mut().for_each(|state| state.commit = 0);
                    }
                    self.disks.get_mut(&id).unwrap().write(persist);
                    if is_filled {
                        return;
                    }
                    let done = quorum.on_persisted();
                    let out = step.messages.into_iter().chain(done.messages);
                    self.wire.extend(out.map(|(to, bytes)| (id, to, bytes)));
                }
            }
        }
        panic!("nothing was sent");
    }

    /// Three brokers, one of which was down when the last entry was written. Returns all of them,
    /// the leader, the follower with the whole log, and the follower that is behind.
    pub(super) fn with_one_behind(seed: u64) -> (Self, BrokerId, BrokerId, BrokerId) {
        let mut cluster = Self::new(&[1, 2, 3], seed);
        let leader = cluster.elect_and_propose("a", 3);
        let mut others = cluster.voters.clone().into_iter().filter(|id| *id != leader);
        let whole = others.next().unwrap();
        let behind = others.next().unwrap();
        cluster.crash(behind);
        cluster.propose(leader, "b").unwrap();
        cluster.turn(3);
        (cluster, leader, whole, behind)
    }
}

/// Regression: a voter acknowledged an entry, lost its disk, and restarted while the leader was
/// down. With its vote, the third broker would have become leader without that entry. A broker
/// without a log must abstain from the elections of an existing cluster until it has caught up.
#[test]
fn a_voter_that_lost_its_disk_elects_no_shorter_log() {
    let (mut cluster, leader, lost, behind) = Cluster::with_one_behind(7);
    assert_eq!(cluster.state(leader), "ab");
    cluster.crash(leader);
    cluster.lose_disk(lost);
    cluster.start(behind);
    cluster.start(lost);
    cluster.connect(behind, lost);
    assert!(cluster.running[&lost].0.doubt().is_some());
    cluster.turn(100);
    assert_eq!(cluster.leader(), None);
    cluster.start(leader);
    cluster.connect(leader, lost);
    cluster.tick_until_led();
    cluster.turn(5);
    assert!(cluster.voters.clone().into_iter().all(|id| cluster.state(id) == "ab"));
    assert_eq!(cluster.running[&lost].0.doubt(), None);
}

/// Regression: a follower lost its disk while the leader kept running. The leader assumed that the
/// follower still had its entries, and sent it a commit index beyond the end of its log. That ended
/// the follower's process. The leader must send the whole log again.
#[test]
fn a_follower_that_lost_its_disk_is_restored() {
    let mut cluster = Cluster::new(&[1, 2, 3], 8);
    let leader = cluster.elect_and_propose("a", 3);
    let lost = cluster.voters.iter().copied().find(|id| *id != leader).unwrap();
    cluster.lose_disk(lost);
    cluster.start_unconnected(lost);
    cluster.turn(10);
    assert_eq!(cluster.state(lost), "a");
    assert_eq!(cluster.running[&lost].0.doubt(), None);
}

/// The rule for lost logs does not block a new cluster.
#[test]
fn brokers_that_never_had_anything_elect_each_other() {
    let mut cluster = Cluster::new(&[1, 2, 3], 9);
    for (one, other) in [(1, 2), (2, 3), (1, 3)] {
        cluster.connect(BrokerId(one), BrokerId(other));
    }
    cluster.elect_and_propose("a", 3);
    assert!(cluster.voters.clone().into_iter().all(|id| cluster.state(id) == "a"));
}

/// Regression: two voters created the cluster while the third one was still in doubt. When one of
/// them lost its disk, a majority was in doubt, and the cluster stopped.
#[test]
fn the_first_election_waits_until_no_voter_is_in_doubt() {
    let mut cluster = Cluster::new(&[1, 2, 3], 14);
    let late = BrokerId(1);
    let lost = BrokerId(2);
    for _ in 0..60 {
        cluster.tick();
        while let Some((_, to, bytes)) = cluster.wire.first() {
            if *to == late
                && matches!(LogMessage::decode(bytes.clone()), Ok(Some(LogMessage::Report(_))))
            {
                cluster.wire.swap_remove(0);
            } else {
                cluster.deliver(0);
            }
        }
    }
    assert_eq!(cluster.disks[&lost].hard_state, Some(HardState::default()));
    cluster.lose_disk(lost);
    cluster.start(lost);
    cluster.elect_and_propose("a", 10);
    assert!(cluster.voters.iter().all(|id| cluster.state(*id) == "a"));
}

/// A broker joins after a snapshot has replaced the first entries. It accepts only a snapshot whose
/// membership includes it.
#[test]
fn a_new_member_receives_a_snapshot_that_includes_it() {
    let mut cluster = Cluster::new(&[1, 2, 3], 10);
    let leader = cluster.elect_and_propose("a", 3);
    cluster.take_snapshot(leader);
    let newcomer = BrokerId(9);
    cluster.disks.insert(newcomer, Disk::default());
    cluster.start(newcomer);
    cluster.connect(leader, newcomer);
    cluster.propose_membership(leader, MembershipChange::AddLearner(newcomer));
    for _ in 0..20 {
        cluster.turn(1);
        if cluster.running[&leader].0.is_snapshot_wanted() {
            cluster.take_snapshot(leader);
        }
    }
    assert_eq!(cluster.state(newcomer), "a");
    assert_eq!(cluster.running[&newcomer].0.membership().learners, [newcomer]);
}

/// Regression: a broker that joined later had other first voters in its configuration file than the
/// cluster. It applied the log's membership changes to them and got a different membership.
#[test]
fn a_new_member_adopts_the_first_voters() {
    let mut cluster = Cluster::new(&[1, 2, 3], 11);
    let leader = cluster.tick_until_led();
    let newcomer = BrokerId(9);
    cluster.disks.insert(newcomer, Disk::default());
    let voters = std::mem::replace(&mut cluster.voters, vec![BrokerId(1), BrokerId(9)]);
    cluster.start_unconnected(newcomer);
    cluster.voters = voters.clone();
    let (quorum, _) = cluster.running.get_mut(&newcomer).unwrap();
    assert_eq!(quorum.adopt_voters(voters.clone()).doubt, Some(QuorumDoubt::Lost));
    cluster.propose_membership(leader, MembershipChange::AddLearner(newcomer));
    cluster.turn(5);
    let expected = Membership { voters, learners: vec![newcomer] };
    assert_eq!(cluster.running[&newcomer].0.membership(), expected);
}

/// Regression: two of three voters lost their disks and formed a new cluster while the third one
/// was down.
#[test]
fn voters_that_lost_their_disks_form_no_second_cluster() {
    let mut cluster = Cluster::new(&[1, 2, 3], 12);
    let kept = cluster.elect_and_propose("a", 3);
    let lost: Vec<BrokerId> = cluster.voters.iter().copied().filter(|id| *id != kept).collect();
    cluster.crash_all(&[kept, lost[0], lost[1]]);
    for id in &lost {
        cluster.disks.insert(*id, Disk::default());
        cluster.start(*id);
    }
    cluster.turn(200);
    assert_eq!(cluster.leader(), None);
    // The third broker still has the committed entries. The two others must not overrule it either.
    cluster.start(kept);
    cluster.turn(200);
    assert!(lost.iter().all(|id| cluster.running[id].0.doubt().is_some()));
    assert_eq!(cluster.leader(), None);
    // An operator accepts the loss.
    for id in &lost {
        cluster.crash(*id);
        cluster.mark_restored(*id);
        cluster.start(*id);
    }
    assert_eq!(cluster.tick_until_led(), kept);
    cluster.turn(10);
    assert!(lost.iter().all(|id| cluster.state(*id) == "a"));
}

/// Regression: a voter lost its disk, and was stopped when only a part of its log was restored. It
/// has a log again but must still abstain. Otherwise its vote could elect a leader that lacks
/// committed entries.
#[test]
fn a_partly_restored_voter_still_abstains() {
    let (mut cluster, leader, lost, behind) = Cluster::with_one_behind(13);
    cluster.lose_disk(lost);
    cluster.start(lost);
    cluster.fill_by_one(lost);
    cluster.crash(leader);
    cluster.crash(lost);
    cluster.start(lost);
    assert!(cluster.running[&lost].0.doubt().is_some());
    cluster.start(behind);
    cluster.turn(200);
    assert_eq!(cluster.leader(), None);
    cluster.start(leader);
    cluster.tick_until_led();
    cluster.turn(5);
    assert!(cluster.voters.clone().into_iter().all(|id| cluster.state(id) == "ab"));
}
