//! Machines that run real brokers, on one thread and in virtual time.
//!
//! Time has a resolution of a microsecond. Timers are tokio's and have one of a millisecond, so the
//! simulation waits for tokio's paused clock whenever it reaches another millisecond.

#![allow(missing_docs, reason = "the simulator is the main user of this module")]

mod call;
mod process;
mod state;
mod stream;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use varve_config::BrokerConfig;
use varve_runtime::Executor;
use varve_server::broker::Broker;
use varve_server::http::handle_get;
use varve_server::lifecycle::{Setup, launch};
use varve_storage::SimDisk;

pub use self::call::call;
use self::process::SimThread;
pub use self::state::{Exit, Timing, WALL_MS};
use self::state::{Machine, Process, SharedState, State, Thread, drop_tasks, lock_for_change};
pub use self::stream::{Dialer, MemoryStream};
pub use crate::event_queue::EventQueue;
use crate::network::Network;
pub use crate::network::Node;
pub use crate::random::Random;
use crate::scheduler::{Scheduler, Task};
pub use crate::tap::{Tap, Verdict};
pub use crate::trace::Trace;

/// The port for clients, on all machines.
pub const KAFKA_PORT: u16 = 9092;

/// Only this many syncs of one poll take time.
const TIMED_SYNCS_MAX: u64 = 8;

/// A task has run.
#[derive(Debug)]
pub struct Step {
    pub machine: usize,
    pub task: &'static str,
    /// Why the process has ended. The caller must then call [`Simulation::kill`].
    pub exit: Option<Exit>,
}

/// Machines, and the network between them. Dropping it ends all processes.
pub struct Simulation {
    state: SharedState,
    /// Guards the timer for the next event; held for one poll.
    timer: Mutex<Pin<Box<Sleep>>>,
}

impl Simulation {
    /// Creates machines without processes. Machine 0 has the host name `broker-1`, and so on.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn new(machine_count: usize, timing: Timing, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut network = Network::new(timing.latency_us, random.fork());
        (0..machine_count).for_each(|index| network.set_host(&host(index), Some(index)));
        let origin = crate::clock::now();
        let state = State {
            origin,
            now_us: 0,
            timing,
            scheduler: Scheduler::new(random.fork()),
            network,
            random,
            machines: (0..machine_count).map(|_| Machine::default()).collect(),
            next_thread: 0,
            places: (0..machine_count).collect(),
            clock_changes: Vec::new(),
            trace: Trace::new(false),
        };
        let timer = Mutex::new(Box::pin(tokio::time::sleep_until(origin)));
        Self { state: Arc::new(Mutex::new(state)), timer }
    }

    /// Runs one task. Returns `None` once the time is `until_us` and no task is ready.
    ///
    /// Poll this within `tokio::task::unconstrained`: the budget of one tokio task is too small for
    /// all simulated ones.
    pub fn poll_step(&self, context: &mut Context<'_>, until_us: u64) -> Poll<Option<Step>> {
        let mut state = self.state.lock();
        state.follow_clock();
        loop {
            let now_us = state.now_us;
            state.scheduler.schedule_woken(now_us, now_us);
            if let Some((id, task)) = state.scheduler.take_ready(now_us) {
                drop(state);
                return Poll::Ready(Some(self.run(id, task)));
            }
            if std::mem::take(&mut state.network.has_woken_client) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if now_us >= until_us {
                return Poll::Ready(None);
            }
            let events = [state.scheduler.next_event_us(), state.network.next_event_us()];
            let next_us = events.into_iter().flatten().fold(until_us, u64::min);
            if next_us / 1_000 > now_us / 1_000 {
                state.scheduler.woken.lock().driver = Some(context.waker().clone());
                let mut timer = self.timer.lock();
                timer.as_mut().reset(state.origin + Duration::from_millis(next_us / 1_000));
                ready!(timer.as_mut().poll(context));
            }
            state.advance(next_us);
        }
    }

    fn run(&self, id: u64, mut task: Task<Arc<dyn Thread>>) -> Step {
        let (name, thread) = (task.name, Arc::clone(&task.context));
        let syncs_before = thread.sync_count();
        let polled = catch_unwind(AssertUnwindSafe(|| poll(&mut task)));
        let syncs = thread.sync_count() - syncs_before;

        let mut state = self.state.lock();
        let (machine, now_us) = (thread.id().machine, state.now_us);
        state.trace.note(&[now_us, id, syncs]);
        if syncs > 0 {
            // The results of the poll exist only after its syncs.
            let done_us = now_us + state.draw_sync_us(machine, syncs.min(TIMED_SYNCS_MAX));
            let late_us = done_us + state.sync_delay_us(machine, syncs.min(TIMED_SYNCS_MAX));
            if thread.is_dedicated() {
                // The thread has woken tasks that also work for others, such as the connections
                // to other brokers. A sick disk does not hold those up.
                state.scheduler.schedule_woken(now_us, done_us);
                state.scheduler.block(thread.id(), now_us, late_us);
            } else {
                state.scheduler.schedule_woken(now_us, late_us);
            }
        }
        let ended = state.scheduler.put_back(id, task, !matches!(polled, Ok(Poll::Pending)));
        let exit = state.machines[machine].process.as_mut().and_then(|it| it.exit.take());
        let machine = state.index_at(machine);
        drop(state);
        drop_tasks(ended);
        let exit = polled.err().map(|panic| Exit::Panicked(panic_message(&*panic))).or(exit);
        Step { machine, task: name, exit }
    }

    /// Starts a broker on a machine, which gets power if it had none.
    ///
    /// # Panics
    /// If the machine has a process.
    pub(crate) fn start(&self, machine: usize, disk: SimDisk, config: BrokerConfig, setup: Setup) {
        let machine = self.place(machine);
        let (shutdown, is_requested) = oneshot::channel();
        let mut state = self.lock();
        state.network.restore_power(machine);
        state.machines[machine].run += 1;
        let thread = SimThread::main(&self.state, &mut state, machine, disk);
        let (workers, shutdown) = (Arc::new(thread.clone()), Some(shutdown));
        let process = Process { broker: None, monitor: None, workers, shutdown, exit: None };
        let before = state.machines[machine].process.replace(process);
        assert!(before.is_none(), "a machine runs one broker");
        drop(state);
        let own = thread.clone();
        let main = async move {
            let launched = match launch(Arc::new(config), setup).await {
                Ok(launched) => launched,
                Err(error) => return own.end_process(Exit::NotStarted(error)),
            };
            own.with_process(|process| {
                process.broker = Some(Arc::clone(launched.broker()));
                process.monitor = Some(launched.monitor());
            });
            let served = launched.run_until(async { drop(is_requested.await) }).await;
            own.end_process(if served.is_ok() { Exit::Stopped } else { Exit::Failed });
        };
        thread.spawn("main", Box::pin(main));
    }

    /// Requests an orderly shutdown, as SIGTERM does once the broker serves.
    pub fn shut_down(&self, machine: usize) {
        let machine = self.place(machine);
        let process = &mut self.lock().machines[machine].process;
        drop(process.as_mut().and_then(|process| process.shutdown.take()));
    }

    /// Ends the process. Its operating system closes the connections. Destructors still change the
    /// disk, so copy it first.
    pub fn kill(&self, machine: usize) {
        let machine = self.place(machine);
        let mut state = self.lock();
        let process = state.machines[machine].process.take();
        let tasks = state.scheduler.remove(|thread| thread.machine == machine);
        state.scheduler.resume(machine);
        drop(state);
        drop_tasks(tasks);
        drop(process);
    }

    /// Like [`Self::kill`], but the machine sends nothing until the next start.
    pub fn cut_power(&self, machine: usize) {
        let place = self.place(machine);
        self.lock().network.cut_power(place);
        self.kill(machine);
    }

    /// Polls the woken tasks with this name for a last time, before the process is ended.
    pub fn run_last(&self, machine: usize, name: &str) {
        let machine = self.place(machine);
        let mut tasks = self.lock().scheduler.take_named(machine, name);
        tasks.iter_mut().for_each(|task| _ = poll(task));
        self.lock().network.cut_power(machine);
        drop_tasks(tasks);
    }

    /// Stops the process, as SIGSTOP does. Its operating system still accepts connections.
    pub fn pause(&self, machine: usize) {
        let machine = self.place(machine);
        self.lock().scheduler.pause(machine);
    }

    pub fn resume(&self, machine: usize) {
        let machine = self.place(machine);
        self.lock().scheduler.resume(machine);
    }

    pub fn slow_disk_until(&self, machine: usize, until_us: u64) {
        let machine = self.place(machine);
        self.lock().machines[machine].slow_until_us = until_us;
    }

    /// Adds a delay to each sync until `until_us`. With `u64::MAX`, the disk hangs until then.
    pub fn delay_syncs(&self, machine: usize, delay_us: u64, until_us: u64) {
        let machine = self.place(machine);
        let machine = &mut self.lock().machines[machine];
        (machine.sync_delay_us, machine.delayed_until_us) = (delay_us, until_us);
    }

    /// Adds a delay to everything that one machine sends to another, until `until_us`.
    pub fn delay_link(&self, from: usize, to: usize, delay_us: u64, until_us: u64) {
        let link = self.link(Node::Machine(from), Node::Machine(to));
        self.lock().network.delay(link, delay_us, until_us);
    }

    /// Sets how far the wall clock of a machine is ahead.
    pub fn set_wall_skew(&self, machine: usize, skew_ms: i64) {
        let mut state = self.lock();
        let place = state.places[machine];
        state.machines[place].wall_skew_ms = skew_ms;
        state.clock_changes.push((machine, skew_ms));
    }

    #[must_use]
    pub fn wall_skew_ms(&self, machine: usize) -> i64 {
        let machine = self.place(machine);
        self.state.lock().machines[machine].wall_skew_ms
    }

    pub(crate) fn take_clock_changes(&self) -> Vec<(usize, i64)> {
        std::mem::take(&mut self.state.lock().clock_changes)
    }

    pub(crate) fn machine_count(&self) -> usize {
        self.state.lock().machines.len()
    }

    /// Lets a host name resolve to a machine, or to none.
    pub fn set_host(&self, host: &str, machine: Option<usize>) {
        let machine = machine.map(|machine| self.place(machine));
        self.lock().network.set_host(host, machine);
    }

    /// Each lookup of a broker takes this long. From five seconds on, it fails.
    pub fn delay_lookups(&self, delay_us: u64, until_us: u64) {
        self.lock().network.name_server.delay(delay_us, until_us);
    }

    /// Gives a host a new IP address. Lookups return the old one until `stale_until_us`.
    pub fn renumber(&self, host: &str, stale_until_us: u64) {
        self.lock().network.name_server.renumber(host, stale_until_us);
    }

    #[must_use]
    pub fn resolve(&self, host: &str) -> Option<usize> {
        let state = self.state.lock();
        state.network.resolve(host).map(|place| state.index_at(place))
    }

    /// The link delivers nothing in this direction until [`Self::flow`]. Connections between
    /// machines break after three seconds.
    pub fn stall(&self, from: Node, to: Node) {
        let (from, to) = self.link(from, to);
        self.lock().network.stall(from, to);
    }

    /// The links from a machine to the others drop large packets, as after a wrong MTU. Each counts as stalled
    /// until [`Self::flow`].
    pub fn drop_large_packets(&self, from: usize) {
        let from = self.place(from);
        let mut state = self.lock();
        for to in (0..state.machines.len()).filter(|to| *to != from) {
            state.network.drop_large_packets(Node::Machine(from), Node::Machine(to));
        }
    }

    pub fn flow(&self, from: Node, to: Node) {
        let (from, to) = self.link(from, to);
        self.lock().network.flow(from, to);
    }

    #[must_use]
    pub fn stalled_links(&self) -> Vec<(Node, Node)> {
        let state = self.state.lock();
        let known = |node| match node {
            Node::Machine(place) => Node::Machine(state.index_at(place)),
            other => other,
        };
        state
            .network
            .stalled_links()
            .into_iter()
            .map(|(from, to)| (known(from), known(to)))
            .collect()
    }

    /// Breaks all connections between two nodes.
    pub fn reset(&self, one: Node, other: Node) {
        let (one, other) = self.link(one, other);
        self.lock().network.reset(one, other);
    }

    /// Connects to the client port of a machine as [`Node::Direct`]. `None` if the machine has no
    /// power.
    #[must_use]
    pub fn connect_directly(&self, machine: usize) -> Option<std::io::Result<MemoryStream>> {
        let machine = self.place(machine);
        let connected = self.lock().network.connect(Node::Direct, machine, KAFKA_PORT)?;
        Some(connected.map(|end| MemoryStream::new(&self.state, end)))
    }

    /// Calls an endpoint of the HTTP port, without the network. The receiver gets the status and
    /// the body, unless the broker does not serve.
    #[must_use]
    pub fn http_get(&self, machine: usize, path: &'static str) -> oneshot::Receiver<(u16, String)> {
        let machine = self.place(machine);
        let (sender, response) = oneshot::channel();
        let state = self.lock();
        let process = state.machines[machine].process.as_ref();
        let port = process.and_then(|it| Some((Arc::clone(&it.workers), it.monitor.clone()?)));
        drop(state);
        if let Some((workers, monitor)) = port {
            let request = async move { drop(sender.send(handle_get(monitor, path).await)) };
            workers.spawn("http", Box::pin(request));
        }
        response
    }

    /// Makes the connections of a client.
    #[must_use]
    pub fn dialer(&self) -> Dialer {
        Dialer::new(&self.state)
    }

    #[must_use]
    pub fn is_running(&self, machine: usize) -> bool {
        let machine = self.place(machine);
        self.state.lock().machines[machine].process.is_some()
    }

    /// The broker of a machine, once it serves. Do not keep it.
    #[must_use]
    pub fn broker(&self, machine: usize) -> Option<Arc<Broker>> {
        let machine = self.place(machine);
        self.state.lock().machines[machine].process.as_ref()?.broker.clone()
    }

    #[must_use]
    pub fn now_us(&self) -> u64 {
        let mut state = self.state.lock();
        state.follow_clock();
        state.now_us
    }

    /// A hash of all polls so far, with their times.
    #[must_use]
    pub fn history(&self) -> u64 {
        self.state.lock().trace.hash()
    }

    /// Gives the index and the name for clients to a new machine. Returns the new index of the old one.
    pub(crate) fn replace(&self, machine: usize) -> usize {
        let mut state = self.lock();
        let added = state.machines.len();
        let old = std::mem::replace(&mut state.places[machine], added);
        state.places.push(old);
        let wall_skew_ms = state.machines[old].wall_skew_ms;
        state.machines.push(Machine { wall_skew_ms, ..Machine::default() });
        state.network.set_host(&host(machine), Some(added));
        added
    }

    fn place(&self, machine: usize) -> usize {
        self.state.lock().places[machine]
    }

    fn link(&self, from: Node, to: Node) -> (Node, Node) {
        let place = |node| match node {
            Node::Machine(machine) => Node::Machine(self.place(machine)),
            other => other,
        };
        (place(from), place(to))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock_for_change(&self.state)
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        let machine_count = self.state.lock().machines.len();
        (0..machine_count).for_each(|machine| self.kill(machine));
    }
}

impl std::fmt::Debug for Simulation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Simulation").finish_non_exhaustive()
    }
}

/// The host name of a machine for clients.
#[must_use]
pub fn host(machine: usize) -> String {
    format!("broker-{}", machine + 1)
}

fn poll(task: &mut Task<Arc<dyn Thread>>) -> Poll<()> {
    let mut context = Context::from_waker(&task.waker);
    varve_runtime::enter(Arc::clone(&task.context) as _, || task.future.as_mut().poll(&mut context))
}

#[must_use]
pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").to_owned()
}
