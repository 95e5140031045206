//! One voter's disk is replaced, cut short, or restored from an old copy.

use super::*;

impl World {
    pub(super) fn mark_restored(&mut self, id: BrokerId) {
        let disk = self.disks.get_mut(&id).unwrap();
        disk.hard_state.get_or_insert_default().doubt = Some(QuorumDoubt::Restored);
    }

    fn isolate(&mut self, id: BrokerId) {
        for other in self.voters.clone() {
            self.cut.extend([(id, other), (other, id)]);
        }
    }

    /// All three brokers are down. Only the first two have the last committed entry "b", and the
    /// second one has been replaced by a copy from before that entry.
    fn with_old_copy(seed: u64) -> (Self, BrokerId, BrokerId, BrokerId) {
        let mut world = Self::new(&[1, 2, 3], seed);
        let first = world.tick_until_led();
        world.propose(first, "a").unwrap();
        world.turn(3);
        let mut others = world.voters.clone().into_iter().filter(|id| *id != first);
        let (old, behind) = (others.next().unwrap(), others.next().unwrap());
        world.crash(behind);
        let copy = world.disks[&old].clone();
        // The next term is one that only these two know.
        world.crash(first);
        world.crash(old);
        for id in [first, old, behind] {
            world.start(id);
        }
        world.deliver_all();
        world.crash(behind);
        let leader = world.tick_until_led();
        world.propose(leader, "b").unwrap();
        world.turn(8);
        world.crash(first);
        world.crash(old);
        world.disks.insert(old, copy);
        (world, first, old, behind)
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
    let mut world = World::new(&[1, 2, 3], 1);
    let former = world.tick_until_led();
    world.turn(3);
    let paused = world.running.remove(&former).unwrap();
    let leader = world.tick_until_led();
    world.propose(leader, "new").unwrap();
    world.turn(3);
    let lost = world.voters.iter().copied().find(|id| ![former, leader].contains(id)).unwrap();
    world.crash(lost);
    world.disks.insert(lost, Disk::default());
    world.isolate(leader);
    world.running.insert(former, paused);
    world.start(lost);
    world.propose(former, "old").unwrap();
    world.running.get_mut(&former).unwrap().0.confirm(1, true);
    world.turn(50);
    assert_eq!(world.state(former), "");
    assert_eq!(world.confirmed.get(&former), None);
    world.cut.clear();
    world.check_all_reach("new");
}

/// Regression: a voter was restored from a backup, and elected a voter that lacked committed
/// entries, although the third one was running.
#[test]
fn an_old_copy_does_not_outvote_a_running_voter() {
    for seed in 0..20 {
        let (mut world, intact, old, behind) = World::with_old_copy(seed);
        // The intact voter does not know that its entries are committed, and cannot reach one voter.
        world.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().commit = 0;
        world.cut.extend([(intact, behind), (behind, intact)]);
        world.start(behind);
        world.turn(30);
        world.start(old);
        world.start(intact);
        assert_eq!(world.tick_until_led(), intact, "seed {seed}");
        world.cut.clear();
        world.check_all_reach("ab");
    }
}

#[test]
fn a_marked_copy_waits_for_all_voters() {
    let (mut world, intact, old, behind) = World::with_old_copy(2);
    world.mark_restored(old);
    world.start(old);
    world.start(behind);
    world.turn(200);
    assert_eq!(world.leader(), None);
    world.start(intact);
    world.check_all_reach("ab");
}

#[test]
fn a_copy_that_lacks_an_applied_entry_waits_for_all_voters() {
    for (is_applied, doubt) in [(false, None), (true, Some(QuorumDoubt::Lost))] {
        let (mut world, intact, old, behind) = World::with_old_copy(2);
        world.start(behind);
        world.start(old);
        let index = world.running[&old].0.last() + u64::from(is_applied);
        world.running.get_mut(&behind).unwrap().0.on_applied_by(old, index);
        world.turn(200);
        assert_eq!(world.disks[&old].hard_state.unwrap().doubt, doubt);
        assert_eq!(world.leader().is_none(), is_applied);
        if is_applied {
            world.start(intact);
            world.check_all_reach("ab");
        }
    }
}

#[test]
fn a_cluster_that_is_restored_as_a_whole_continues_with_its_best_log() {
    let (mut world, ..) = World::with_old_copy(3);
    for id in world.voters.clone() {
        world.mark_restored(id);
        world.start(id);
    }
    world.check_all_reach("ab");
}

/// The doubt is durable, so it still holds when the leader is down and the voter has restarted.
#[test]
fn a_leader_shows_that_a_copy_is_old() {
    let mut world = World::new(&[1, 2, 3], 4);
    let leader = world.tick_until_led();
    world.turn(3);
    let old = world.voters.iter().copied().find(|id| *id != leader).unwrap();
    let copy = world.disks[&old].clone();
    world.propose(leader, "a").unwrap();
    world.turn(3);
    world.crash(old);
    world.disks.insert(old, copy);
    world.start(old);
    world.deliver_all();
    assert_eq!(world.disks[&old].hard_state.unwrap().doubt, Some(QuorumDoubt::Lost));
    world.check_all_reach("a");
    assert_eq!(world.disks[&old].hard_state.unwrap().doubt, None);
}

/// The copy has an entry of an earlier leader at an index that the voter later acknowledged. The
/// commit index of a heartbeat must not commit that entry.
#[test]
fn a_heartbeat_commits_no_entry_of_an_old_copy() {
    let mut world = World::new(&[1, 2, 3], 5);
    let old = world.tick_until_led();
    world.turn(3);
    world.isolate(old);
    world.propose(old, "x").unwrap();
    world.propose(old, "y").unwrap();
    let copy = world.disks[&old].clone();
    world.turn(60);
    let leader = world.leader().unwrap();
    world.propose(leader, "a").unwrap();
    world.cut.clear();
    world.check_all_reach("a");
    world.crash(old);
    world.disks.insert(old, copy);
    world.cut.insert((old, leader));
    world.start(old);
    world.turn(4);
    world.cut.clear();
    world.check_all_reach("a");
}

/// The exception: nobody who knows better runs. The broker that returns can still join.
#[test]
fn a_broker_with_replaced_entries_discards_its_log_and_joins() {
    for (seed, entries) in (0..24).map(|seed| (seed, seed as usize % 6 + 1)) {
        let (mut world, intact, old, behind) = World::with_old_copy(seed);
        world.may_diverge = true;
        world.leaders.clear();
        world.votes.clear();
        if seed % 4 == 0 {
            // Its term is ahead of those of the others.
            world.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().term = 1 << 20;
        }
        world.start(old);
        world.start(behind);
        let leader = world.tick_until_led();
        for _ in 0..entries {
            world.propose(leader, "c").unwrap();
        }
        world.turn(3);
        if seed >= 12 {
            // The snapshot replaced its entries, and it kept logs of the other history.
            [old, behind].into_iter().for_each(|id| world.take_snapshot(id));
        }
        world.start(intact);
        // The leader repeats a snapshot only after a pause.
        world.turn(200);
        world.check_all_reach(&format!("a{}", "c".repeat(entries)));
        assert_eq!(world.discarded, [intact], "seed {seed}");
    }
}

/// Regression: an old copy had elected the voter that was behind, which then committed nothing. It
/// left the election to the intact voter, and that one waited for the later term.
#[test]
fn uncommitted_entries_of_another_history_block_no_election() {
    for seed in 0..20 {
        let (mut world, intact, old, behind) = World::with_old_copy(seed);
        let committed = world.disks[&intact].entries.last().unwrap().index;
        world.disks.get_mut(&intact).unwrap().hard_state.as_mut().unwrap().commit = committed;
        let disk = world.disks.get_mut(&behind).unwrap();
        let mut entry = disk.entries.last().unwrap().clone();
        (entry.index, entry.term) = (entry.index + 1, 1 << 20);
        disk.entries.push(entry);
        disk.hard_state.as_mut().unwrap().term = 1 << 20;
        [intact, old, behind].into_iter().for_each(|id| world.start(id));
        world.check_all_reach("ab");
    }
}

/// Regression: the returning broker had later terms, and did not know that its entries were
/// committed. It won an election, and the two running voters discarded their logs.
#[test]
fn a_broker_with_replaced_entries_does_not_overrule_the_majority() {
    for seed in 0..20 {
        let (mut world, intact, old, behind) = World::with_old_copy(seed);
        world.may_diverge = true;
        let disk = world.disks.get_mut(&intact).unwrap();
        disk.entries.last_mut().unwrap().term = 1 << 20;
        disk.hard_state = Some(HardState { term: 1 << 20, ..HardState::default() });
        world.start(old);
        world.start(behind);
        let leader = world.tick_until_led();
        world.propose(leader, "c").unwrap();
        world.turn(3);
        world.start(intact);
        world.check_all_reach("ac");
    }
}

#[test]
fn two_intact_voters_elect_a_leader_within_an_election_timeout_or_two() {
    for seed in 0..40 {
        let (mut world, leader, whole, behind) = World::with_one_behind(seed);
        world.crash(leader);
        world.crash(whole);
        world.start(whole);
        world.turn(seed as usize % 25);
        world.start(behind);
        world.turn(22);
        assert_eq!(world.leader(), Some(whole), "seed {seed}");
    }
}

/// A voter reports entries that were never committed, and then fails.
#[test]
fn uncommitted_entries_of_a_dead_voter_block_no_election() {
    let mut world = World::new(&[1, 2, 3], 6);
    let dead = world.tick_until_led();
    world.turn(3);
    world.isolate(dead);
    world.propose(dead, "x").unwrap();
    for id in world.voters.clone() {
        world.crash(id);
    }
    world.cut.clear();
    for id in world.voters.clone() {
        world.start(id);
    }
    world.deliver_all();
    world.crash(dead);
    world.turn(25);
    assert!(world.leader().is_some());
}

#[test]
fn one_of_two_voters_can_lose_its_disk() {
    let mut world = World::new(&[1, 2], 7);
    let lost = world.tick_until_led();
    world.propose(lost, "a").unwrap();
    world.turn(3);
    world.crash(lost);
    world.disks.insert(lost, Disk::default());
    world.start(lost);
    world.check_all_reach("a");
}

/// A dead voter never reports, and must not keep its successor in doubt.
#[test]
fn a_new_broker_can_replace_a_dead_voter() {
    let (mut world, leader, _, dead) = World::with_one_behind(8);
    let successor = BrokerId(4);
    world.join(successor);
    world.change(MembershipChange::AddVoter(successor));
    world.change(MembershipChange::Remove(dead));
    world.crash(leader);
    let leader = world.tick_until_led();
    world.propose(leader, "c").unwrap();
    world.check_all_reach("abc");
}

/// Its log begins with itself as the only voter.
#[test]
fn the_first_broker_of_a_grown_cluster_does_not_lead_alone() {
    let (first, others) = (BrokerId(1), [2, 3].map(BrokerId));
    // The others are down at first only if the configuration names them.
    for (is_empty, is_marked, are_others_down) in
        [(false, true, false), (false, true, true), (false, false, false), (true, false, false)]
    {
        let mut world = World::new(&[1], 9);
        world.propose(first, "a").unwrap();
        let copy = if is_empty { Disk::default() } else { world.disks[&first].clone() };
        for id in others {
            world.join(id);
            world.change(MembershipChange::AddVoter(id));
        }
        world.propose(first, "b").unwrap();
        world.turn(3);
        world.crash(first);
        world.disks.insert(first, copy);
        world.configured_voters = vec![first];
        if are_others_down {
            world.configured_voters.extend(others);
        }
        if is_marked {
            world.mark_restored(first);
        }
        let down = others.into_iter().filter(|_| are_others_down);
        down.clone().for_each(|id| world.crash(id));
        world.start(first);
        world.turn(100);
        down.for_each(|id| world.start(id));
        world.check_all_reach("ab");
    }
}

/// Regression: voters that started after the first broker had elected itself discarded their logs.
#[test]
fn voters_do_not_follow_a_broker_that_has_led_alone() {
    let (first, others) = (BrokerId(1), [2, 3].map(BrokerId));
    for seed in 0..40 {
        let mut world = World::new(&[1], seed);
        world.propose(first, "a").unwrap();
        others.into_iter().for_each(|id| world.join(id));
        let copy = world.disks[&first].clone();
        others.into_iter().for_each(|id| world.change(MembershipChange::AddVoter(id)));
        world.propose(first, "b").unwrap();
        world.turn(3);
        // An entry after "b" makes it durable that "b" is committed.
        world.propose(first, "c").unwrap();
        world.turn(3);
        let were_running = seed % 2 == 0;
        world.crash(first);
        for id in others {
            if were_running {
                world.cut.extend([(first, id), (id, first)]);
            } else {
                world.crash(id);
            }
        }
        world.disks.insert(first, copy);
        world.configured_voters = vec![first];
        world.may_diverge = true;
        world.start(first);
        world.turn(100);
        world.propose(first, "x").unwrap();
        world.cut.clear();
        for id in others {
            if were_running {
                world.connect(first, id)
            } else {
                world.start(id)
            }
            world.turn(50);
        }
        world.check_all_reach("abc");
        assert_eq!(world.discarded, [first], "seed {seed}");
    }
}

/// It led with its old log, and the learners set all their data aside.
#[test]
fn a_restored_sole_voter_does_not_lead_with_less_than_a_learner_has() {
    let (first, mut world) = (BrokerId(1), World::new(&[1], 9));
    world.configured_voters = vec![first];
    world.join(BrokerId(2));
    let copy = world.disks[&first].clone();
    world.propose(first, "a").unwrap();
    world.turn(3);
    for (disk, leader) in [(copy, None), (world.disks[&BrokerId(2)].clone(), Some(first))] {
        world.crash(first);
        world.disks.insert(first, disk);
        world.mark_restored(first);
        world.start(first);
        world.turn(100);
        assert_eq!(world.leader(), leader);
    }
    world.check_all_reach("a");
}

/// Damages the disk of a broker that is down, in a way that its next start detects.
fn damage(world: &mut World, id: BrokerId, copy: &Disk, kind: u64) {
    let mut disk = if kind == 0 { Disk::default() } else { copy.clone() };
    if kind == 1 {
        disk.hard_state.get_or_insert_default().doubt = Some(QuorumDoubt::Lost);
    }
    world.disks.insert(id, disk);
    if kind == 2 {
        world.mark_restored(id);
    }
}

/// Returns how often a disk was damaged. [`World::drain`] checks the results.
fn run_with_damage(world: &mut World, steps: u32) -> usize {
    let mut random = random_numbers(world.seed);
    let mut copies = world.disks.clone();
    let mut damaged = 0;
    for step in 0..steps {
        for _ in 0..random(2 * world.wire.len() as u64 + 1).min(world.wire.len() as u64) {
            if !world.wire.is_empty() {
                world.deliver(random(world.wire.len() as u64) as usize);
            }
        }
        let id = world.voters[random(world.voters.len() as u64) as usize];
        let other = world.voters[random(world.voters.len() as u64) as usize];
        let is_running = world.running.contains_key(&id);
        let is_intact = |disk: &Disk| disk.hard_state.is_some_and(|state| state.doubt.is_none());
        match random(100) {
            0..50 => world.tick(),
            50..70 => drop(world.propose(id, &format!("{step},"))),
            70..82 if !is_running => world.start(id),
            82..84 => world.crash(id),
            84..88 => world.cut.extend([(id, other), (other, id)]),
            88..91 => world.cut.clear(),
            91..93 => drop(copies.insert(id, world.disks[&id].clone())),
            93 if is_running && world.running[&id].0.status().applied > 0 => {
                world.take_snapshot(id)
            }
            94..97 if is_running => {
                world.running.get_mut(&id).unwrap().0.on_peer_lost(other);
                world.drain(id, true);
            }
            97.. if world.disks.iter().all(|(of, disk)| *of == id || is_intact(disk)) => {
                world.crash(id);
                damage(world, id, &copies[&id], random(3));
                damaged += 1;
            }
            _ => {}
        }
    }
    damaged
}

#[test]
fn random_damage_to_one_disk_at_a_time_loses_no_committed_entry() {
    let (mut damaged, mut committed) = (0, 0);
    for seed in 0..150 {
        let voters = if seed % 4 == 0 { &[1, 2, 3, 4, 5][..] } else { &[1, 2, 3] };
        let mut world = World::new(voters, seed);
        world.keeps_messages = true;
        damaged += run_with_damage(&mut world, 800);
        world.cut.clear();
        for id in world.voters.clone() {
            if !world.running.contains_key(&id) {
                world.start(id);
            }
        }
        world.turn(100);
        let leader = world.tick_until_led();
        world.propose(leader, "end").unwrap();
        world.turn(3);
        let expected = String::from_utf8(world.longest_state.clone()).unwrap();
        assert!(expected.ends_with("end"), "seed {seed}");
        world.check_all_reach(&expected);
        committed += expected.matches(',').count();
    }
    assert!(damaged > 500, "{damaged}");
    assert!(committed > 500, "{committed}");
}

#[cfg(feature = "sabotage")]
#[test]
fn the_deliberate_bugs_are_found() {
    use crate::sabotage::{self, Sabotage};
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
