//! A leader checks whether it still leads.

use super::*;

impl Cluster {
    /// Starts a round, and returns the number of messages that it sends.
    fn confirm(&mut self, id: BrokerId, round: u64, is_urgent: bool) -> usize {
        let before = self.wire.len();
        self.running.get_mut(&id).unwrap().0.confirm(round, is_urgent);
        self.drain(id, true);
        self.wire.len() - before
    }
}

#[test]
fn a_round_goes_along_with_the_next_heartbeat() {
    let mut cluster = Cluster::new(&[0, 1, 2], 3);
    let leader = cluster.tick_until_led();
    cluster.deliver_all();
    assert_eq!(cluster.confirm(leader, 1, false), 0);
    cluster.deliver_all();
    assert_eq!(cluster.confirmed.get(&leader), None);
    cluster.tick();
    cluster.tick();
    cluster.deliver_all();
    assert_eq!(cluster.confirmed.get(&leader), Some(&1));
}

#[test]
fn an_urgent_round_is_confirmed_without_a_tick() {
    let mut cluster = Cluster::new(&[0, 1, 2], 3);
    let leader = cluster.tick_until_led();
    cluster.deliver_all();
    assert_eq!(cluster.confirm(leader, 1, true), 2);
    cluster.deliver_all();
    assert_eq!(cluster.confirmed.get(&leader), Some(&1));
}

#[test]
fn a_single_voter_confirms_itself() {
    let mut cluster = Cluster::new(&[0], 3);
    assert_eq!(cluster.confirm(BrokerId(0), 1, false), 0);
    assert_eq!(cluster.confirmed.get(&BrokerId(0)), Some(&1));
}

/// Responses to earlier heartbeats do not confirm a later round.
#[test]
fn a_leader_that_was_cut_off_is_not_confirmed() {
    for is_urgent in [false, true] {
        let mut cluster = Cluster::new(&[0, 1, 2], 3);
        let leader = cluster.tick_until_led();
        cluster.tick();
        cluster.tick();
        let sent = std::mem::take(&mut cluster.wire);
        cluster.confirm(leader, 1, is_urgent);
        let asked = std::mem::replace(&mut cluster.wire, sent);
        cluster.deliver_all();
        assert_eq!(cluster.confirmed.get(&leader), None);
        cluster.wire.extend(asked);
        cluster.isolate(leader);
        cluster.turn(30);
        assert!(cluster.leader().is_some_and(|other| other != leader), "another one is elected");
        assert_eq!(cluster.confirmed.get(&leader), None);
    }
}
