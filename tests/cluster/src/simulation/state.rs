//! What the simulation shares with its processes and sockets.

use std::sync::Arc;
use std::task::Waker;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use varve_runtime::{Environment, Executor};
use varve_server::broker::Broker;
use varve_server::http::MonitoredBroker;
use varve_server::start_error::StartError;

use crate::network::Network;
use crate::random::Random;
use crate::scheduler::{Scheduler, Task, ThreadId};
use crate::trace::Trace;

/// The initial time of all wall clocks, in milliseconds: a day in 2026.
pub const WALL_MS: i64 = 1_780_000_000_000;

/// Average durations, in microseconds. Single ones are up to 48 times as long.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The latency of the network in one direction.
    pub latency_us: u64,
    pub sync_us: u64,
    /// How long tasks with these names wait before each poll.
    pub task_delays_us: Vec<(&'static str, u64)>,
}

/// Why a process has ended by itself.
#[derive(Debug)]
pub enum Exit {
    /// It has completed an orderly shutdown.
    Stopped,
    NotStarted(StartError),
    /// The broker has exited with an error, and expects a restart.
    Failed,
    Panicked(String),
}

/// A slow disk needs this many times as long.
pub(super) const SLOW_DISK_FACTOR: u64 = 100;

/// Never locked while a task runs or is dropped.
pub(super) type SharedState = Arc<Mutex<State>>;

pub(super) struct State {
    pub(super) origin: Instant,
    pub(super) now_us: u64,
    pub(super) timing: Timing,
    pub(super) random: Random,
    pub(super) scheduler: Scheduler<Arc<dyn Thread>>,
    pub(super) network: Network,
    pub(super) machines: Vec<Machine>,
    /// For each index that callers use: the index in `machines`. They differ after a replacement.
    pub(super) places: Vec<usize>,
    pub(super) next_thread: u64,
    /// The machines and their new skews, until the invariants receive them.
    pub(super) clock_changes: Vec<(usize, i64)>,
    pub(super) trace: Trace,
}

#[derive(Default)]
pub(super) struct Machine {
    /// Counts its processes.
    pub(super) run: u64,
    pub(super) process: Option<Process>,
    pub(super) wall_skew_ms: i64,
    pub(super) slow_until_us: u64,
    /// Each sync takes this much longer, but not beyond `delayed_until_us`.
    pub(super) sync_delay_us: u64,
    pub(super) delayed_until_us: u64,
}

pub(super) struct Process {
    /// Set once the broker serves.
    pub(super) broker: Option<Arc<Broker>>,
    /// The data for the HTTP port, set once the broker serves.
    pub(super) monitor: Option<Arc<dyn MonitoredBroker>>,
    pub(super) workers: Arc<dyn Executor>,
    pub(super) shutdown: Option<oneshot::Sender<()>>,
    pub(super) exit: Option<Exit>,
}

impl State {
    /// The index by which callers know a machine.
    pub(super) fn index_at(&self, place: usize) -> usize {
        self.places.iter().position(|known| *known == place).expect("each machine has an index")
    }

    /// tokio's clock advances while the simulation waits.
    pub(super) fn follow_clock(&mut self) {
        let elapsed_us = (crate::clock::now() - self.origin).as_micros();
        let elapsed_us = u64::try_from(elapsed_us).expect("a test is short");
        if elapsed_us > self.now_us {
            self.advance(elapsed_us);
        }
    }

    pub(super) fn advance(&mut self, to_us: u64) {
        self.now_us = self.now_us.max(to_us);
        self.network.advance(self.now_us);
        self.scheduler.advance(self.now_us);
    }

    pub(super) fn draw_sync_us(&mut self, machine: usize, count: u64) -> u64 {
        let usual_us: u64 = (0..count).map(|_| self.random.skewed(self.timing.sync_us)).sum();
        // When the disk becomes fast again, the remaining work takes only the usual time.
        let slow_us = self.machines[machine].slow_until_us.saturating_sub(self.now_us);
        (usual_us * SLOW_DISK_FACTOR).min(slow_us + usual_us)
    }

    /// What a sick disk adds to the time of these syncs.
    pub(super) fn sync_delay_us(&self, machine: usize, count: u64) -> u64 {
        let machine = &self.machines[machine];
        let remaining_us = machine.delayed_until_us.saturating_sub(self.now_us);
        machine.sync_delay_us.saturating_mul(count).min(remaining_us)
    }
}

/// Locks the state for a change that may add an event. The caller may be another tokio task than
/// the one that steps the simulation, so that one is woken.
pub(super) fn lock_for_change(state: &SharedState) -> MutexGuard<'_, State> {
    let mut state = state.lock();
    let driver = state.scheduler.woken.lock().driver.take();
    if let Some(driver) = driver {
        state.follow_clock();
        Waker::wake(driver);
    }
    state
}

/// Destructors can read the clock and start tasks.
pub(super) fn drop_tasks(tasks: impl IntoIterator<Item = Task<Arc<dyn Thread>>>) {
    for task in tasks {
        varve_runtime::enter(task.context as _, || drop(task.future));
    }
}

/// What a task runs in.
pub(super) trait Thread: Environment {
    fn id(&self) -> ThreadId;

    /// Whether a sync blocks the other tasks of the thread.
    fn is_dedicated(&self) -> bool;

    fn sync_count(&self) -> u64;
}
