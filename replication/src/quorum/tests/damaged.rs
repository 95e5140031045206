//! One voter's disk is replaced, cut short, or restored from an old copy.

use super::*;

impl Cluster {
    pub(super) fn mark_restored(&mut self, id: BrokerId) {
        let disk = self.disks.get_mut(&id).unwrap();
        disk.hard_state.get_or_insert_default().doubt = Some(QuorumDoubt::Restored);
    }

    /// All three brokers are down. Only the first two have the last committed entry "b", and the
    /// second one has been replaced by a copy from before that entry.
    fn with_old_copy(seed: u64) -> (Self, BrokerId, BrokerId, BrokerId) {
        let mut cluster = Self::new(&[1, 2, 3], seed);
        let first = cluster.elect_and_propose("a", 3);
        let mut others = cluster.voters.clone().into_iter().filter(|id| *id != first);
        let old = others.next().unwrap();
        let behind = others.next().unwrap();
        cluster.crash(behind);
        let copy = cluster.disks[&old].clone();
        // The next term is one that only these two know.
        cluster.crash(first);
        cluster.crash(old);
        cluster.start_all(&[first, old, behind]);
        cluster.deliver_all();
        cluster.crash(behind);
        cluster.elect_and_propose("b", 8);
        cluster.crash(first);
        cluster.crash(old);
        cluster.disks.insert(old, copy);
        (cluster, first, old, behind)
    }

    #[track_caller]
    fn check_all_reach(&mut self, expected: &str) {
        self.turn(100);
        for (id, (quorum, _)) in &self.running {
            assert_eq!(self.state(*id), expected, "broker {id}, seed {}", self.seed);
            assert!(!quorum.status().is_catching_up, "broker {id}, seed {}", self.seed);
        }
    }
}

/// A voter has helped to elect a new leader, and then loses its disk. The former leader still runs
/// and sends it the log. If the voter counted, both leaders would commit entries.
#[test]
fn a_voter_in_doubt_does_not_count_for_a_former_leader() {
    let mut cluster = Cluster::new(&[1, 2, 3], 1);
    let former = cluster.tick_until_led();
    cluster.turn(3);
    let paused = cluster.running.remove(&former).unwrap();
    let leader = cluster.elect_and_propose("new", 3);
    let lost = cluster.voters.iter().copied().find(|id| ![former, leader].contains(id)).unwrap();
    cluster.lose_disk(lost);
    cluster.isolate(leader);
    cluster.running.insert(former, paused);
    cluster.start(lost);
    cluster.propose(former, "old").unwrap();
    cluster.running.get_mut(&former).unwrap().0.confirm(1, true);
    cluster.turn(50);
    assert_eq!(cluster.state(former), "");
    assert_eq!(cluster.confirmed.get(&former), None);
    cluster.cut.clear();
    cluster.check_all_reach("new");
}

/// Regression: a voter was restored from a backup, and elected a voter that lacked committed
/// entries, although the third one was running.
#[test]
fn an_old_copy_does_not_outvote_a_running_voter() {
    for seed in 0..20 {
        let (mut cluster, intact, old, behind) = Cluster::with_old_copy(seed);
        // The intact voter does not know that its entries are committed, and cannot reach one voter.
        cluster.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().commit = 0;
        cluster.cut.extend([(intact, behind), (behind, intact)]);
        cluster.start(behind);
        cluster.turn(30);
        cluster.start(old);
        cluster.start(intact);
        assert_eq!(cluster.tick_until_led(), intact, "seed {seed}");
        cluster.cut.clear();
        cluster.check_all_reach("ab");
    }
}

/// Regression: the copy caught up with a deposed leader, and their next election reused the term of the third voter.
#[test]
fn an_old_copy_that_follows_a_deposed_leader_still_skips_terms() {
    for is_transfer in [false, true] {
        let mut cluster = Cluster::new(&[1, 2, 3], 1);
        cluster.may_diverge = true;
        let deposed = cluster.elect_and_propose("a", 3);
        let copies = cluster.disks.clone();
        let paused = cluster.running.remove(&deposed).unwrap();
        let leader = cluster.elect_and_propose("b", 3);
        let used_term = cluster.running[&leader].0.role().term;
        let old = cluster.running.keys().copied().find(|id| *id != leader).unwrap();
        cluster.crash_all(&[leader, old]);
        cluster.disks.insert(old, copies[&old].clone());
        cluster.running.insert(deposed, paused);
        cluster.start(old);
        cluster.turn(20);
        assert!(!cluster.running[&old].0.status().is_catching_up);
        if is_transfer {
            cluster.running.get_mut(&deposed).unwrap().0.transfer_leadership(old);
        } else {
            cluster.isolate(old);
            cluster.turn(40);
            cluster.cut.clear();
        }
        cluster.turn(40);
        assert!(cluster.running[&cluster.leader().unwrap()].0.role().term > used_term);
    }
}

#[test]
fn a_marked_copy_waits_for_all_voters() {
    let (mut cluster, intact, old, behind) = Cluster::with_old_copy(2);
    cluster.mark_restored(old);
    cluster.start(old);
    cluster.start(behind);
    cluster.turn(200);
    assert_eq!(cluster.leader(), None);
    cluster.start(intact);
    cluster.check_all_reach("ab");
}

#[test]
fn a_copy_that_lacks_an_applied_entry_waits_for_all_voters() {
    for (is_applied, doubt) in [(false, None), (true, Some(QuorumDoubt::Lost))] {
        let (mut cluster, intact, old, behind) = Cluster::with_old_copy(2);
        cluster.start(behind);
        cluster.start(old);
        let index = cluster.running[&old].0.last() + u64::from(is_applied);
        cluster.running.get_mut(&behind).unwrap().0.on_applied_by(old, index);
        cluster.turn(200);
        assert_eq!(cluster.disks[&old].hard_state.unwrap().doubt, doubt);
        assert_eq!(cluster.leader().is_none(), is_applied);
        if is_applied {
            cluster.start(intact);
            cluster.check_all_reach("ab");
        }
    }
}

#[test]
fn a_cluster_that_is_restored_as_a_whole_continues_with_its_best_log() {
    let (mut cluster, ..) = Cluster::with_old_copy(3);
    for id in cluster.voters.clone() {
        cluster.mark_restored(id);
        cluster.start(id);
    }
    cluster.check_all_reach("ab");
}

/// The doubt is durable, so it still holds when the leader is down and the voter has restarted.
#[test]
fn a_leader_shows_that_a_copy_is_old() {
    let mut cluster = Cluster::new(&[1, 2, 3], 4);
    let leader = cluster.tick_until_led();
    cluster.turn(3);
    let old = cluster.voters.iter().copied().find(|id| *id != leader).unwrap();
    let copy = cluster.disks[&old].clone();
    cluster.propose(leader, "a").unwrap();
    cluster.turn(3);
    cluster.crash(old);
    cluster.disks.insert(old, copy);
    cluster.start(old);
    cluster.deliver_all();
    assert_eq!(cluster.disks[&old].hard_state.unwrap().doubt, Some(QuorumDoubt::Lost));
    cluster.check_all_reach("a");
    assert_eq!(cluster.disks[&old].hard_state.unwrap().doubt, None);
}

/// The copy has an entry of an earlier leader at an index that the voter later acknowledged. The
/// commit index of a heartbeat must not commit that entry.
#[test]
fn a_heartbeat_commits_no_entry_of_an_old_copy() {
    let mut cluster = Cluster::new(&[1, 2, 3], 5);
    let old = cluster.tick_until_led();
    cluster.turn(3);
    cluster.isolate(old);
    cluster.propose(old, "x").unwrap();
    cluster.propose(old, "y").unwrap();
    let copy = cluster.disks[&old].clone();
    cluster.turn(60);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "a").unwrap();
    cluster.cut.clear();
    cluster.check_all_reach("a");
    cluster.crash(old);
    cluster.disks.insert(old, copy);
    cluster.cut.insert((old, leader));
    cluster.start(old);
    cluster.turn(4);
    cluster.cut.clear();
    cluster.check_all_reach("a");
}

/// The exception: nobody who knows better runs. The broker that returns can still join.
#[test]
fn a_broker_with_replaced_entries_discards_its_log_and_joins() {
    for (seed, entries) in (0..24).map(|seed| (seed, seed as usize % 6 + 1)) {
        let (mut cluster, intact, old, behind) = Cluster::with_old_copy(seed);
        cluster.may_diverge = true;
        cluster.leaders.clear();
        cluster.votes.clear();
        if seed % 4 == 0 {
            // Its term is ahead of those of the others.
            cluster.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().term = 1 << 20;
        }
        cluster.start(old);
        cluster.start(behind);
        let leader = cluster.tick_until_led();
        for _ in 0..entries {
            cluster.propose(leader, "c").unwrap();
        }
        cluster.turn(3);
        if seed >= 12 {
            // The snapshot replaced its entries, and it kept logs of the other history.
            [old, behind].into_iter().for_each(|id| cluster.take_snapshot(id));
        }
        cluster.start(intact);
        // The leader repeats a snapshot only after a backoff.
        cluster.turn(200);
        cluster.check_all_reach(&format!("a{}", "c".repeat(entries)));
        assert_eq!(cluster.discarded, [intact], "seed {seed}");
    }
}

/// Regression: an old copy had elected the voter that was behind, which then committed nothing. It
/// left the election to the intact voter, and that one waited for the later term.
#[test]
fn uncommitted_entries_of_another_history_block_no_election() {
    for seed in 0..20 {
        let (mut cluster, intact, old, behind) = Cluster::with_old_copy(seed);
        let committed = cluster.disks[&intact].entries.last().unwrap().index;
        cluster.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().commit = committed;
        let disk = cluster.disks.get_mut(&behind).unwrap();
        let mut entry = disk.entries.last().unwrap().clone();
        entry.index += 1;
        entry.term = 1 << 20;
        disk.entries.push(entry);
        disk.hard_state.as_mut().unwrap().term = 1 << 20;
        cluster.start_all(&[intact, old, behind]);
        cluster.check_all_reach("ab");
    }
}

/// Regression: the returning broker had later terms, and did not know that its entries were
/// committed. It won an election, and the two running voters discarded their logs.
#[test]
fn a_broker_with_replaced_entries_does_not_overrule_the_majority() {
    for seed in 0..20 {
        let (mut cluster, intact, old, behind) = Cluster::with_old_copy(seed);
        cluster.may_diverge = true;
        let disk = cluster.disks.get_mut(&intact).unwrap();
        disk.entries.last_mut().unwrap().term = 1 << 20;
        disk.hard_state = Some(HardState { term: 1 << 20, ..HardState::default() });
        cluster.start(old);
        cluster.start(behind);
        cluster.elect_and_propose("c", 3);
        cluster.start(intact);
        cluster.check_all_reach("ac");
    }
}

#[test]
fn two_intact_voters_elect_a_leader_within_an_election_timeout_or_two() {
    for seed in 0..40 {
        let (mut cluster, leader, whole, behind) = Cluster::with_one_behind(seed);
        cluster.crash(leader);
        cluster.crash(whole);
        cluster.start(whole);
        cluster.turn(seed as usize % 25);
        cluster.start(behind);
        cluster.turn(22);
        assert_eq!(cluster.leader(), Some(whole), "seed {seed}");
    }
}

/// A voter reports entries that were never committed, and then fails.
#[test]
fn uncommitted_entries_of_a_dead_voter_block_no_election() {
    let mut cluster = Cluster::new(&[1, 2, 3], 6);
    let dead = cluster.tick_until_led();
    cluster.turn(3);
    cluster.isolate(dead);
    cluster.propose(dead, "x").unwrap();
    cluster.crash_all(&cluster.voters.clone());
    cluster.cut.clear();
    cluster.start_all(&cluster.voters.clone());
    cluster.deliver_all();
    cluster.crash(dead);
    cluster.turn(25);
    assert!(cluster.leader().is_some());
}

#[test]
fn one_of_two_voters_can_lose_its_disk() {
    let mut cluster = Cluster::new(&[1, 2], 7);
    let lost = cluster.elect_and_propose("a", 3);
    cluster.lose_disk(lost);
    cluster.start(lost);
    cluster.check_all_reach("a");
}

/// A dead voter never reports, and must not keep its successor in doubt.
#[test]
fn a_new_broker_can_replace_a_dead_voter() {
    let (mut cluster, leader, _, dead) = Cluster::with_one_behind(8);
    let successor = BrokerId(4);
    cluster.join(successor);
    cluster.change(MembershipChange::AddVoter(successor));
    cluster.change(MembershipChange::Remove(dead));
    cluster.crash(leader);
    let leader = cluster.tick_until_led();
    cluster.propose(leader, "c").unwrap();
    cluster.check_all_reach("abc");
}

/// Its log begins with itself as the only voter.
#[test]
fn the_first_broker_of_a_grown_cluster_does_not_lead_alone() {
    let first = BrokerId(1);
    let others = [2, 3].map(BrokerId);
    // The others are down at first only if the configuration names them.
    for (is_empty, is_marked, are_others_down) in
        [(false, true, false), (false, true, true), (false, false, false), (true, false, false)]
    {
        let mut cluster = Cluster::new(&[1], 9);
        cluster.propose(first, "a").unwrap();
        let copy = if is_empty { Disk::default() } else { cluster.disks[&first].clone() };
        for id in others {
            cluster.join(id);
            cluster.change(MembershipChange::AddVoter(id));
        }
        cluster.propose(first, "b").unwrap();
        cluster.turn(3);
        cluster.crash(first);
        cluster.disks.insert(first, copy);
        cluster.configured_voters = vec![first];
        if are_others_down {
            cluster.configured_voters.extend(others);
        }
        if is_marked {
            cluster.mark_restored(first);
        }
        let down = others.into_iter().filter(|_| are_others_down);
        down.clone().for_each(|id| cluster.crash(id));
        cluster.start(first);
        cluster.turn(100);
        down.for_each(|id| cluster.start(id));
        cluster.check_all_reach("ab");
    }
}

/// Regression: voters that started after the first broker had elected itself discarded their logs.
#[test]
fn voters_do_not_follow_a_broker_that_has_led_alone() {
    let first = BrokerId(1);
    let others = [2, 3].map(BrokerId);
    for seed in 0..40 {
        let mut cluster = Cluster::new(&[1], seed);
        cluster.propose(first, "a").unwrap();
        others.into_iter().for_each(|id| cluster.join(id));
        let copy = cluster.disks[&first].clone();
        others.into_iter().for_each(|id| cluster.change(MembershipChange::AddVoter(id)));
        cluster.propose(first, "b").unwrap();
        cluster.turn(3);
        // An entry after "b" makes it durable that "b" is committed.
        cluster.propose(first, "c").unwrap();
        cluster.turn(3);
        let were_running = seed % 2 == 0;
        cluster.crash(first);
        for id in others {
            if were_running {
                cluster.cut.extend([(first, id), (id, first)]);
            } else {
                cluster.crash(id);
            }
        }
        cluster.disks.insert(first, copy);
        cluster.configured_voters = vec![first];
        cluster.may_diverge = true;
        cluster.start(first);
        cluster.turn(100);
        cluster.propose(first, "x").unwrap();
        cluster.cut.clear();
        for id in others {
            if were_running {
                cluster.connect(first, id)
            } else {
                cluster.start(id)
            }
            cluster.turn(50);
        }
        cluster.check_all_reach("abc");
        assert_eq!(cluster.discarded, [first], "seed {seed}");
    }
}

/// It led with its old log, and the learners set all their data aside.
#[test]
fn a_restored_sole_voter_does_not_lead_with_less_than_a_learner_has() {
    let first = BrokerId(1);
    let mut cluster = Cluster::new(&[1], 9);
    cluster.configured_voters = vec![first];
    cluster.join(BrokerId(2));
    let copy = cluster.disks[&first].clone();
    cluster.propose(first, "a").unwrap();
    cluster.turn(3);
    for (disk, leader) in [(copy, None), (cluster.disks[&BrokerId(2)].clone(), Some(first))] {
        cluster.crash(first);
        cluster.disks.insert(first, disk);
        cluster.mark_restored(first);
        cluster.start(first);
        cluster.turn(100);
        assert_eq!(cluster.leader(), leader);
    }
    cluster.check_all_reach("a");
}

/// Damages the disk of a broker that is down, in a way that its next start detects.
fn damage(cluster: &mut Cluster, id: BrokerId, copy: &Disk, kind: u64) {
    let mut disk = if kind == 0 { Disk::default() } else { copy.clone() };
    if kind == 1 {
        disk.hard_state.get_or_insert_default().doubt = Some(QuorumDoubt::Lost);
    }
    cluster.disks.insert(id, disk);
    if kind == 2 {
        cluster.mark_restored(id);
    }
}

/// Returns how often a disk was damaged. [`Cluster::drain`] checks the results.
fn run_with_damage(cluster: &mut Cluster, steps: u32) -> usize {
    let mut random = random_numbers(cluster.seed);
    let mut copies = cluster.disks.clone();
    let mut damaged = 0;
    for step in 0..steps {
        for _ in 0..random(2 * cluster.wire.len() as u64 + 1).min(cluster.wire.len() as u64) {
            if !cluster.wire.is_empty() {
                cluster.deliver(random(cluster.wire.len() as u64) as usize);
            }
        }
        let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
        let other = cluster.voters[random(cluster.voters.len() as u64) as usize];
        let is_running = cluster.running.contains_key(&id);
        let is_intact = |disk: &Disk| disk.hard_state.is_some_and(|state| state.doubt.is_none());
        match random(100) {
            0..50 => cluster.tick(),
            50..70 => drop(cluster.propose(id, &format!("{step},"))),
            70..82 if !is_running => cluster.start(id),
            82..84 => cluster.crash(id),
            84..88 => cluster.cut.extend([(id, other), (other, id)]),
            88..91 => cluster.cut.clear(),
            91..93 => drop(copies.insert(id, cluster.disks[&id].clone())),
            93 if is_running && cluster.running[&id].0.status().applied > 0 => {
                cluster.take_snapshot(id)
            }
            94..97 if is_running => cluster.lose_peer(id, other),
            97.. if cluster.disks.iter().all(|(of, disk)| *of == id || is_intact(disk)) => {
                cluster.crash(id);
                damage(cluster, id, &copies[&id], random(3));
                damaged += 1;
            }
            _ => {}
        }
    }
    damaged
}

#[test]
fn random_damage_to_one_disk_at_a_time_loses_no_committed_entry() {
    let mut damaged = 0;
    let mut committed = 0;
    for seed in 0..150 {
        let voters = if seed % 4 == 0 { &[1, 2, 3, 4, 5][..] } else { &[1, 2, 3] };
        let mut cluster = Cluster::new(voters, seed);
        cluster.keeps_messages = true;
        damaged += run_with_damage(&mut cluster, 800);
        cluster.cut.clear();
        cluster.start_stopped_voters();
        cluster.turn(100);
        cluster.elect_and_propose("end", 3);
        let expected = String::from_utf8(cluster.longest_state.clone()).unwrap();
        assert!(expected.ends_with("end"), "seed {seed}");
        cluster.check_all_reach(&expected);
        committed += expected.matches(',').count();
    }
    assert!(damaged > 500, "{damaged}");
    assert!(committed > 500, "{committed}");
}

#[test]
fn the_deliberate_bugs_are_found() {
    use varve_sabotage::{self as sabotage, Sabotage};
    if !sabotage::IS_AVAILABLE {
        return;
    }
    let scripts: [(Sabotage, fn()); 5] = [
        (
            Sabotage::VoteBeforeCatchingUp,
            random_damage_to_one_disk_at_a_time_loses_no_committed_entry,
        ),
        (Sabotage::CountBeforeCatchingUp, a_voter_in_doubt_does_not_count_for_a_former_leader),
        (Sabotage::VoteBeforeCatchingUp, a_marked_copy_waits_for_all_voters),
        (Sabotage::TrustOldMetadata, an_old_copy_does_not_outvote_a_running_voter),
        (Sabotage::ReuseTerms, a_broker_with_replaced_entries_discards_its_log_and_joins),
    ];
    for (bug, script) in scripts {
        sabotage::set(Some(bug));
        let outcome = std::panic::catch_unwind(script);
        sabotage::set(None);
        assert!(outcome.is_err(), "{bug:?} was not found");
    }
}

/// Regression: a crash kept the entry and the doubt of a new disk, so the cluster never formed.
#[test]
fn a_sole_voter_ends_its_doubt_before_its_first_entry() {
    let id = BrokerId(1);
    let options = QuorumOptions {
        id,
        voters: vec![id],
        configured_voters: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 2,
        seed: 1,
    };
    let mut quorum = Quorum::new(&options, Disk::default().recovered());
    let first = quorum.poll().unwrap().persist.unwrap();
    assert!(first.entries.is_empty());
    assert_eq!(first.hard_state.unwrap().doubt, None);
    quorum.on_persisted();
    assert!(quorum.role().is_leader);
}
