//! An exhaustive search of three real replicas, the elections of the real controller, and a bucket.
//!
//! It tries every order of events within [`Bounds`]. In no state is a committed record lost. From each
//! state, the partition becomes healthy once the faults end and all brokers take turns.
//! `docs/internals/replication.md` lists the bounds, and what the model leaves out.

#![forbid(unsafe_code)]

mod controller;
mod model;
mod node;

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use rustc_hash::{FxHashMap, FxHashSet};

use self::model::{Event, Model, State};

/// A partition that is not healthy after this many turns of each broker counts as stuck.
const ROUNDS_MAX: usize = 60;

/// The kind of topic that has the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Replicas delete the records that are uploaded.
    Tiered,
    /// Uploads go to a backup, and replicas keep all records.
    BackedUp,
    /// A tiered topic whose records come from a source, until its promotion.
    Mirror,
}

/// How often events may happen after the [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    pub records: u8,
    pub uploads: u8,
    /// Trims, and the promotion of a mirror. Each trim can also be undone or dropped.
    pub operations: u8,
    /// Crashes, fenced brokers and lagging followers.
    pub failures: u8,
    /// The promise covers one. Most kinds of damage include a crash.
    pub bad_disks: u8,
    /// Changes of the partition by the controller. After the last one, only the recovery is checked.
    pub changes: u8,
}

/// The state before the first event. Broker 0 has led, and all three have committed its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Healthy,
    /// Then broker 2 was fenced, and the others have committed a second record.
    OneBehind,
    /// Then the leader has flushed a third record, and all brokers have crashed.
    PowerFailure,
    /// Instead, brokers 0 and 1 have each led and flushed a second record of their own (Raft's figure 8).
    Diverged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    RecordLost,
    /// The cut of a promoted mirror does not separate the records of the source from those of clients.
    WrongCut,
    NoRecovery,
}

/// Returns the number of states.
///
/// # Errors
/// The first violation. A shortest sequence of events before it is printed.
pub fn search(topic: Topic, origin: Origin, bounds: Bounds) -> Result<usize, Violation> {
    let mut search = Search::new(topic);
    let first = search.prepare(origin, bounds)?;
    let last_epoch = search.model.partition_epoch(first) + i32::from(bounds.changes);
    let mut parents = FxHashMap::from_iter([(first, first)]);
    let mut open = VecDeque::from([first]);
    while let Some(state) = open.pop_front() {
        let mut result = search.recover(state);
        let is_expanded = search.model.partition_epoch(state) < last_epoch;
        for (index, event) in events().take_while(|_| is_expanded) {
            match search.model.step(state, index, event) {
                Some(Ok(next)) => {
                    if let Entry::Vacant(entry) = parents.entry(next) {
                        entry.insert(state);
                        open.push_back(next);
                    }
                }
                Some(Err(violation)) => result = Err(violation),
                None => {}
            }
        }
        if let Err(violation) = result {
            let mut path = Vec::from_iter(std::iter::successors(Some(state), |state| {
                (*state != first).then(|| parents[state])
            }));
            path.reverse();
            search.print(&path);
            return Err(violation);
        }
    }
    Ok(parents.len())
}

/// Runs one long history with any number of failures, and one bad disk. The first byte chooses
/// the topic, and each further one an event.
///
/// # Errors
/// The first violation. The events before it are printed.
pub fn walk(choices: &[u8]) -> Result<(), Violation> {
    let Some((first, choices)) = choices.split_first() else { return Ok(()) };
    let topics = [Topic::Tiered, Topic::BackedUp, Topic::Mirror];
    let mut search = Search::new(topics[usize::from(*first) % topics.len()]);
    let bounds = Bounds {
        records: 20,
        uploads: 20,
        operations: 4,
        failures: 40,
        bad_disks: 1,
        changes: 100,
    };
    let mut state = search.prepare(Origin::Healthy, bounds)?;
    let mut path = vec![state];
    // Most events are regular, so that there is progress to lose.
    let events = Vec::from_iter(events().chain(regular_events().cycle()).take(256));
    let mut run = || {
        for choice in choices {
            let (index, event) = events[usize::from(*choice)];
            if search.model.partition_epoch(state) < bounds.changes.into()
                && let Some(next) = search.model.step(state, index, event)
            {
                state = next?;
                path.push(state);
            }
        }
        search.recover(state)
    };
    run().inspect_err(|_| search.print(&path))
}

struct Search {
    model: Model,
    recovering: FxHashSet<State>,
}

impl Search {
    fn new(topic: Topic) -> Self {
        Self { model: Model::new(topic), recovering: FxHashSet::default() }
    }

    fn prepare(&mut self, origin: Origin, bounds: Bounds) -> Result<State, Violation> {
        use Event::{Crash, Fence, Flush, Heartbeat, Produce};
        let turns = |brokers: usize| {
            Vec::from_iter(regular_events().filter(|(index, _)| *index < brokers)).repeat(4)
        };
        let mut state = self.model.start(Bounds { records: 3, failures: 4, ..bounds });
        state = self.run(state, [turns(3), vec![(0, Produce)], turns(3)].concat())?;
        assert!(self.model.is_healthy(state), "a cluster without faults commits a record");
        if origin == Origin::Diverged {
            state = self.run(
                state,
                [(0, Produce), (0, Flush), (0, Fence), (1, Heartbeat), (1, Produce), (1, Flush)],
            )?;
        }
        self.model.copy_disks(state);
        if matches!(origin, Origin::OneBehind | Origin::PowerFailure) {
            state = self.run(state, [vec![(2, Fence), (0, Produce)], turns(2)].concat())?;
        }
        if origin == Origin::PowerFailure {
            state =
                self.run(state, [(0, Produce), (0, Flush), (0, Crash), (1, Crash), (2, Crash)])?;
        }
        state.remaining = bounds;
        Ok(state)
    }

    fn run(
        &mut self,
        state: State,
        events: impl IntoIterator<Item = (usize, Event)>,
    ) -> Result<State, Violation> {
        events.into_iter().try_fold(state, |state, (index, event)| {
            self.model.step(state, index, event).unwrap_or(Ok(state))
        })
    }

    /// All brokers take turns until the partition is healthy.
    fn recover(&mut self, mut state: State) -> Result<(), Violation> {
        let mut visited = Vec::new();
        for _ in 0..ROUNDS_MAX {
            state = self.run(state, regular_events())?;
            if self.recovering.contains(&state) || self.model.is_healthy(state) {
                self.recovering.extend(visited);
                return Ok(());
            }
            visited.push(state);
        }
        println!("stuck in: {}", self.model.describe(state));
        Err(Violation::NoRecovery)
    }

    fn print(&mut self, path: &[State]) {
        for pair in path.windows(2) {
            let leads_there = |&(index, event): &(usize, Event)| {
                self.model.step(pair[0], index, event) == Some(Ok(pair[1]))
            };
            let (index, event) = events().find(leads_there).expect("a path consists of steps");
            println!("{index} {event:?}: {}", self.model.describe(pair[1]));
        }
    }
}

fn regular_events() -> impl Iterator<Item = (usize, Event)> + Clone {
    Event::REGULAR.into_iter().flat_map(|event| (0..3).map(move |index| (index, event)))
}

fn events() -> impl Iterator<Item = (usize, Event)> {
    regular_events()
        .chain(Event::BOUNDED.into_iter().flat_map(|event| (0..3).map(move |index| (index, event))))
}
