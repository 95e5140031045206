//! The [`Environment`] of a simulated process.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::{
    Acceptor, BoxFuture, Environment, Executor, Job, Resources, Socket, ThreadKind,
};
use varve_storage::{DataDir, DataDirError, SimDisk};

use super::state::{
    Exit, Process, SharedState, State, Thread, WALL_MS, drop_tasks, lock_for_change,
};
use super::stream::{MemoryPort, connect, sleep};
use crate::network::Node;
use crate::scheduler::{Task, ThreadId};

/// A thread of a process, or its network workers.
#[derive(Clone)]
pub(super) struct SimThread {
    state: SharedState,
    id: ThreadId,
    run: u64,
    /// Whether this is one thread. The workers are many, so one sync does not block them.
    is_dedicated: bool,
    started: Instant,
    disk: SimDisk,
}

impl SimThread {
    /// The workers of a process that starts now.
    pub(super) fn main(
        shared: &SharedState,
        state: &mut State,
        machine: usize,
        disk: SimDisk,
    ) -> Self {
        state.next_thread += 1;
        Self {
            state: Arc::clone(shared),
            id: ThreadId { machine, number: state.next_thread },
            run: state.machines[machine].run,
            is_dedicated: false,
            // Whole milliseconds, so that the uptime changes when tokio's timers expire.
            started: state.origin.into_std() + Duration::from_millis(state.now_us / 1_000),
            disk,
        }
    }

    /// Does nothing if the process has ended.
    pub(super) fn with_process(&self, change: impl FnOnce(&mut Process)) {
        let machine = &mut self.state.lock().machines[self.id.machine];
        machine.process.as_mut().filter(|_| machine.run == self.run).map(change);
    }

    pub(super) fn end_process(&self, exit: Exit) {
        self.with_process(|process| process.exit = Some(exit));
    }

    fn spawn_delayed(&self, name: &'static str, future: BoxFuture<()>, delay_us: Option<u64>) {
        let mut state = self.state.lock();
        let machine = &state.machines[self.id.machine];
        if machine.run != self.run || machine.process.is_none() {
            // The future is dropped after the lock.
            return;
        }
        let by_name = state.timing.task_delays_us.iter().find(|(known, _)| *known == name);
        let delay_us = delay_us.or(by_name.map(|(_, delay_us)| *delay_us)).unwrap_or(0);
        let task = Task {
            name,
            future,
            waker: Waker::noop().clone(),
            context: Arc::new(self.clone()) as _,
        };
        state.scheduler.spawn(self.id, delay_us, task);
    }
}

impl Thread for SimThread {
    fn id(&self) -> ThreadId {
        self.id
    }

    fn is_dedicated(&self) -> bool {
        self.is_dedicated
    }

    fn sync_count(&self) -> u64 {
        self.disk.counts().syncs
    }
}

impl Environment for SimThread {
    fn now(&self) -> Instant {
        let state = self.state.lock();
        state.origin.into_std() + Duration::from_micros(state.now_us)
    }

    fn started(&self) -> Instant {
        self.started
    }

    fn wall(&self) -> TimestampMs {
        let state = self.state.lock();
        let now_ms = i64::try_from(state.now_us / 1_000).expect("a test is short");
        TimestampMs(WALL_MS + now_ms + state.machines[self.id.machine].wall_skew_ms)
    }

    fn random(&self) -> u64 {
        self.state.lock().random.draw()
    }

    fn executor(&self) -> Arc<dyn Executor> {
        Arc::new(self.clone())
    }

    fn start_thread(&self, _: &str, _: ThreadKind) -> io::Result<Arc<dyn Executor>> {
        let mut state = self.state.lock();
        state.next_thread += 1;
        let id = ThreadId { number: state.next_thread, ..self.id };
        Ok(Arc::new(Self { id, is_dedicated: true, ..self.clone() }))
    }

    fn disk_latency(&self) -> Option<BoxFuture<()>> {
        let mut state = self.state.lock();
        let now_us = state.now_us;
        let until_us = now_us
            + state.draw_sync_us(self.id.machine, 1)
            + state.sync_delay_us(self.id.machine, 1);
        state.scheduler.block(self.id, now_us, until_us);
        let mut has_yielded = false;
        Some(Box::pin(std::future::poll_fn(move |context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })))
    }

    fn lock_data_dir(
        &self,
        path: &Path,
        shard_count: u32,
        newest: ClusterVersion,
    ) -> Result<DataDir, DataDirError> {
        DataDir::open(self.disk.clone().into(), path, shard_count, newest)
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>> {
        Ok(Box::new(MemoryPort::open(&self.state, self.id.machine, address)?))
    }

    fn look_up(&self, host: &str, reply: varve_dns::Reply) {
        let state = Arc::clone(&self.state);
        let now_us = lock_for_change(&state).now_us;
        let (delay_us, ip) = state.lock().network.name_server.look_up(host, now_us);
        let answer =
            ip.map(|ip| vec![SocketAddr::new(ip, 0)]).ok_or(io::ErrorKind::TimedOut.into());
        if delay_us == 0 {
            return reply.send(answer);
        }
        let answering = async move {
            sleep(&state, delay_us).await;
            reply.send(answer);
        };
        self.spawn("lookup", Box::pin(answering));
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Socket>> {
        let state = Arc::clone(&self.state);
        let from = Node::Machine(self.id.machine);
        let host = state.lock().network.name_server.host_at(address.ip()).map(str::to_owned);
        Box::pin(async move {
            let stream = connect(&state, from, host.as_deref(), address.port()).await?;
            Ok(Socket::Memory(Box::new(stream)))
        })
    }

    fn resources(&self) -> Resources {
        Resources { processors: 2, open_files_max: 65_536 }
    }

    fn exit(&self) {
        self.end_process(Exit::Failed);
    }

    /// The simulation catches the panic.
    fn abort(&self) {}
}

impl Executor for SimThread {
    fn spawn(&self, name: &'static str, task: BoxFuture<()>) {
        self.spawn_delayed(name, task, None);
    }

    fn spawn_blocking(&self, job: Job) {
        let mut state = self.state.lock();
        state.next_thread += 1;
        let thread = Self { id: ThreadId { number: state.next_thread, ..self.id }, ..self.clone() };
        let (now_us, delay_us) = (state.now_us, state.timing.sync_us);
        let slow_until_us = state.machines[self.id.machine].slow_until_us;
        // Some jobs hang for as long as the disk is slow.
        if slow_until_us > now_us && state.random.one_in(2) {
            state.scheduler.block(thread.id, now_us, slow_until_us);
        }
        drop(state);
        thread.spawn_delayed("blocking job", Box::pin(async move { job() }), Some(delay_us));
    }

    fn stop(&self) {
        let tasks = self.state.lock().scheduler.remove(|thread| thread == self.id);
        drop_tasks(tasks);
    }
}

impl std::fmt::Debug for SimThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}
