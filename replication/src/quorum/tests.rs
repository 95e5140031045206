//! Tests of a quorum in one thread. Messages are delivered, delayed or lost. Crashed brokers lose
//! what was not durable.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use varve_protocol::vocabulary::BrokerId;

use super::*;

mod confirmed;
mod damaged;
mod lost;
mod search;
mod upstream;
mod voters;

/// The durable data of a broker.
#[derive(Clone, Default)]
struct Disk {
    hard_state: Option<HardState>,
    snapshot: Option<QuorumSnapshot>,
    entries: Vec<LogEntry>,
}

impl Disk {
    fn write(&mut self, persist: Persist) {
        let is_more = persist.snapshot.is_some() || !persist.entries.is_empty();
        if let Some(snapshot) = persist.snapshot {
            self.entries.clear();
            self.snapshot = Some(snapshot);
        }
        if let Some(first) = persist.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(persist.entries);
        }
        // If only the commit index has changed, no sync is needed.
        let vote = |state: &HardState| (state.term, state.vote);
        let has_voted = self.hard_state.as_ref().map(vote) != persist.hard_state.as_ref().map(vote);
        if persist.hard_state.is_some() && (is_more || has_voted || persist.is_kept) {
            self.hard_state = persist.hard_state;
        }
    }

    fn recovered(&self) -> RecoveredQuorum {
        let Self { hard_state, snapshot, entries } = self.clone();
        RecoveredQuorum { hard_state, snapshot, entries }
    }
}

/// The state machine: it concatenates all committed data.
fn apply(state: &mut Vec<u8>, done: &QuorumDone) {
    if let Some(snapshot) = &done.snapshot {
        *state = snapshot.data.to_vec();
    }
    for entry in &done.committed {
        if let Payload::Data(data) = &entry.payload {
            state.extend_from_slice(data);
        }
    }
}

#[derive(Default)]
struct Cluster {
    seed: u64,
    voters: Vec<BrokerId>,
    configured_voters: Vec<BrokerId>,
    disks: BTreeMap<BrokerId, Disk>,
    running: BTreeMap<BrokerId, (Quorum, Vec<u8>)>,
    /// Messages in transit: sender, receiver, bytes.
    wire: Vec<(BrokerId, BrokerId, Bytes)>,
    cut: BTreeSet<(BrokerId, BrokerId)>,
    /// The leader of each term. There is at most one.
    leaders: BTreeMap<u64, BrokerId>,
    /// The last round in which each broker's leadership was confirmed.
    confirmed: BTreeMap<BrokerId, u64>,
    /// The longest state that any broker has applied.
    longest_state: Vec<u8>,
    /// Messages of a crashed broker can still arrive.
    keeps_messages: bool,
    /// The vote of each broker for another one in each term. There is at most one.
    votes: BTreeMap<(BrokerId, u64), BrokerId>,
    /// An old copy may cost committed entries. The broker that has them discards its log.
    may_diverge: bool,
    /// The brokers that have discarded their logs.
    discarded: Vec<BrokerId>,
    starts: u64,
}

impl Cluster {
    fn new(voters: &[i32], seed: u64) -> Self {
        let voters: Vec<BrokerId> = voters.iter().map(|id| BrokerId(*id)).collect();
        let disks = voters.iter().map(|id| (*id, Disk::default())).collect();
        let mut cluster = Self { seed, disks, voters, ..Self::default() };
        cluster.start_stopped_voters();
        cluster
    }

    /// Starts a broker. It connects to all running brokers.
    fn start(&mut self, id: BrokerId) {
        self.start_unconnected(id);
        let others: Vec<BrokerId> =
            self.running.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.connect(id, other);
        }
    }

    fn connect(&mut self, one: BrokerId, other: BrokerId) {
        for (id, peer) in [(one, other), (other, one)] {
            if !self.cut.contains(&(peer, id)) {
                self.running.get_mut(&id).unwrap().0.on_peer_connected(peer);
                self.drain(id, true);
            }
        }
    }

    fn start_unconnected(&mut self, id: BrokerId) {
        self.starts += 1;
        let options = QuorumOptions {
            id,
            voters: self.voters.clone(),
            configured_voters: self.configured_voters.clone(),
            election_ticks: 10,
            heartbeat_ticks: 2,
            seed: self.seed ^ (self.starts << 32),
        };
        let disk = self.disks.entry(id).or_default();
        let state = disk.snapshot.as_ref().map(|snapshot| snapshot.data.to_vec());
        let quorum = Quorum::new(&options, disk.recovered());
        self.running.insert(id, (quorum, state.unwrap_or_default()));
        self.drain(id, true);
    }

    fn crash(&mut self, id: BrokerId) {
        self.running.remove(&id);
        self.wire.retain(|(from, to, _)| (*from != id || self.keeps_messages) && *to != id);
    }

    fn crash_all(&mut self, ids: &[BrokerId]) {
        ids.iter().for_each(|id| self.crash(*id));
    }

    fn start_all(&mut self, ids: &[BrokerId]) {
        ids.iter().for_each(|id| self.start(*id));
    }

    fn lose_disk(&mut self, id: BrokerId) {
        self.crash(id);
        self.disks.insert(id, Disk::default());
    }

    fn start_stopped_voters(&mut self) {
        for id in self.voters.clone() {
            if !self.running.contains_key(&id) {
                self.start(id);
            }
        }
    }

    fn isolate(&mut self, id: BrokerId) {
        for other in self.voters.clone() {
            self.cut.extend([(id, other), (other, id)]);
        }
    }

    fn lose_peer(&mut self, id: BrokerId, peer: BrokerId) {
        if let Some((quorum, _)) = self.running.get_mut(&id) {
            quorum.on_peer_lost(peer);
        }
        self.drain(id, true);
    }

    /// Runs all steps of a broker. If `is_durable` is false, it crashes at the first step that
    /// has data to persist.
    fn drain(&mut self, id: BrokerId, is_durable: bool) {
        while let Some((quorum, state)) = self.running.get_mut(&id) {
            if quorum.has_diverged() {
                assert!(self.may_diverge, "broker {id} has diverged");
                let hard_state = Some(quorum.discard_log());
                self.disks.insert(id, Disk { hard_state, ..Disk::default() });
                self.discarded.push(id);
                state.clear();
            }
            let Some(step) = quorum.poll() else { break };
            let mut out = step.messages;
            self.confirmed.extend(step.confirmed.map(|round| (id, round)));
            if let Some(persist) = step.persist {
                if !is_durable {
                    self.crash(id);
                    return;
                }
                if let Some(HardState { term, vote: Some(vote), .. }) = persist.hard_state
                    && vote != id
                {
                    let first = *self.votes.entry((id, term)).or_insert(vote);
                    assert_eq!(first, vote, "broker {id} voted twice in term {term}");
                }
                self.disks.get_mut(&id).unwrap().write(persist);
            }
            let done = quorum.on_persisted();
            apply(state, &done);
            out.extend(done.messages);
            let shorter = state.len().min(self.longest_state.len());
            let is_same = state[..shorter] == self.longest_state[..shorter];
            assert!(is_same || self.may_diverge, "broker {id} applied otherwise");
            if state.len() > self.longest_state.len() {
                self.longest_state.clone_from(state);
            }
            let role = quorum.role();
            if role.is_leader {
                let leader = *self.leaders.entry(role.term).or_insert(id);
                assert_eq!(leader, id, "two leaders in term {}", role.term);
            }
            self.wire.extend(out.into_iter().map(|(to, bytes)| (id, to, bytes)));
        }
    }

    fn deliver(&mut self, position: usize) {
        let (from, to, bytes) = self.wire.swap_remove(position);
        if self.cut.contains(&(from, to)) {
            return;
        }
        if let Some((quorum, _)) = self.running.get_mut(&to) {
            let taken = quorum.on_message(from, bytes);
            assert!(taken.is_ok() || self.may_diverge, "seed {}: {taken:?}", self.seed);
            self.drain(to, true);
        }
    }

    fn deliver_all(&mut self) {
        for count in 0.. {
            if self.wire.is_empty() {
                return;
            }
            assert!(count < 10_000, "the messages never end");
            let last = self.wire.len() - 1;
            self.wire.swap(0, last);
            self.deliver(last);
        }
    }

    fn tick(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            if let Some((quorum, _)) = self.running.get_mut(&id) {
                quorum.on_tick();
            }
            self.drain(id, true);
        }
    }

    fn turn(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick();
            self.deliver_all();
        }
    }

    fn tick_until_led(&mut self) -> BrokerId {
        for _ in 0..200 {
            self.turn(1);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader after 200 ticks");
    }

    /// The leader that is ready to commit entries.
    fn leader(&self) -> Option<BrokerId> {
        let ready = |(_, (quorum, _)): &(&BrokerId, &(Quorum, Vec<u8>))| quorum.is_ready_to_lead();
        self.running.iter().filter(ready).map(|(id, _)| *id).next_back()
    }

    fn propose(&mut self, id: BrokerId, text: &str) -> Option<Proposed> {
        let (quorum, _) = self.running.get_mut(&id)?;
        let proposed = quorum.propose(text.as_bytes()).ok();
        self.drain(id, true);
        proposed
    }

    /// Waits for a leader, proposes an entry there, and runs for `ticks`. Returns the leader.
    fn elect_and_propose(&mut self, text: &str, ticks: usize) -> BrokerId {
        let leader = self.tick_until_led();
        self.propose(leader, text).unwrap();
        self.turn(ticks);
        leader
    }

    fn propose_each(&mut self, leader: BrokerId, texts: &[&str]) {
        for text in texts {
            self.propose(leader, text).unwrap();
            self.deliver_all();
        }
    }

    fn propose_membership(&mut self, leader: BrokerId, change: MembershipChange) {
        self.running.get_mut(&leader).unwrap().0.propose_membership(change).unwrap();
        self.drain(leader, true);
    }

    fn take_snapshot(&mut self, id: BrokerId) {
        let (quorum, state) = self.running.get_mut(&id).unwrap();
        let snapshot = quorum.snapshot(Bytes::from(state.clone()));
        let disk = self.disks.get_mut(&id).unwrap();
        disk.entries.retain(|entry| entry.index > snapshot.index);
        disk.snapshot = Some(snapshot);
    }

    fn state(&self, id: BrokerId) -> &str {
        std::str::from_utf8(&self.running[&id].1).unwrap()
    }
}

#[test]
fn three_elect_one_and_apply_the_same() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(&[0, 1, 2], seed);
        let leader = cluster.tick_until_led();
        cluster.propose_each(leader, &["a", "b", "c"]);
        cluster.tick();
        cluster.tick();
        cluster.deliver_all();
        for id in cluster.voters.clone() {
            assert_eq!(cluster.state(id), "abc", "broker {id}, seed {seed}");
        }
    }
}

#[test]
fn a_single_voter_leads_without_a_tick() {
    let mut cluster = Cluster::new(&[7], 1);
    assert_eq!(cluster.leader(), Some(BrokerId(7)));
    cluster.propose(BrokerId(7), "x").unwrap();
    assert_eq!(cluster.state(BrokerId(7)), "x");
    cluster.crash(BrokerId(7));
    cluster.start(BrokerId(7));
    assert_eq!(cluster.state(BrokerId(7)), "x");
}

#[test]
fn a_log_without_a_hard_state_is_adopted() {
    let mut cluster = Cluster::new(&[1], 1);
    cluster.crash(BrokerId(1));
    let old = |index, data: &'static [u8]| LogEntry {
        index,
        term: 1,
        payload: Payload::Data(Bytes::from_static(data)),
    };
    let entries = vec![old(1, b"\x01a"), old(2, b"\x01b")];
    cluster.disks.insert(BrokerId(1), Disk { entries, ..Disk::default() });
    cluster.longest_state.clear();
    cluster.leaders.clear();
    cluster.start(BrokerId(1));
    assert_eq!(cluster.state(BrokerId(1)), "\x01a\x01b");
    assert_eq!(cluster.leader(), Some(BrokerId(1)));
}

#[test]
fn a_leader_that_is_known_to_be_dead_is_replaced_at_once() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(&[1, 2, 3], seed);
        let dead = cluster.tick_until_led();
        cluster.turn(1);
        cluster.crash(dead);
        for id in cluster.voters.clone() {
            cluster.lose_peer(id, dead);
        }
        let mut ticks = 0;
        while cluster.leader().is_none() {
            cluster.deliver_all();
            cluster.tick();
            ticks += 1;
            assert!(ticks <= 6, "seed {seed}: no leader after {ticks} ticks");
        }
    }
}

#[test]
fn messages_wait_until_the_state_is_durable() {
    let mut cluster = Cluster::new(&[1, 2, 3], 3);
    let leader = cluster.tick_until_led();
    let others: Vec<BrokerId> = cluster.voters.iter().copied().filter(|id| *id != leader).collect();
    cluster.propose(leader, "a").unwrap();
    // One follower receives the entry and crashes before it is durable. It must not acknowledge the
    // entry.
    let position = cluster.wire.iter().position(|(_, to, _)| *to == others[0]).unwrap();
    let (from, to, bytes) = cluster.wire.swap_remove(position);
    cluster.running.get_mut(&to).unwrap().0.on_message(from, bytes).unwrap();
    cluster.drain(to, false);
    cluster.wire.retain(|(_, to, _)| *to != others[1]);
    cluster.deliver_all();
    assert_eq!(cluster.state(leader), "");
    cluster.start(others[0]);
    cluster.turn(30);
    assert!(cluster.voters.clone().into_iter().all(|id| cluster.state(id) == "a"));
}

#[test]
fn a_follower_that_is_far_behind_gets_the_snapshot() {
    let mut cluster = Cluster::new(&[1, 2, 3], 4);
    let leader = cluster.tick_until_led();
    let late = cluster.voters.iter().copied().find(|id| *id != leader).unwrap();
    cluster.crash(late);
    cluster.propose_each(leader, &["a", "b", "c", "d"]);
    cluster.take_snapshot(leader);
    cluster.start(late);
    cluster.turn(30);
    assert_eq!(cluster.state(late), "abcd");
    assert!(cluster.disks[&late].snapshot.is_some());
    cluster.crash(late);
    cluster.start(late);
    assert_eq!(cluster.state(late), "abcd");
}

/// The leader does not receive a follower's acknowledgements, and the follower replaces the entries by a
/// snapshot. The leader then sends the entries again. The follower must accept the message: its response
/// is the only way for the leader to learn where to continue.
#[test]
fn a_follower_accepts_entries_that_its_snapshot_covers() {
    let mut cluster = Cluster::new(&[1, 2, 3], 16);
    let leader = cluster.tick_until_led();
    cluster.turn(6);
    let follower = cluster.voters.iter().copied().find(|id| *id != leader).unwrap();
    cluster.cut.insert((follower, leader));
    cluster.propose_each(leader, &["a", "b", "c"]);
    assert_eq!(cluster.state(follower), "abc");
    cluster.take_snapshot(follower);
    cluster.cut.clear();
    cluster.running.get_mut(&leader).unwrap().0.on_peer_lost(follower);
    cluster.propose(leader, "d").unwrap();
    cluster.turn(5);
    assert_eq!(cluster.state(follower), "abcd");
}

#[test]
fn members_come_and_go_one_at_a_time() {
    let mut cluster = Cluster::new(&[1, 2, 3], 5);
    let leader = cluster.tick_until_led();
    cluster.disks.insert(BrokerId(9), Disk::default());
    cluster.start(BrokerId(9));
    let (quorum, _) = cluster.running.get_mut(&leader).unwrap();
    quorum.propose_membership(MembershipChange::AddLearner(BrokerId(9))).unwrap();
    let second = quorum.propose_membership(MembershipChange::AddVoter(BrokerId(9)));
    assert_eq!(second, Err(ProposeError::MembershipPending));
    cluster.drain(leader, true);
    cluster.deliver_all();
    cluster.propose(leader, "a").unwrap();
    cluster.turn(10);
    assert_eq!(cluster.state(BrokerId(9)), "a");
    let expected = Membership {
        voters: vec![BrokerId(1), BrokerId(2), BrokerId(3)],
        learners: vec![BrokerId(9)],
    };
    assert_eq!(cluster.running[&BrokerId(9)].0.membership(), expected);
    cluster.crash(BrokerId(9));
    cluster.start(BrokerId(9));
    assert_eq!(cluster.running[&BrokerId(9)].0.membership(), expected);
}

#[test]
fn foreign_messages_are_rejected() {
    let mut cluster = Cluster::new(&[1, 2, 3], 6);
    cluster.tick_until_led();
    cluster.turn(4);
    for _ in 0..2 {
        cluster.tick();
    }
    let (from, to, bytes) = cluster.wire[0].clone();
    let (quorum, _) = cluster.running.get_mut(&to).unwrap();
    let other = cluster.voters.iter().copied().find(|id| *id != from && *id != to).unwrap();
    assert_eq!(quorum.on_message(other, bytes.clone()), Err(MessageError::Forged));
    for length in 0..bytes.len() {
        let cut = quorum.on_message(from, bytes.slice(..length));
        assert!(matches!(cut, Err(MessageError::Malformed(_))), "{length} bytes: {cut:?}");
    }
    let (quorum, _) = cluster.running.get_mut(&other).unwrap();
    assert_eq!(quorum.on_message(from, bytes), Err(MessageError::Misdirected));
}

/// Returns a source of numbers below its argument.
fn random_numbers(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    move |below| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 16) % below
    }
}

/// Runs random crashes, network partitions, delays and snapshots. [`Cluster::drain`] checks the
/// results.
fn run_random_steps(cluster: &mut Cluster, steps: u32) -> u64 {
    let mut random = random_numbers(cluster.seed);
    let mut trace = 0_u64;
    for step in 0..steps {
        match random(100) {
            0..55 if !cluster.wire.is_empty() => {
                for _ in 0..=cluster.wire.len() / 8 {
                    let position = random(cluster.wire.len() as u64) as usize;
                    cluster.deliver(position);
                }
            }
            55..80 => cluster.tick(),
            80..88 => {
                let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
                cluster.propose(id, &format!("{step},"));
            }
            88..91 => {
                let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
                if cluster.running.contains_key(&id) {
                    cluster.crash(id);
                } else {
                    cluster.start(id);
                }
            }
            91..94 => {
                let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
                if !cluster.running.contains_key(&id) {
                    cluster.start(id);
                }
            }
            94..96 => {
                let from = cluster.voters[random(cluster.voters.len() as u64) as usize];
                let to = cluster.voters[random(cluster.voters.len() as u64) as usize];
                cluster.cut.insert((from, to));
            }
            96..98 => cluster.cut.clear(),
            98 => {
                let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
                if cluster.running.get(&id).is_some_and(|(quorum, _)| quorum.status().applied > 0) {
                    cluster.take_snapshot(id);
                }
            }
            _ => {
                let id = cluster.voters[random(cluster.voters.len() as u64) as usize];
                let lost = cluster.voters[random(cluster.voters.len() as u64) as usize];
                cluster.lose_peer(id, lost);
            }
        }
        trace =
            trace.rotate_left(5) ^ cluster.wire.len() as u64 ^ cluster.longest_state.len() as u64;
    }
    trace
}

#[test]
fn random_faults_lose_no_committed_entry_and_runs_are_reproducible() {
    for seed in 0..40 {
        for voters in [&[1, 2, 3][..], &[1, 2, 3, 4, 5]] {
            let mut cluster = Cluster::new(voters, seed);
            let trace = run_random_steps(&mut cluster, 1_500);
            // After the partition is healed, the quorum makes progress again.
            cluster.cut.clear();
            cluster.start_stopped_voters();
            cluster.elect_and_propose("end", 30);
            for id in cluster.voters.clone() {
                assert!(cluster.state(id).ends_with("end"), "seed {seed}, broker {id}");
                assert_eq!(cluster.state(id).as_bytes(), cluster.longest_state);
            }
            let mut again = Cluster::new(voters, seed);
            assert_eq!(run_random_steps(&mut again, 1_500), trace, "seed {seed} ran otherwise");
        }
    }
}
