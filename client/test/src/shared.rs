//! The cluster and its clock, shared by the test, the clients' connections and the task that lets time pass.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::clock;
use crate::options::ClusterOptions;
use crate::spawn::spawn;
use crate::world::{ConnectionEvent, LinkId, World};

pub(crate) struct Shared {
    /// Never held across a wait.
    state: Mutex<State>,
    start: Instant,
    /// Notified after each action, because the next event may be an earlier one now.
    schedule_changed: Arc<Notify>,
    /// An assertion of a broker has failed, and the cluster has stopped.
    is_broken: Arc<AtomicBool>,
}

struct State {
    world: World,
    /// The senders of events to clients. Each queue is bounded by the requests that its client may have in flight.
    event_senders: BTreeMap<LinkId, mpsc::UnboundedSender<ConnectionEvent>>,
}

impl Shared {
    /// Creates the cluster, and starts the task that advances its time.
    pub(crate) fn start(options: ClusterOptions) -> Arc<Self> {
        let state = State { world: World::new(options), event_senders: BTreeMap::new() };
        let shared = Arc::new(Self {
            state: Mutex::new(state),
            start: clock::now(),
            schedule_changed: Arc::default(),
            is_broken: Arc::default(),
        });
        spawn(let_time_pass(Arc::downgrade(&shared)));
        shared
    }

    pub(crate) fn elapsed(&self) -> Duration {
        clock::now().duration_since(self.start)
    }

    /// Calls a function with the current state of the cluster.
    ///
    /// # Panics
    /// If an assertion of a broker has failed.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut World) -> T) -> T {
        assert!(!self.is_broken(), "a simulated broker has failed: see its panic above");
        let mut state = self.state.lock();
        self.run(&mut state.world);
        let result = act(&mut state.world);
        drop(state);
        self.schedule_changed.notify_one();
        result
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    pub(crate) fn has_machine(&self, index: usize) -> bool {
        index < self.state.lock().world.machines.len()
    }

    /// Connects a client to a machine.
    pub(crate) fn open_link(
        &self,
        machine: usize,
    ) -> (LinkId, mpsc::UnboundedReceiver<ConnectionEvent>) {
        let (event_sender, events) = mpsc::unbounded_channel();
        let mut state = self.state.lock();
        self.run(&mut state.world);
        let link = state.world.open_link(machine);
        state.event_senders.insert(link, event_sender);
        drop(state);
        self.schedule_changed.notify_one();
        (link, events)
    }

    /// A client's end of a connection is closed.
    pub(crate) fn close(&self, link: LinkId) {
        self.state.lock().event_senders.remove(&link);
        if !self.is_broken() {
            self.with(|world| world.close(link));
        }
    }

    /// Processes due events.
    fn run(&self, world: &mut World) {
        /// Stays if it is dropped by a panic.
        struct PanicGuard<'a>(&'a AtomicBool);
        impl Drop for PanicGuard<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let now_us = u64::try_from(self.elapsed().as_micros()).expect("a test is short");
        let guard = PanicGuard(&self.is_broken);
        world.run_until(now_us);
        std::mem::forget(guard);
    }

    /// Processes due events, delivers frames to clients, and returns the time of the next event.
    fn pass(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let State { world, event_senders } = &mut *state;
        self.run(world);
        for (link, events) in world.take_client_events() {
            if let Some(event_sender) = event_senders.get(&link) {
                // The client may have closed the connection.
                let _ = event_sender.send(events);
            }
        }
        world.next_us().map(|at_us| self.start + Duration::from_micros(at_us))
    }
}

async fn let_time_pass(shared: Weak<Shared>) {
    loop {
        let (next, schedule_changed) = {
            let Some(shared) = shared.upgrade() else { return };
            (shared.pass(), Arc::clone(&shared.schedule_changed))
        };
        // Brokers always have something to do later.
        let Some(next) = next else { return };
        tokio::select! {
            biased;
            () = schedule_changed.notified() => {}
            () = tokio::time::sleep_until(next) => {}
        }
    }
}
