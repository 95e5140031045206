//! An exhaustive search of three real voters: a term has at most one leader, and no committed entry
//! is lost.
//!
//! The search tries every sequence of events up to a bound. After each event, it tries every fate of
//! each batch of messages that follows: delivered, lost, or held back for a later event.
//! `docs/internals/metadata.md` lists the bounds.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

use self::table::Table;
use self::voter::{Batch, Damage, Input, StateId, Step, VOTERS, VoterStates};
use crate::quorum::LogEntry;

mod table;
mod voter;

const ORIGINS: [Origin; 4] = [Origin::Empty, Origin::Led, Origin::Restarted, Origin::TwoLeaders];

/// The cluster before the first event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// The voters have found that all disks are empty. None has campaigned.
    Empty,
    /// All voters have committed the first entry of their leader.
    Led,
    /// Then all have restarted, and exchanged reports.
    Restarted,
    /// Instead, the leader was cut off, and the others have committed an entry in a new term.
    TwoLeaders,
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    events_max: usize,
    /// Whether one batch at a time can be held back.
    has_delays: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    TwoLeadersInTerm,
    CommittedEntryLost,
}

/// The state of the cluster between two events.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    voters: [StateId; 3],
    /// The number of its [`History`].
    history: u32,
    delayed: Option<Batch>,
    /// Only one disk is damaged.
    has_damage: bool,
    /// The exception in `docs/explanation/guarantees.md`: "an unmarked old copy of a disk cannot be
    /// recognised while every broker with newer data is down". It excuses no second leader in a
    /// term.
    has_unmarked_copy: bool,
}

/// What the invariants remember.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct History {
    led_terms: BTreeSet<u64>,
    committed: Vec<Committed>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Committed {
    term: u64,
    payload: Bytes,
    /// The leaders from this term on must have the entry (Raft §5.4.3).
    committed_in: u64,
}

impl Committed {
    fn is(&self, entry: &LogEntry) -> bool {
        self.term == entry.term && self.payload == entry.payload.encode()
    }
}

type Event = (BrokerId, Input);

struct Search {
    voters: VoterStates,
    histories: Table<History>,
    /// The states of which old copies exist.
    copies: [StateId; 3],
}

/// Returns the number of states. Prints a shortest sequence of events before a violation.
fn search(origin: Origin, bounds: Bounds) -> Result<usize, Violation> {
    let mut voters = VoterStates::default();
    let copies = VOTERS.map(|id| voters.start_empty(id));
    let mut search = Search { voters, histories: Table::default(), copies };
    let first = search.prepare(origin);
    let mut seen = HashSet::from([first]);
    let mut frontier = vec![(first, Vec::new())];
    for remaining in (0..bounds.events_max).rev() {
        for (state, path) in std::mem::take(&mut frontier) {
            for event in search.events(state) {
                let outcomes = search.outcomes(state, event, bounds.has_delays && remaining > 0);
                let outcomes = outcomes.inspect_err(|violation| {
                    println!("{violation:?} from {origin:?} after {path:?} and {event:?}");
                })?;
                for next in outcomes {
                    if seen.insert(next) && remaining > 0 {
                        frontier.push((next, [&path[..], &[event]].concat()));
                    }
                }
            }
        }
    }
    Ok(seen.len())
}

impl Search {
    fn prepare(&mut self, origin: Origin) -> State {
        let [first, second, third] = VOTERS;
        let mut state = State {
            voters: self.copies,
            history: self.histories.number(History::default()),
            delayed: None,
            has_damage: false,
            has_unmarked_copy: false,
        };
        let restarts = VOTERS.map(|id| (id, Input::Restart { is_connected: true }));
        self.script(&mut state, &[restarts, restarts].concat(), &VOTERS);
        if origin != Origin::Empty {
            self.script(&mut state, &[(first, Input::Timeout)], &VOTERS);
        }
        self.copies = state.voters;
        let leader_count = match origin {
            Origin::Empty => 0,
            Origin::Led => 1,
            Origin::Restarted => {
                self.script(&mut state, &restarts, &VOTERS);
                0
            }
            Origin::TwoLeaders => {
                let timeouts = [(second, Input::Timeout), (third, Input::Timeout)];
                self.script(&mut state, &timeouts, &[second, third]);
                2
            }
        };
        let leaders = state.voters.iter().filter(|id| self.voters.state(**id).is_leader);
        assert_eq!(leaders.count(), leader_count, "{origin:?}");
        state
    }

    /// Runs events, and delivers all messages for the `reachable` voters.
    fn script(&mut self, state: &mut State, events: &[Event], reachable: &[BrokerId]) {
        for event in events {
            let mut queue = Vec::new();
            self.apply(state, *event, &mut queue).unwrap();
            while !queue.is_empty() {
                let batch = queue.remove(0);
                if reachable.contains(&batch.to) {
                    self.apply(state, (batch.to, Input::Receive(batch)), &mut queue).unwrap();
                }
            }
        }
    }

    fn events(&self, state: State) -> Vec<Event> {
        let mut events =
            Vec::from_iter(state.delayed.map(|batch| (batch.to, Input::Receive(batch))));
        for (index, id) in VOTERS.into_iter().enumerate() {
            let mut inputs = vec![Input::Timeout];
            inputs.extend([false, true].map(|is_connected| Input::Restart { is_connected }));
            if self.voters.state(state.voters[index]).is_leader {
                inputs.extend([Input::Propose, Input::ProposeAndCrash]);
            }
            if !state.has_damage {
                let copy = self.copies[index];
                inputs.extend([Damage::Empty, Damage::LastEntryLost].map(Input::Damage));
                inputs.extend(
                    [Damage::MarkedCopy(copy), Damage::UnmarkedCopy(copy)].map(Input::Damage),
                );
            }
            events.extend(inputs.into_iter().map(|input| (id, input)));
        }
        events
    }

    /// All states in which the messages after an event can end.
    fn outcomes(
        &mut self,
        mut state: State,
        event: Event,
        may_delay: bool,
    ) -> Result<Vec<State>, Violation> {
        match event.1 {
            Input::Receive(_) => state.delayed = None,
            Input::Damage(damage) => {
                state.has_damage = true;
                state.has_unmarked_copy = matches!(damage, Damage::UnmarkedCopy(_));
            }
            _ => {}
        }
        let mut queue = Vec::new();
        self.apply(&mut state, event, &mut queue)?;
        let mut outcomes = Vec::new();
        let mut seen = HashSet::new();
        let mut open = vec![(state, queue)];
        while let Some((mut state, mut queue)) = open.pop() {
            if queue.is_empty() {
                outcomes.push(state);
            } else if seen.insert((state, queue.clone())) {
                let batch = queue.remove(0);
                open.push((state, queue.clone()));
                if may_delay && state.delayed.is_none() {
                    open.push((State { delayed: Some(batch), ..state }, queue.clone()));
                }
                self.apply(&mut state, (batch.to, Input::Receive(batch)), &mut queue)?;
                open.push((state, queue));
            }
        }
        Ok(outcomes)
    }

    fn apply(
        &mut self,
        state: &mut State,
        (id, input): Event,
        queue: &mut Vec<Batch>,
    ) -> Result<(), Violation> {
        let voter = &mut state.voters[usize::try_from(id.0).unwrap()];
        let step = self.voters.step(*voter, input);
        *voter = step.next;
        queue.extend(&step.sent);
        if step.is_elected || step.has_diverged || !step.applied.is_empty() {
            let history = self.check(*state, &step)?;
            state.history = self.histories.number(history);
        }
        Ok(())
    }

    /// Checks the invariants, and returns the history after a step.
    fn check(&self, state: State, step: &Step) -> Result<History, Violation> {
        let mut history = self.histories.value(state.history).clone();
        let term = self.voters.state(step.next).term;
        if step.is_elected && !history.led_terms.insert(term) {
            return Err(Violation::TwoLeadersInTerm);
        }
        if state.has_unmarked_copy {
            return Ok(history);
        }
        let mut is_lost = step.has_diverged;
        for entry in &step.applied {
            if let Some(committed) =
                history.committed.get(usize::try_from(entry.index - 1).unwrap())
            {
                is_lost |= !committed.is(entry);
            } else {
                let payload = entry.payload.encode();
                history.committed.push(Committed { term: entry.term, payload, committed_in: term });
            }
        }
        let voters = state.voters.map(|id| self.voters.state(id));
        for leader in voters.iter().filter(|voter| voter.is_leader) {
            is_lost |= history.committed.iter().enumerate().any(|(index, committed)| {
                let is_kept =
                    leader.disk.entries.get(index).is_some_and(|entry| committed.is(entry));
                committed.committed_in <= leader.term && !is_kept
            });
        }
        if is_lost { Err(Violation::CommittedEntryLost) } else { Ok(history) }
    }
}

#[track_caller]
fn check(origins: &[Origin], bounds: Bounds) {
    for &origin in origins {
        println!("{origin:?}, {bounds:?}: {} states", search(origin, bounds).unwrap());
    }
}

#[track_caller]
fn check_bug(bug: Sabotage, expected: Violation) {
    sabotage::set(Some(bug));
    let found = search(Origin::TwoLeaders, Bounds { events_max: 3, has_delays: false });
    sabotage::set(None);
    assert_eq!(found, Err(expected), "{bug:?}");
}

#[test]
fn no_short_history_is_unsafe() {
    check(&ORIGINS, Bounds { events_max: 2, has_delays: false });
}

#[test]
#[ignore = "takes minutes; `.ci/nightly searches` runs it"]
fn no_longer_history_is_unsafe() {
    let led = [Origin::Led, Origin::TwoLeaders];
    check(&ORIGINS, Bounds { events_max: 2, has_delays: true });
    check(&led, Bounds { events_max: 3, has_delays: true });
    check(&led, Bounds { events_max: 4, has_delays: false });
    check(&ORIGINS, Bounds { events_max: 3, has_delays: false });
}

#[test]
fn the_search_finds_deliberate_bugs() {
    check_bug(Sabotage::VoteBeforeCatchingUp, Violation::CommittedEntryLost);
    check_bug(Sabotage::CountBeforeCatchingUp, Violation::CommittedEntryLost);
    check_bug(Sabotage::TrustOldMetadata, Violation::TwoLeadersInTerm);
    check_bug(Sabotage::ReuseTerms, Violation::TwoLeadersInTerm);
}
