//! Voters are added and removed one at a time, from one to five and back.

use super::*;

impl Cluster {
    pub(super) fn change(&mut self, change: MembershipChange) {
        let leader = self.tick_until_led();
        self.propose_membership(leader, change);
        self.turn(10);
    }

    pub(super) fn join(&mut self, id: BrokerId) {
        self.disks.insert(id, Disk::default());
        self.start(id);
        self.change(MembershipChange::AddLearner(id));
    }
}

#[test]
fn one_voter_becomes_five_and_five_become_one() {
    let mut cluster = Cluster::new(&[1], 12);
    let ids: Vec<BrokerId> = (1..=5).map(BrokerId).collect();
    for (count, id) in ids.iter().enumerate().skip(1) {
        cluster.join(*id);
        cluster.change(MembershipChange::AddVoter(*id));
        let leader = cluster.tick_until_led();
        assert_eq!(cluster.running[&leader].0.membership().voters, ids[..=count]);
    }
    cluster.elect_and_propose("a", 10);
    // After a restart, all of them know the current voters.
    cluster.crash_all(&ids);
    cluster.start_all(&ids);
    // Two of five voters may fail.
    let leader = cluster.tick_until_led();
    let others: Vec<BrokerId> = ids.iter().copied().filter(|id| *id != leader).take(2).collect();
    cluster.crash_all(&others);
    let leader = cluster.elect_and_propose("b", 10);
    assert_eq!(cluster.state(leader), "ab");
    cluster.start_all(&others);
    // A voter that becomes a learner still receives the log.
    let leader = cluster.tick_until_led();
    let others: Vec<BrokerId> = ids.iter().copied().filter(|id| *id != leader).collect();
    for id in &others {
        cluster.change(MembershipChange::AddLearner(*id));
    }
    let leader = cluster.tick_until_led();
    let membership = cluster.running[&leader].0.membership();
    assert_eq!(membership, Membership { voters: vec![leader], learners: others.clone() });
    cluster.propose(leader, "c").unwrap();
    cluster.turn(10);
    assert!(ids.iter().all(|id| cluster.state(*id) == "abc"));
}

/// Regression: the commit index is not always durable. Brokers that had long been
/// learners restarted with the first voters, and elected a leader of their own.
#[test]
fn elections_after_a_restart_use_the_current_voters() {
    let mut cluster = Cluster::new(&[1, 2, 3], 13);
    for id in [4, 5].map(BrokerId) {
        cluster.join(id);
        cluster.change(MembershipChange::AddVoter(id));
    }
    for id in [1, 2].map(BrokerId) {
        while cluster.tick_until_led() == id {
            let (quorum, _) = cluster.running.get_mut(&id).unwrap();
            quorum.transfer_leadership(BrokerId(5));
            cluster.drain(id, true);
            cluster.deliver_all();
        }
        cluster.change(MembershipChange::AddLearner(id));
    }
    let all: Vec<BrokerId> = (1..=5).map(BrokerId).collect();
    for id in &all {
        cluster.crash(*id);
        let state = cluster.disks.get_mut(id).unwrap().hard_state.as_mut().unwrap();
        state.commit = 0;
    }
    cluster.start_all(&all[..2]);
    cluster.turn(100);
    assert_eq!(cluster.leader(), None, "two of five elected somebody");
    cluster.start_all(&all[2..]);
    let leader = cluster.tick_until_led();
    let membership = cluster.running[&leader].0.membership();
    assert_eq!(membership.voters, all[2..]);
    assert_eq!(membership.learners, all[..2]);
    cluster.turn(30);
    let leader = cluster.leader().unwrap();
    assert!(all[2..].contains(&leader), "{leader} leads and has no vote");
}

/// Regression: all brokers knew that a new voter was committed, but none had made that durable.
/// After a restart they counted votes by the previous voters, too few of which were running.
#[test]
fn membership_changes_survive_a_restart() {
    let mut cluster = Cluster::new(&[1, 2, 3], 15);
    for id in [4, 5] {
        cluster.join(BrokerId(id));
    }
    for id in [4, 5] {
        cluster.change(MembershipChange::AddVoter(BrokerId(id)));
    }
    cluster.crash_all(&[1, 2, 3, 4, 5].map(BrokerId));
    cluster.start_all(&[1, 4, 5].map(BrokerId));
    let leader = cluster.tick_until_led();
    assert_eq!(cluster.running[&leader].0.membership().voters.len(), 5);
}
