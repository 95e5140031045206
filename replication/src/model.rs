//! A model test: three replicas with logs in memory, and a controller. Faults occur in random
//! order: crashes that lose unsynced data, delayed messages, elections from the ISR, and changes of
//! the ISR.
//!
//! It checks two invariants. Every record below any replica's high watermark is in the log of every
//! later leader, byte for byte. No replica truncates its log below its own high watermark.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, LeaderEpoch, MonotonicMs, Offset};

use crate::assignment::{AckRule, Assignment};
use crate::follower::{FollowerStep, LeaderResponse};
use crate::leader::{Durability, Effect, FollowerFetch, IsrProposal};
use crate::positions::Positions;
use crate::replica::{Replica, ReplicaSettings, Role, RoleChange};

const NODES: usize = 3;

/// The source of the random choices.
enum Choices {
    /// A random generator with this seed.
    #[cfg_attr(all(fuzzing, not(test)), expect(dead_code, reason = "tests draw from seeds"))]
    Seeded(u64),
    /// The input of a fuzzer, one byte for each choice. Zeros follow after its end.
    Input(VecDeque<u8>),
}

impl Choices {
    fn below(&mut self, bound: usize) -> usize {
        match self {
            Self::Seeded(word) => {
                // xorshift64*
                *word ^= *word >> 12;
                *word ^= *word << 25;
                *word ^= *word >> 27;
                (word.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) as usize % bound
            }
            Self::Input(bytes) => usize::from(bytes.pop_front().unwrap_or(0)) % bound,
        }
    }

    fn are_exhausted(&self) -> bool {
        matches!(self, Self::Input(bytes) if bytes.is_empty())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    epoch: i32,
    value: u64,
}

struct Node {
    id: BrokerId,
    is_alive: bool,
    broker_epoch: i64,
    log: Vec<Entry>,
    /// The epochs and their start offsets, including epochs without records.
    epochs: Vec<(i32, i64)>,
    durable: usize,
    replica: Replica,
    /// Assignments that have not been delivered yet.
    pending_assignments: VecDeque<Assignment>,
}

impl Node {
    fn new(id: BrokerId) -> Self {
        let positions = Positions::recovered(Offset(0), Offset(0), Offset(0));
        Self {
            id,
            is_alive: true,
            broker_epoch: 0,
            log: Vec::new(),
            epochs: Vec::new(),
            durable: 0,
            replica: Replica::new(settings(id), positions),
            pending_assignments: VecDeque::new(),
        }
    }

    fn assign_epoch(&mut self, epoch: i32, start: i64) {
        if self.epochs.last().is_some_and(|(last, _)| *last >= epoch) {
            return;
        }
        while self.epochs.last().is_some_and(|(_, last)| *last >= start) {
            self.epochs.pop();
        }
        self.epochs.push((epoch, start));
    }

    fn end(&self) -> i64 {
        self.log.len() as i64
    }

    fn end_of(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let (latest, _) = *self.epochs.last()?;
        if epoch.0 < 0 || epoch.0 > latest {
            return None;
        }
        if epoch.0 == latest {
            return Some((epoch, Offset(self.end())));
        }
        let after = self.epochs.partition_point(|(known, _)| *known <= epoch.0);
        let end = Offset(self.epochs[after].1);
        let known = after.checked_sub(1).map_or(epoch.0, |before| self.epochs[before].0);
        Some((LeaderEpoch(known), end))
    }

    fn last_epoch(&self) -> i32 {
        self.log.last().map_or(-1, |entry| entry.epoch)
    }

    fn truncate(&mut self, end: usize) {
        self.log.truncate(end);
        self.durable = end;
        self.epochs.retain(|(_, start)| *start < end as i64);
    }
}

struct Progress {
    from: usize,
    to: BrokerId,
    leader_epoch: LeaderEpoch,
    fetch: FollowerFetch,
}

struct Model {
    choices: Choices,
    now: i64,
    nodes: Vec<Node>,
    assignment: Assignment,
    broker_epochs: Vec<i64>,
    progress: Vec<Progress>,
    /// Proposals that the controller has not received yet: the proposing broker, its leader epoch,
    /// the proposal.
    proposals: Vec<(usize, LeaderEpoch, IsrProposal)>,
    /// Every record that was below a high watermark, by offset.
    committed: BTreeMap<i64, Entry>,
    next_value: u64,
    trace: Vec<String>,
}

fn settings(id: BrokerId) -> ReplicaSettings {
    ReplicaSettings { broker: id, durability: Durability::Disk, lag_ms_max: 50 }
}

impl Model {
    fn new(choices: Choices, replicas_min: usize) -> Self {
        let ids: Vec<_> = (0..NODES as i32).map(BrokerId).collect();
        let assignment = Assignment {
            is_handover_due: false,
            leader: Some(ids[0]),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: ids.iter().map(|id| (*id, None)).collect(),
            isr: ids.iter().copied().collect(),
            ejected: Default::default(),
            rule: AckRule { replicas_min, domains_min: 1 },
        };
        let mut model = Self {
            choices,
            now: 0,
            nodes: ids.iter().copied().map(Node::new).collect(),
            assignment,
            broker_epochs: vec![0; NODES],
            progress: Vec::new(),
            proposals: Vec::new(),
            committed: BTreeMap::new(),
            next_value: 0,
            trace: Vec::new(),
        };
        model.publish();
        model
    }

    fn publish(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_alive) {
            node.pending_assignments.push_back(self.assignment.clone());
        }
    }

    /// Elects a live member of the ISR. A dead member leaves the ISR, unless it is the last one.
    fn repair(&mut self) {
        let alive: BTreeSet<_> =
            self.nodes.iter().filter(|node| node.is_alive).map(|node| node.id).collect();
        let living: BTreeSet<_> = self.assignment.isr.intersection(&alive).copied().collect();
        let before = self.assignment.clone();
        if !living.is_empty() {
            self.assignment.isr = living;
        } else if self.assignment.isr.len() > 1 {
            // All members have failed. Each of them has the committed records.
            let keep = *self.assignment.isr.first().unwrap();
            self.assignment.isr = [keep].into();
        }
        if self.assignment.leader.is_none_or(|leader| !alive.contains(&leader)) {
            let candidates: Vec<_> = self.assignment.isr.intersection(&alive).copied().collect();
            let chosen =
                (!candidates.is_empty()).then(|| candidates[self.choices.below(candidates.len())]);
            if chosen != self.assignment.leader {
                self.assignment.leader = chosen;
                self.assignment.leader_epoch.0 += 1;
            }
        }
        if self.assignment != before {
            self.assignment.partition_epoch += 1;
            self.trace.push(format!("controller {:?}", self.assignment));
            self.publish();
        }
    }

    fn step(&mut self) {
        self.now += 1;
        let at = self.choices.below(NODES);
        match self.choices.below(24) {
            0..=4 => self.produce(at),
            5..=8 => self.sync(at),
            9..=13 => self.fetch(at),
            14..=15 => self.send_progress(at),
            16..=17 => self.deliver_progress(),
            18..=19 => self.deliver_assignment(at),
            20 => self.decide_proposal(),
            21 => {
                self.now += self.choices.below(80) as i64;
                if self.nodes[at].is_alive {
                    self.nodes[at].replica.on_tick(MonotonicMs(self.now));
                }
            }
            22 => self.crash_or_restart(at),
            _ => self.move_leader(),
        }
        for at in 0..NODES {
            self.drain(at);
        }
    }

    fn produce(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let epoch = node.replica.leader_epoch().0;
        if !node.is_alive {
            return;
        }
        let Some(leader) = node.replica.leader_mut() else { return };
        for _ in 0..=self.choices.below(3) {
            node.log.push(Entry { epoch, value: self.next_value });
            self.next_value += 1;
        }
        leader.on_appended(Offset(node.log.len() as i64), MonotonicMs(self.now));
        self.trace.push(format!("{at} appends to {}", node.log.len()));
    }

    fn sync(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_alive {
            node.durable = node.log.len();
            node.replica.on_durable(Offset(node.durable as i64));
        }
    }

    fn fetch(&mut self, at: usize) {
        let node = &self.nodes[at];
        let Role::Follower(follower) = node.replica.role() else { return };
        let leader = follower.leader().0 as usize;
        let epoch = follower.epoch();
        if !node.is_alive || !self.nodes[leader].is_alive {
            return;
        }
        let Role::Leader(leading) = self.nodes[leader].replica.role() else { return };
        if leading.epoch() != epoch {
            return;
        }
        let from = node.end();
        let last = node.last_epoch();
        let source = &self.nodes[leader];
        let diverging = (last >= 0)
            .then(|| source.end_of(LeaderEpoch(last)))
            .flatten()
            .filter(|(known, end)| known.0 < last || end.0 < from);
        let mut records = Vec::new();
        let response = match diverging {
            Some((epoch, end_offset)) => LeaderResponse::Diverging { epoch, end_offset },
            None if from > source.end() => LeaderResponse::OutOfRange { log_start: Offset(0) },
            None => {
                let room = self.choices.below(4);
                records = source.log[from as usize..].iter().copied().take(room).collect();
                let high_watermark = leading.positions().high_watermark;
                LeaderResponse::Records {
                    high_watermark,
                    log_start: Offset(0),
                    epoch_start: leading.epoch_start(),
                }
            }
        };
        let node = &mut self.nodes[at];
        let epochs =
            Node { log: node.log.clone(), epochs: node.epochs.clone(), ..Node::new(node.id) };
        let follower = node.replica.follower_mut().unwrap();
        let step = follower
            .on_leader_response(epoch, Offset(from), response, |epoch| epochs.end_of(epoch));
        self.trace.push(format!("{at} fetches {from}/{last} of {leader}: {response:?} {step:?}"));
        match step.unwrap() {
            FollowerStep::Append => {
                for entry in records {
                    let start = node.log.len() as i64;
                    if node.epochs.last().is_some_and(|(last, _)| *last > entry.epoch) {
                        // It led without appending anything, so that epoch has no records.
                        node.epochs.retain(|(_, first)| *first < start);
                    }
                    node.assign_epoch(entry.epoch, start);
                    node.log.push(entry);
                }
                let end = Offset(node.end());
                node.replica.follower_mut().unwrap().on_appended(end);
            }
            FollowerStep::TruncateTo(end) => {
                let high_watermark = node.replica.positions().high_watermark;
                assert!(end >= high_watermark, "{at} cuts below its high watermark");
                node.truncate(end.0 as usize);
                node.replica.follower_mut().unwrap().on_truncated(end);
            }
            FollowerStep::ResetTo(_) => panic!("no log starts late here"),
        }
    }

    fn send_progress(&mut self, at: usize) {
        let node = &self.nodes[at];
        let Role::Follower(follower) = node.replica.role() else { return };
        if !node.is_alive || !follower.is_reconciled() {
            return;
        }
        let positions = follower.positions();
        self.progress.push(Progress {
            from: at,
            to: follower.leader(),
            leader_epoch: follower.epoch(),
            fetch: FollowerFetch {
                follower: node.id,
                broker_epoch: BrokerEpoch(node.broker_epoch),
                log_end: positions.log_end,
                durable_end: positions.durable_end,
                log_start: positions.log_start,
            },
        });
    }

    /// Delivers one fetch. Those of one follower stay in order, others may overtake each other.
    fn deliver_progress(&mut self) {
        if self.progress.is_empty() {
            return;
        }
        let from = self.progress[self.choices.below(self.progress.len())].from;
        let first = self.progress.iter().position(|message| message.from == from).unwrap();
        let message = self.progress.remove(first);
        let node = &mut self.nodes[message.to.0 as usize];
        if !node.is_alive || node.replica.leader_epoch() != message.leader_epoch {
            return;
        }
        let Some(leader) = node.replica.leader_mut() else { return };
        let result = leader.on_fetch(message.fetch, MonotonicMs(self.now));
        self.trace.push(format!("progress {:?}: {result:?}", message.fetch));
    }

    fn deliver_assignment(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_alive {
            return;
        }
        let Some(assignment) = node.pending_assignments.pop_front() else { return };
        let epoch = assignment.leader_epoch;
        let change = node.replica.on_assignment(assignment, MonotonicMs(self.now));
        self.trace.push(format!("{at} {change:?} in {epoch}"));
        if change == RoleChange::BecameLeader {
            let end = node.end();
            node.assign_epoch(epoch.0, end);
            node.replica.leader_mut().unwrap().on_epoch_confirmed();
            if epoch == self.assignment.leader_epoch {
                for (offset, entry) in &self.committed {
                    let found = node.log.get(*offset as usize);
                    assert_eq!(found, Some(entry), "leader {at} lost offset {offset}");
                }
            }
        }
    }

    fn decide_proposal(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        let chosen = self.choices.below(self.proposals.len());
        let (from, leader_epoch, proposal) = self.proposals.remove(chosen);
        let is_current = leader_epoch == self.assignment.leader_epoch
            && proposal.partition_epoch == self.assignment.partition_epoch;
        let is_eligible = |(id, epoch): (&BrokerId, &Option<BrokerEpoch>)| {
            let at = id.0 as usize;
            self.nodes[at].is_alive && epoch.is_none_or(|epoch| epoch.0 == self.broker_epochs[at])
        };
        let are_eligible = proposal.isr.iter().all(is_eligible);
        self.trace.push(format!("proposal of {from} {proposal:?}: {is_current} {are_eligible}"));
        if is_current && are_eligible {
            self.assignment.isr = proposal.isr.keys().copied().collect();
            self.assignment.partition_epoch += 1;
            self.publish();
        }
        let node = &mut self.nodes[from];
        if !node.is_alive || node.replica.leader_epoch() != leader_epoch || !is_current {
            return;
        }
        let Some(leader) = node.replica.leader_mut() else { return };
        if are_eligible {
            // The response may be lost. Then the metadata contains the result.
            if self.choices.below(3) != 0 {
                let isr = self.assignment.isr.clone();
                let _ = leader.on_isr_committed(isr, self.assignment.partition_epoch);
            }
        } else {
            leader.on_isr_rejected(MonotonicMs(self.now));
        }
    }

    fn crash_or_restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_alive {
            let lost_from = node.durable + self.choices.below(node.log.len() - node.durable + 1);
            node.is_alive = false;
            node.truncate(lost_from);
            node.pending_assignments.clear();
            self.trace.push(format!("{at} crashes, keeps {lost_from}"));
            // The proposals that it has sent may still arrive.
            if self.choices.below(3) > 0 {
                self.repair();
            }
            return;
        }
        self.broker_epochs[at] += 1;
        // The checkpoint may be arbitrarily old.
        let end = node.end();
        let known = node.replica.positions().high_watermark.0.min(end);
        let high_watermark = self.choices.below(known as usize + 1) as i64;
        node.is_alive = true;
        node.broker_epoch = self.broker_epochs[at];
        let positions = Positions::recovered(Offset(0), Offset(high_watermark), Offset(end));
        node.replica = Replica::new(settings(node.id), positions);
        self.trace.push(format!("{at} restarts with {high_watermark}/{end}"));
        self.repair_restarted(at);
    }

    /// If a broker registers again before it was fenced, it is fenced first. It leads no partition,
    /// and stays in the ISR only where it is the sole member. It ignores assignments from before
    /// its registration, because it may have led in an epoch of an earlier process.
    fn repair_restarted(&mut self, at: usize) {
        self.nodes[at].is_alive = false;
        self.repair();
        self.nodes[at].is_alive = true;
        if self.assignment.leader == Some(self.nodes[at].id) {
            // It is the only in-sync replica, so it leads again in a new epoch.
            self.assignment.leader_epoch.0 += 1;
            self.assignment.partition_epoch += 1;
        }
        self.nodes[at].pending_assignments.push_back(self.assignment.clone());
        self.repair();
    }

    fn move_leader(&mut self) {
        let living: Vec<_> = self
            .assignment
            .isr
            .iter()
            .filter(|id| self.nodes[id.0 as usize].is_alive)
            .copied()
            .collect();
        if living.is_empty() {
            return;
        }
        let chosen = living[self.choices.below(living.len())];
        if self.assignment.leader != Some(chosen) {
            self.assignment.leader = Some(chosen);
            self.assignment.leader_epoch.0 += 1;
            self.assignment.partition_epoch += 1;
            self.trace.push(format!("controller moves to {chosen:?}"));
            self.publish();
        }
    }

    fn drain(&mut self, at: usize) {
        if !self.nodes[at].is_alive {
            return;
        }
        let epoch = self.nodes[at].replica.leader_epoch();
        while let Some(effect) = self.nodes[at].replica.poll_effect() {
            match effect {
                Effect::AdvanceHighWatermark(end) => self.commit(at, end),
                Effect::ProposeIsr(proposal) => self.proposals.push((at, epoch, proposal)),
                Effect::HandOver { .. } => unreachable!("the model requests no handover"),
            }
        }
    }

    fn commit(&mut self, at: usize, end: Offset) {
        self.trace.push(format!("{at} hw={end}"));
        let node = &self.nodes[at];
        assert!(end.0 as usize <= node.durable, "{at} counts what is not durable");
        for offset in 0..end.0 {
            let entry = node.log[offset as usize];
            let known = *self.committed.entry(offset).or_insert(entry);
            assert_eq!(known, entry, "{at} committed another record at {offset}");
        }
    }
}

/// Runs at most 600 steps. Panics at a violation, and prints the steps that led to it.
fn run(choices: Choices, replicas_min: usize) -> usize {
    let model = std::cell::RefCell::new(Model::new(choices, replicas_min));
    let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        for _ in 0..600 {
            let mut model = model.borrow_mut();
            if model.choices.are_exhausted() {
                break;
            }
            model.step();
        }
    }));
    let model = model.into_inner();
    if let Err(panic) = ran {
        eprintln!("{}", model.trace.join("\n"));
        std::panic::resume_unwind(panic);
    }
    model.committed.len()
}

/// Runs the model with the choices of a fuzzer.
#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "fuzz targets see it"))]
pub fn run_input(input: &[u8]) {
    let Some((first, rest)) = input.split_first() else { return };
    run(Choices::Input(rest.iter().copied().collect()), 1 + usize::from(first % 2));
}

/// Repeats a fuzzer's input and prints each step: `MODEL_INPUT=FILE cargo test … a_fuzzer_input --
/// --nocapture`.
#[test]
fn a_fuzzer_input() {
    if let Some(path) = std::env::var_os("MODEL_INPUT") {
        run_input(&std::fs::read(path).unwrap());
    }
}

#[test]
fn nothing_committed_is_ever_lost() {
    let run_seed = |seed: u64| {
        let choices = Choices::Seeded(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        eprintln!("seed {seed}");
        run(choices, 1 + (seed % 2) as usize)
    };
    let committed: usize = (0..1_500).map(run_seed).sum();
    // A run that commits nothing proves nothing.
    assert!(committed > 1_500 * 5, "{committed}");
}
