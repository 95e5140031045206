//! The events of a simulation, in order.

use std::panic::{AssertUnwindSafe, catch_unwind};

use varve_broker::simulation::{ConnectionId, Dial, SimulatedBroker, StartError, Work};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use varve_storage::Disk;

use super::clients::{ClientEvent, Clients};
use super::consumers::{FetchEvent, Fetches};
use super::coverage::{Branch, Coverage};
use super::crate_producer::{CrateEvent, CrateProducer};
use super::damage::Damages;
use super::event_queue::EventQueue;
use super::full_disks::FullDisks;
use super::invariants::{CheckResult, Invariants, Violation};
use super::machine::Machine;
use super::members::Members;
use super::network::{Arrival, Network};
use super::profile::{Length, Profile};
use super::random::Random;
use super::sabotage::{Armed, Bug};
use super::trace::Trace;
use super::transactions::{TransactionEvent, Transactions};

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violation, if there is one.
    pub violation: Option<Violation>,
    /// A hash of the trace.
    pub hash: u64,
    /// The lines of the trace, if they were requested.
    pub lines: Vec<String>,
    /// The faults and code paths that occurred.
    pub coverage: Coverage,
    /// The number of events.
    pub events: u64,
    /// The simulated time.
    pub simulated_us: u64,
    /// The number of acknowledged batches.
    pub acknowledged: u64,
}

/// An event.
#[derive(Debug)]
pub(super) enum Event {
    /// The deadline of a broker.
    Wake(usize),
    Start(usize),
    Arrive(Arrival),
    Dial {
        from: (usize, u64),
        dial: Dial,
    },
    Dialed {
        from: (usize, u64),
        dial: Dial,
        connection: u64,
    },
    NotDialed {
        from: (usize, u64),
        dial: Dial,
        is_refused: bool,
    },
    Work {
        machine: (usize, u64),
        work: Work,
    },
    Client(ClientEvent),
    InjectFault,
    FaultStep(FaultStep),
    /// Checks whether the disk of this machine is repaired.
    CheckRepair(usize),
    Heal,
    CheckConvergence,
}

/// The later steps of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultStep {
    Flow(usize, usize),
    /// A disk has free space again.
    Room(usize),
    /// An operator restarts a machine whose disk failed.
    Repair(usize, u64),
    /// The new leader fails too.
    Again,
    /// A broker becomes silent.
    Silence,
    /// A disk is copied.
    Backup,
    /// The faults that precede damage.
    PrepareDamage,
    /// A disk is damaged. The broker `behind` has missed the last records.
    Damage {
        behind: Option<usize>,
    },
}

/// The state of the simulation.
pub(super) struct World {
    pub(super) seed: u64,
    pub(super) profile: Profile,
    pub(super) random: Random,
    pub(super) now_us: u64,
    event_queue: EventQueue<Event>,
    pub(super) machines: Vec<Machine>,
    pub(super) network: Network,
    /// Whether the faults have ended.
    pub(super) is_healed: bool,
    pub(super) damages: Damages,
    /// The partitions whose metadata the current broker has processed in this step.
    pub(super) roles_changed: Vec<TopicIdPartition>,
    pub(super) clients: Clients,
    pub(super) producer: CrateProducer,
    pub(super) members: Members,
    pub(super) fetches: Fetches,
    pub(super) transactions: Transactions,
    pub(super) convergence: Convergence,
    pub(super) full_disks: FullDisks,
    pub(super) invariants: Invariants,
    pub(super) coverage: Coverage,
    pub(super) trace: Trace,
    events: u64,
    pub(super) is_over: bool,
}

/// When the cluster must become stable.
#[derive(Debug, Default)]
pub(super) struct Convergence {
    /// The time at which the faults ended.
    pub(super) healed_us: u64,
    /// The time at which the cluster must be stable.
    pub(super) until_us: u64,
}

/// The options of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// Whether the result contains a readable trace.
    pub is_read: bool,
    /// A deliberate bug.
    pub bug: Option<Bug>,
    /// The length of the run.
    pub length: Length,
}

/// Runs a seed.
///
/// # Panics
/// If there is a bug, but not the feature `sabotage`.
#[must_use]
pub fn simulate(seed: u64, options: RunOptions) -> Outcome {
    let _armed = Armed::new(options.bug);
    let mut world = World::new(seed, options);
    let ran = catch_unwind(AssertUnwindSafe(|| world.run()));
    let violation = ran.unwrap_or_else(|panic| Err(panicked(panic))).err();
    if let Some(violation) = &violation {
        let Violation { invariant, what } = violation;
        world.trace.line(world.now_us, format_args!("VIOLATED {invariant}: {what}"));
    }
    Outcome {
        violation,
        hash: world.trace.hash(),
        coverage: world.coverage,
        events: world.events,
        simulated_us: world.now_us,
        acknowledged: world.invariants.acknowledged.count,
        lines: world.trace.into_lines(),
    }
}

impl World {
    fn new(seed: u64, RunOptions { is_read, bug, length }: RunOptions) -> Self {
        let mut random = Random::new(seed);
        let profile = Profile::draw(&mut random, length);
        let machine = |id| Machine::new(BrokerId(id), random.draw());
        let machines = (1..=profile.brokers).map(machine).collect::<Vec<_>>();
        for (machine, bug) in machines.iter().zip(std::iter::repeat(bug)) {
            if let Some(bug) = bug {
                bug.arm(&machine.disk);
            }
        }
        let mut world = Self {
            seed,
            clients: Clients::new(&profile),
            producer: CrateProducer::new(&profile, seed),
            members: Members::new(&profile),
            fetches: Fetches::default(),
            transactions: Transactions::new(&profile, seed),
            profile,
            random,
            now_us: 0,
            event_queue: EventQueue::default(),
            machines,
            network: Network::default(),
            is_healed: false,
            damages: Damages::default(),
            roles_changed: Vec::new(),
            convergence: Convergence::default(),
            full_disks: FullDisks::default(),
            invariants: Invariants::default(),
            coverage: Coverage::default(),
            trace: Trace::new(is_read),
            events: 0,
            is_over: false,
        };
        let profile = format!("{:?}", world.profile);
        world.trace.line(0, format_args!("seed {seed}: {profile}"));
        world.begin_addresses();
        for machine in 0..world.machines.len() {
            let after_us = world.random.below(200_000);
            world.after(after_us, Event::Start(machine));
        }
        world.begin_clients();
        world.begin_faults();
        world
    }

    fn run(&mut self) -> CheckResult {
        while !self.is_over {
            let Some((at_us, event)) = self.event_queue.pop() else {
                return stuck("no events are left");
            };
            self.now_us = self.now_us.max(at_us);
            if let Some(until_us) = self.paused(&event) {
                self.at(until_us, event);
                continue;
            }
            self.events += 1;
            self.happen(event)?;
        }
        Ok(())
    }

    pub(super) fn after(&mut self, delay_us: u64, event: Event) {
        self.at(self.now_us + delay_us, event);
    }

    pub(super) fn at(&mut self, at_us: u64, event: Event) {
        self.event_queue.push(at_us.max(self.now_us), event);
    }

    /// If an event affects a paused process, returns the time at which the pause ends. The event is
    /// delayed until then.
    fn paused(&self, event: &Event) -> Option<u64> {
        let machine = match event {
            Event::Wake(machine) | Event::Work { machine: (machine, _), .. } => *machine,
            Event::Dialed { from: (machine, _), .. }
            | Event::NotDialed { from: (machine, _), .. } => *machine,
            Event::Client(
                ClientEvent::Arrive { machine, .. }
                | ClientEvent::Ask { machine, .. }
                | ClientEvent::Fetch(FetchEvent::Arrive { machine, .. })
                | ClientEvent::Transaction(TransactionEvent::Arrive { machine, .. })
                | ClientEvent::Crate(CrateEvent::Arrive { machine, .. }),
            ) => *machine,
            Event::Arrive(arrival) => self.network.get(arrival.connection)?.ends[arrival.to].0,
            _ => return None,
        };
        let until_us = self.machines[machine].paused_until_us;
        // The end of the faults also ends the pause.
        let limit_us = if self.is_healed { until_us } else { self.profile.faults_us };
        (until_us > self.now_us).then_some(until_us.min(limit_us))
    }

    fn happen(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Wake(machine) => self.wake(machine),
            Event::Start(machine) => self.start(machine),
            Event::Arrive(arrival) => self.arrive(arrival),
            Event::Dial { from, dial } => {
                self.dial(from, dial);
                Ok(())
            }
            Event::Dialed { from: (from, run), dial, connection } => {
                let is_open = self.network.get(connection).is_some_and(|one| one.is_open[0]);
                let connection = ConnectionId(connection);
                if !is_open {
                    // The other side was gone before this one learned of the connection.
                    return self.step(from, run, "not-connected", |broker| {
                        broker.on_dial_failed(&dial, false)
                    });
                }
                self.step(from, run, "connected", |broker| broker.on_connected(&dial, connection))
            }
            Event::NotDialed { from: (from, run), dial, is_refused } => {
                self.step(from, run, "not-connected", |broker| {
                    broker.on_dial_failed(&dial, is_refused)
                })
            }
            Event::Work { machine: (machine, run), work } => {
                let name = match work {
                    Work::Commit => "commit",
                    Work::Finish => "finish",
                    Work::Maintain(_) => "maintain",
                };
                self.step(machine, run, name, |broker| broker.run(work))
            }
            Event::Client(_) if self.damages.has_lost() => Ok(()),
            Event::Client(event) => self.client(event),
            Event::InjectFault => self.inject_next_fault(),
            Event::FaultStep(fault_step) => self.fault_step(fault_step),
            Event::CheckRepair(index) => {
                self.check_repair(index);
                Ok(())
            }
            Event::Heal => self.heal(),
            Event::CheckConvergence => self.check_convergence(),
        }
    }

    fn wake(&mut self, index: usize) -> CheckResult {
        let machine = &mut self.machines[index];
        if machine.wake_us != Some(self.now_us) {
            // A later event replaces this one, or a pause delayed it.
            if machine.wake_us.is_none_or(|wake_us| wake_us > self.now_us) {
                return Ok(());
            }
        }
        machine.wake_us = None;
        let run = machine.run;
        self.step(index, run, "time", SimulatedBroker::on_time)
    }

    fn start(&mut self, index: usize) -> CheckResult {
        if self.machines[index].broker.is_some() {
            return Ok(());
        }
        let down_until_us = self.machines[index].down_until_us;
        if down_until_us > self.now_us {
            self.at(down_until_us, Event::Start(index));
            return Ok(());
        }
        self.prepare_start(index);
        let (now_us, seed) = (self.now_us, self.seed);
        let machine = &mut self.machines[index];
        let id = machine.id;
        let profile = &self.profile;
        let started = machine.start(now_us, profile, seed);
        let run = machine.run;
        self.trace.note(&[now_us, index as u64, run]);
        self.trace.line(now_us, format_args!("{id} starts, run {run}"));
        if let Err(error) = started {
            let is_failed = self.machines[index].disk.latch().is_closed();
            if self.machines[index].disk.is_off() {
                self.coverage.hit(Branch::PowerCutAtStart);
            }
            if is_failed || self.machines[index].disk.is_off() {
                self.start_again(index);
                return Ok(());
            }
            if self.machines[index].is_full {
                self.coverage.hit(Branch::FullAtStart);
                self.start_later(index);
                return Ok(());
            }
            return Err(refused(id, &error));
        }
        if self.damages.has(index) {
            self.coverage.hit(Branch::StartWithDamage);
        }
        let delay_us = self.random.below(100_000);
        let arrivals = self.network.on_machine_back(index, now_us + delay_us);
        self.deliver(arrivals);
        self.step(index, run, "start", |_| Ok(()))
    }
}

/// The index of a broker's machine.
pub(super) fn index_of(broker: BrokerId) -> usize {
    usize::try_from(broker.0 - 1).expect("brokers are numbered from 1")
}

pub(super) fn stuck(what: impl Into<String>) -> CheckResult {
    Err(Violation { invariant: "the cluster recovers after the faults end", what: what.into() })
}

pub(super) fn refused(id: BrokerId, error: &StartError) -> Violation {
    let what = format!("broker {id}: {error}");
    Violation { invariant: "a broker starts after a crash", what }
}

fn panicked(panic: Box<dyn std::any::Any + Send>) -> Violation {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    let what = text.unwrap_or_else(|| "a panic without a message".to_owned());
    Violation { invariant: "assertions hold", what }
}
