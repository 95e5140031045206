//! One run: its state, and its events in order.
//!
//! | modules | content |
//! |---|---|
//! | `faults` | what happens to machines, disks and links |
//! | `workloads` | what clients and operators do |
//! | `connections`, `frame_order` | how raw clients send requests |
//! | `step` | what follows a step of a broker |
//! | `convergence` | the stable state at the end |
//! | `features`, `link` | how the clients of the next row run beside the others |
//! | `access`, `groups`, `mirrors`, `recreation`, `tiering`, `undo` | ACLs; KIP-848 and share groups; a second site; a recreated topic; tiered topics; mistakes |
//! | `health` | a lasting fault in a cluster at rest, and what health says about it |
//! | `disaster` | a recovery from the loss of the quorum, at the end of some runs |

mod access;
mod connections;
mod convergence;
mod disaster;
mod faults;
mod features;
mod frame_order;
mod groups;
mod health;
mod link;
mod logs;
mod mirrors;
mod recreation;
mod step;
mod tiering;
mod undo;
mod upgrades;
mod workloads;

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::task::LocalSet;
use varve_protocol::vocabulary::BrokerId;
use varve_test::coverage::{Branch, Coverage};
use varve_test::invariants::{CheckResult, Invariants, Violation};
use varve_test::machine::Machine;
use varve_test::simulation::{EventQueue, Random, Simulation, Timing, Trace, panic_message};
use varve_test::{ClusterHandle, SimBucket};

use crate::machine::new_machine;
use crate::profile::Scenario;
use crate::profile::{Length, Profile};
use crate::sabotage::{Armed, Bug};
use crate::world::connections::Connections;
use crate::world::faults::damage::Damages;
use crate::world::faults::full_disks::FullDisks;
use crate::world::features::Features;
use crate::world::logs::Logs;
use crate::world::upgrades::Upgrades;
use crate::world::workloads::applications::Applications;
use crate::world::workloads::clients::{ClientEvent, Clients};
use crate::world::workloads::fuzzer::Fuzzer;
use crate::world::workloads::inspection::Inspection;
use crate::world::workloads::members::Members;
use crate::world::workloads::placement::Placement;
use crate::world::workloads::readers::Readers;
use crate::world::workloads::transactions::Transactions;

/// More steps than this at one instant are an endless loop.
const STEPS_AT_ONCE_MAX: u64 = 200_000;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The violation, if there is one.
    pub violation: Option<Violation>,
    /// A hash of the trace.
    pub hash: u64,
    /// The lines of the trace, if they were requested.
    pub lines: Vec<String>,
    /// The faults and code paths that occurred.
    pub coverage: Coverage,
    pub events: u64,
    pub simulated_us: u64,
    /// The number of acknowledged batches.
    pub acknowledged: u64,
}

#[derive(Debug)]
pub(super) enum Event {
    Start(usize),
    Client(ClientEvent),
    InjectFault,
    FaultStep(FaultStep),
    /// Checks whether the disk of this machine is repaired.
    CheckRepair(usize),
    Heal,
    CheckConvergence,
    /// Starts the clients of features, and collects their results.
    CheckFeatures,
    /// Ends [`World::run_for`].
    Wake,
}

/// The later steps of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultStep {
    Flow(usize, usize),
    /// A paused process may continue.
    Resume(usize),
    /// A disk has free space again.
    Room(usize),
    /// An operator restarts a machine whose disk failed.
    Repair(usize, u64),
    /// The new leader fails too.
    Again,
    /// A broker becomes silent.
    Silence,
    /// A wall clock is right again.
    CorrectClock(usize),
    /// Segments expire soon. The next two steps follow.
    ShortenRetention,
    /// The leader of a topic with a short retention is cut off.
    IsolateLeader,
    /// An operator reacts to a network partition.
    LiftRetention,
    /// Brokers get long leases. The next step follows.
    RaiseSessionTimeout,
    /// An operator wants a quicker failover for a leader that is cut off.
    LowerSessionTimeout,
    /// The bucket gets other faults.
    DisturbBucket,
    /// The name server gets other faults.
    DisturbLookups,
    /// An isolated machine reaches the applications again.
    ReachClients(usize),
    /// A process is replaced, or a replaced one continues.
    Replace,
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
    /// Each event has a seed of its own. So the faults of a run stay much the same when a change of the broker
    /// makes clients draw more or fewer numbers.
    event_queue: EventQueue<(Event, u64)>,
    pub(super) machines: Vec<Machine>,
    pub(super) simulation: Arc<Simulation>,
    cluster: ClusterHandle,
    /// The setting `cluster.voters`.
    voters: Vec<BrokerId>,
    features: Features,
    /// The cluster that restores a backup of this one.
    restored: Option<Box<World>>,
    /// The second cluster of a run with mirrors.
    other_site: Option<Box<World>>,
    /// The usual clients end before a disaster.
    has_clients: bool,
    /// The machines with a disk that a recovery has excluded.
    lost_machines: Vec<usize>,
    logs: Option<Logs>,
    steps_at_once: u64,
    pub(super) connections: Connections<World>,
    /// Whether the faults have ended.
    pub(super) is_healed: bool,
    pub(super) damages: Damages,
    pub(super) clients: Clients,
    pub(super) applications: Applications,
    pub(super) members: Members,
    pub(super) readers: Readers,
    pub(super) fuzzer: Fuzzer,
    pub(super) inspection: Inspection,
    pub(super) transactions: Transactions,
    pub(super) convergence: Convergence,
    pub(super) full_disks: FullDisks,
    upgrades: Upgrades,
    placement: Placement,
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
    /// The time at which all transactions must have ended. Set once the replicas are in sync.
    pub(super) transactions_until_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// Whether the result contains a readable trace.
    pub keeps_lines: bool,
    /// A deliberate bug.
    pub bug: Option<Bug>,
    /// The length of the run.
    pub length: Length,
    /// Gives the run this feature, and no other.
    pub only: Option<Scenario>,
    /// Leaves out the lasting fault, unless a disaster follows it. That changes no earlier event.
    pub ends_at_rest: bool,
}

/// Runs a seed.
#[must_use]
pub fn simulate(seed: u64, options: RunOptions) -> Outcome {
    let _armed = Armed::new(options.bug);
    let run = tokio::task::unconstrained(async {
        let profile = Profile::of(seed, options.length, options.only);
        let mut world = World::new(seed, profile, SimBucket::new(seed), options);
        world.logs = options.keeps_lines.then(Logs::collect);
        let ran = world.run(options.ends_at_rest).await;
        outcome(world, ran.err())
    });
    varve_test::run(async { LocalSet::new().run_until(run).await })
}

fn outcome(mut world: World, violation: Option<Violation>) -> Outcome {
    world.end_restored_cluster();
    world.end_other_site();
    world.trace.note(&[world.simulation.history()]);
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
    fn new(
        seed: u64,
        profile: Profile,
        bucket: SimBucket,
        RunOptions { keeps_lines, bug, .. }: RunOptions,
    ) -> Self {
        let mut random = Random::new(seed).fork();

        let disk_seeds: Vec<_> = (0..profile.brokers).map(|_| random.draw()).collect();
        let (finish_us, maintain_us) = (profile.finish_us, profile.maintain_us);
        let timing = Timing {
            latency_us: profile.latency_us,
            sync_us: profile.sync_us,
            task_delays_us: vec![
                ("metadata publisher", finish_us),
                ("maintenance", maintain_us),
                ("compaction", maintain_us),
            ],
        };
        let simulation = Arc::new(Simulation::new(disk_seeds.len(), timing, random.draw()));
        let cluster = ClusterHandle::new(Arc::clone(&simulation), bucket, Random::new(!seed));
        let machines: Vec<_> = (0..)
            .zip(disk_seeds)
            .map(|(index, seed)| new_machine(&cluster, index, seed, &profile))
            .collect();
        if let Some(bug) = bug {
            machines.iter().for_each(|machine| bug.arm(&machine.disk));
        }
        let mut world = Self {
            simulation,
            cluster,
            features: Features::default(),
            restored: None,
            other_site: None,
            logs: None,
            steps_at_once: 0,
            has_clients: true,
            voters: (1..=profile.voters).map(BrokerId).collect(),
            lost_machines: Vec::new(),
            connections: Connections::new(),
            seed,
            clients: Clients::new(&profile),
            applications: Applications::new(&profile),
            members: Members::new(&profile),
            readers: Readers::default(),
            fuzzer: Fuzzer::default(),
            inspection: Inspection::default(),
            transactions: Transactions::new(&profile, seed),
            profile,
            random,
            now_us: 0,
            event_queue: EventQueue::default(),
            machines,

            is_healed: false,
            damages: Damages::default(),

            convergence: Convergence::default(),
            full_disks: FullDisks::default(),
            upgrades: Upgrades::default(),
            placement: Placement::default(),
            invariants: Invariants::default(),
            coverage: Coverage::default(),
            trace: Trace::new(keeps_lines),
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
        if !world.profile.is_secondary {
            world.begin_clients();
        }
        world.begin_faults();
        world.begin_features();
        world
    }

    async fn run(&mut self, ends_at_rest: bool) -> CheckResult {
        while !self.is_over {
            self.next_step().await?;
        }
        if self.coverage.count(Branch::Healed) == 0 || (ends_at_rest && !self.profile.has_disaster)
        {
            return Ok(());
        }
        self.check_health().await?;
        if self.profile.has_disaster {
            self.run_disaster().await?;
        }
        Ok(())
    }

    async fn run_for(&mut self, duration_us: u64) -> CheckResult {
        let until_us = self.now_us + duration_us;
        self.at(until_us, Event::Wake);
        while self.now_us < until_us {
            self.next_step().await?;
        }
        Ok(())
    }

    /// Runs a task of a broker or an event, in this cluster or in a secondary one.
    async fn next_step(&mut self) -> CheckResult {
        poll_fn(|context| {
            let secondaries = [
                (&mut self.restored, "the restored cluster"),
                (&mut self.other_site, "the other site"),
            ];
            for (secondary, name) in secondaries {
                let Some(secondary) = secondary else { continue };
                let Poll::Ready(checked) = secondary.poll_step(context) else { continue };
                for line in self.logs.iter().map(Logs::take).collect::<String>().lines() {
                    self.trace.line(self.now_us, format_args!("LOG of {name}: {line}"));
                }
                return Poll::Ready(checked.map_err(|Violation { invariant, what }| Violation {
                    invariant,
                    what: format!("in {name}: {what}"),
                }));
            }
            self.poll_step(context)
        })
        .await
    }

    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<CheckResult> {
        let Some(until_us) = self.event_queue.next_us() else {
            return Poll::Ready(stuck("no events are left"));
        };
        let step = ready!(self.simulation.poll_step(context, until_us));
        let before_us = std::mem::replace(&mut self.now_us, self.simulation.now_us());
        self.steps_at_once = if self.now_us == before_us { self.steps_at_once + 1 } else { 0 };
        if self.steps_at_once > STEPS_AT_ONCE_MAX {
            let what = format!("{step:?} runs again and again");
            return Poll::Ready(Err(Violation {
                invariant: "tasks wait before they repeat",
                what,
            }));
        }
        self.events += 1;
        let broker = step.as_ref().map_or(0, |step| step.machine + 1);
        for line in self.logs.iter().map(Logs::take).collect::<String>().lines() {
            self.trace.line(self.now_us, format_args!("LOG {broker} {line}"));
        }
        let checked = catch_unwind(AssertUnwindSafe(|| {
            self.run_clients(Self::receive_reports)?;
            match step {
                Some(step) => self.on_step(step)?,
                None => {
                    self.next_event()?;
                    self.update_site();
                }
            }
            self.run_clients(Self::receive_responses)
        }));
        Poll::Ready(checked.unwrap_or_else(|panic| Err(panicked(panic_message(&*panic)))))
    }

    /// Clients continue after a loss of committed metadata, but all their checks rest on it.
    fn run_clients(&mut self, act: impl FnOnce(&mut Self) -> CheckResult) -> CheckResult {
        let checked = if self.has_clients { act(self) } else { Ok(()) };
        if self.damages.has_lost_metadata() { Ok(()) } else { checked }
    }

    pub(super) fn after(&mut self, delay_us: u64, event: Event) {
        self.at(self.now_us + delay_us, event);
    }

    pub(super) fn at(&mut self, at_us: u64, event: Event) {
        self.event_queue.push(at_us.max(self.now_us), (event, self.random.draw()));
    }

    fn next_event(&mut self) -> CheckResult {
        let (event, seed) =
            self.event_queue.pop_due(self.now_us).expect("the simulation has reached its time");
        self.random = Random::new(seed);
        match event {
            Event::Start(machine) => {
                self.start(machine);
                Ok(())
            }
            Event::Client(event) => self.run_clients(|world| world.client(event)),
            Event::CheckFeatures => self.run_clients(Self::check_features),
            Event::Wake => Ok(()),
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

    fn start(&mut self, index: usize) {
        let down_until_us = self.machines[index].down_until_us;
        if self.machines[index].broker.is_some() {
            return;
        }
        if down_until_us > self.now_us {
            return self.at(down_until_us, Event::Start(index));
        }
        self.prepare_start(index);
        let machine = &mut self.machines[index];
        machine.start();
        self.trace.line(self.now_us, format_args!("{} starts, run {}", machine.id, machine.run));
        if self.damages.has(index) {
            self.coverage.hit(Branch::StartWithDamage);
        }
    }
}

/// The index of a broker's machine.
pub(super) fn index_of(broker: BrokerId) -> usize {
    usize::try_from(broker.0 - 1).expect("brokers are numbered from 1")
}

pub(super) fn stuck(what: impl Into<String>) -> CheckResult {
    Err(Violation { invariant: "the cluster recovers after the faults end", what: what.into() })
}

pub(super) fn panicked(what: String) -> Violation {
    Violation { invariant: "assertions hold", what }
}
