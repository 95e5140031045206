//! The states of a single voter, and its steps between them.
//!
//! A [`Quorum`] cannot be cloned, so a state is a disk and the inputs since the start. Each step is
//! computed once, by a replay. After that, the search only handles numbers.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;
use varve_protocol::vocabulary::BrokerId;

use super::table::Table;
use crate::quorum::tests::Disk;
use crate::quorum::{LogEntry, Quorum, QuorumDoubt, QuorumOptions};

pub(super) const VOTERS: [BrokerId; 3] = [BrokerId(0), BrokerId(1), BrokerId(2)];
/// The lowest value that Raft accepts.
const ELECTION_TICKS: usize = 2;

/// All states that any voter has reached.
#[derive(Default)]
pub(super) struct VoterStates {
    states: Vec<VoterState>,
    fingerprints: Table<[u64; 2]>,
    batches: Table<Vec<Bytes>>,
    steps: HashMap<(StateId, Input), Rc<Step>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct StateId(u32);

pub(super) struct VoterState {
    start: Rc<Start>,
    inputs: Vec<Input>,
    pub(super) disk: Disk,
    pub(super) term: u64,
    pub(super) is_leader: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Input {
    Receive(Batch),
    /// An election timeout passes. A leader sends heartbeats, and checks its majority.
    Timeout,
    Propose,
    /// The leader sends a new entry, and restarts before it has written it.
    ProposeAndCrash,
    /// Without connections, it waits only for one timeout before it votes.
    Restart {
        is_connected: bool,
    },
    Damage(Damage),
}

/// What a voter finds on its disk after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Damage {
    Empty,
    LastEntryLost,
    MarkedCopy(StateId),
    UnmarkedCopy(StateId),
}

/// The messages that one input causes for one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) from: BrokerId,
    pub(super) to: BrokerId,
    messages: u32,
}

pub(super) struct Step {
    pub(super) next: StateId,
    pub(super) sent: Vec<Batch>,
    pub(super) applied: Vec<LogEntry>,
    pub(super) is_elected: bool,
    pub(super) has_diverged: bool,
}

struct Start {
    id: BrokerId,
    /// Gives each process its own nonce, skipped terms and proposals.
    number: u8,
    disk: Disk,
    is_connected: bool,
}

impl VoterStates {
    pub(super) fn start_empty(&mut self, id: BrokerId) -> StateId {
        let start = Start { id, number: 0, disk: Disk::default(), is_connected: false };
        self.insert(Process::start(Rc::new(start)))
    }

    pub(super) fn state(&self, id: StateId) -> &VoterState {
        &self.states[id.0 as usize]
    }

    pub(super) fn step(&mut self, from: StateId, input: Input) -> Rc<Step> {
        if let Some(step) = self.steps.get(&(from, input)) {
            return Rc::clone(step);
        }
        let before = self.state(from);
        let mut process = Process::start(Rc::clone(&before.start));
        before.inputs.iter().for_each(|earlier| self.run(&mut process, *earlier));
        process.output = Output::default();
        self.run(&mut process, input);
        let role = process.quorum.role();
        let is_elected = role.is_leader && !(before.is_leader && before.term == role.term);
        let Output { messages, applied, has_diverged } = std::mem::take(&mut process.output);
        let sent = VOTERS.iter().filter_map(|to| self.batch(process.start.id, *to, &messages));
        let sent = sent.collect();
        let next = self.insert(process);
        let step = Rc::new(Step { next, sent, applied, is_elected, has_diverged });
        self.steps.insert((from, input), Rc::clone(&step));
        step
    }

    fn run(&self, process: &mut Process, input: Input) {
        process.inputs.push(input);
        match input {
            Input::Receive(batch) => {
                for message in self.batches.value(batch.messages) {
                    // A rejected message changes nothing, like a lost one.
                    let _ = process.quorum.on_message(batch.from, message.clone());
                }
            }
            Input::Timeout => {
                for _ in 0..ELECTION_TICKS {
                    // The search tries each order of timeouts, so they need not be random.
                    process.quorum.node.raft.set_randomized_election_timeout(ELECTION_TICKS);
                    process.quorum.on_tick();
                }
            }
            Input::Propose => process.propose(),
            Input::ProposeAndCrash => {
                process.propose();
                let messages = process.quorum.poll().unwrap().messages;
                process.restart(process.disk.clone(), false);
                process.output.messages.extend(messages);
            }
            Input::Restart { is_connected } => process.restart(process.disk.clone(), is_connected),
            Input::Damage(damage) => {
                // Only a voter without doubt has a timer that connections would extend.
                let is_connected = !matches!(damage, Damage::UnmarkedCopy(_));
                process.restart(self.damaged(&process.disk, damage), is_connected);
            }
        }
        process.drain();
    }

    fn damaged(&self, disk: &Disk, damage: Damage) -> Disk {
        let in_doubt = |mut disk: Disk, doubt| {
            let state = disk.hard_state.get_or_insert_default();
            state.doubt = Some(doubt);
            state.commit = state.commit.min(disk.entries.len() as u64);
            disk
        };
        match damage {
            Damage::Empty => Disk::default(),
            Damage::LastEntryLost => {
                let mut disk = disk.clone();
                disk.entries.pop();
                in_doubt(disk, QuorumDoubt::Lost)
            }
            Damage::MarkedCopy(of) => in_doubt(self.state(of).disk.clone(), QuorumDoubt::Restored),
            Damage::UnmarkedCopy(of) => self.state(of).disk.clone(),
        }
    }

    /// Leaves out the messages that each tick repeats.
    fn batch(&mut self, from: BrokerId, to: BrokerId, all: &[(BrokerId, Bytes)]) -> Option<Batch> {
        let mut messages = Vec::new();
        for (receiver, message) in all {
            if *receiver == to && !messages.contains(message) {
                messages.push(message.clone());
            }
        }
        (!messages.is_empty()).then(|| Batch { from, to, messages: self.batches.number(messages) })
    }

    fn insert(&mut self, process: Process) -> StateId {
        let number = self.fingerprints.number(process.fingerprint());
        if number as usize == self.states.len() {
            let role = process.quorum.role();
            let Process { start, inputs, disk, .. } = process;
            self.states.push(VoterState {
                start,
                inputs,
                disk,
                term: role.term,
                is_leader: role.is_leader,
            });
        }
        StateId(number)
    }
}

struct Process {
    start: Rc<Start>,
    inputs: Vec<Input>,
    quorum: Quorum,
    disk: Disk,
    output: Output,
}

#[derive(Default)]
struct Output {
    messages: Vec<(BrokerId, Bytes)>,
    applied: Vec<LogEntry>,
    has_diverged: bool,
}

impl Process {
    fn start(start: Rc<Start>) -> Self {
        let options = QuorumOptions {
            id: start.id,
            voters: VOTERS.to_vec(),
            configured_voters: VOTERS.to_vec(),
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: 1,
            seed: u64::from(start.number) << 48,
        };
        let mut quorum = Quorum::new(&options, start.disk.recovered());
        for peer in VOTERS.into_iter().filter(|peer| start.is_connected && *peer != start.id) {
            quorum.on_peer_connected(peer);
        }
        let disk = start.disk.clone();
        let mut process =
            Self { start, inputs: Vec::new(), quorum, disk, output: Output::default() };
        process.drain();
        process
    }

    fn restart(&mut self, disk: Disk, is_connected: bool) {
        let start = Start { id: self.start.id, number: self.start.number + 1, disk, is_connected };
        *self = Self::start(Rc::new(start));
    }

    fn propose(&mut self) {
        self.quorum.propose(&[self.start.number]).unwrap();
    }

    fn drain(&mut self) {
        if self.quorum.has_diverged() {
            self.output.has_diverged = true;
            self.disk = Disk { hard_state: Some(self.quorum.discard_log()), ..Disk::default() };
        }
        while let Some(step) = self.quorum.poll() {
            step.persist.into_iter().for_each(|persist| self.disk.write(persist));
            let done = self.quorum.on_persisted();
            self.output.messages.extend(step.messages.into_iter().chain(done.messages));
            self.output.applied.extend(done.committed);
        }
    }

    /// A hash of all that decides later steps. A new field of the quorum must be added here.
    fn fingerprint(&self) -> [u64; 2] {
        let Quorum {
            node,
            id,
            applied,
            backoff,
            catch_up,
            nonce,
            has_old_voter,
            unverified_term,
            saved_commit,
            saved_doubt,
            // These are empty between steps, or follow from the others.
            options: _,
            open_step: _,
            outbox: _,
            has_unsaved_state: _,
            has_diverged: _,
            applied_term: _,
            // These have no effect with the inputs of the search.
            timeouts: _,
            next_campaign: _,
            applied_by: _,
            members_as_of: _,
            snapshot_ticks: _,
        } = &self.quorum;
        let raft = &node.raft;
        let own = (
            id,
            applied,
            backoff,
            catch_up,
            nonce,
            has_old_voter,
            unverified_term,
            saved_commit,
            saved_doubt,
        );
        let role = (raft.term, raft.vote, raft.state, raft.leader_id, raft.election_elapsed);
        let progress: Vec<_> = raft.prs().iter().collect();
        let log = (raft.raft_log.committed, &self.disk.hard_state, &self.disk.entries);
        let text = format!("{own:?}{role:?}{progress:?}{:?}{log:?}", raft.prs().votes());
        let mut hasher = DefaultHasher::new();
        [(); 2].map(|()| {
            text.hash(&mut hasher);
            hasher.finish()
        })
    }
}
