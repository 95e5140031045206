//! Decides which task runs next. It does not poll them.
//!
//! A random ready task runs next. Tasks that were woken together are sorted first, because tokio's
//! `watch` wakes them in an order that no seed controls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;
use varve_runtime::BoxFuture;

use crate::event_queue::EventQueue;
use crate::random::Random;

/// A simulated thread. Each has its own number, also after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ThreadId {
    pub(crate) machine: usize,
    pub(crate) number: u64,
}

pub(crate) struct Task<C> {
    pub(crate) name: &'static str,
    pub(crate) future: BoxFuture<()>,
    pub(crate) waker: Waker,
    /// What the task runs in.
    pub(crate) context: C,
}

struct Slot<C> {
    thread: ThreadId,
    /// The average time from a wake-up to the poll.
    delay_us: u64,
    is_scheduled: bool,
    /// `None` while the task runs.
    task: Option<Task<C>>,
}

enum Event {
    Ready(u64),
    Wake(Waker),
}

/// The tasks that were woken since the scheduler looked last.
#[derive(Debug, Default)]
pub(crate) struct Woken {
    tasks: Vec<u64>,
    /// The tokio task that steps the simulation, while it waits.
    pub(crate) driver: Option<Waker>,
}

struct TaskWaker {
    task: u64,
    woken: Arc<Mutex<Woken>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut woken = self.woken.lock();
        woken.tasks.push(self.task);
        woken.driver.take().into_iter().for_each(Waker::wake);
    }
}

pub(crate) struct Scheduler<C> {
    random: Random,
    slots: BTreeMap<u64, Slot<C>>,
    next_task: u64,
    pub(crate) woken: Arc<Mutex<Woken>>,
    ready: Vec<u64>,
    events: EventQueue<Event>,
    /// By thread number: the time until which the thread waits for its disk.
    blocked_until_us: BTreeMap<u64, u64>,
    paused_machines: BTreeSet<usize>,
    /// The ready tasks of paused machines.
    paused_tasks: Vec<u64>,
}

impl<C> Scheduler<C> {
    pub(crate) fn new(random: Random) -> Self {
        Self {
            random,
            slots: BTreeMap::new(),
            next_task: 0,
            woken: Arc::default(),
            ready: Vec::new(),
            events: EventQueue::default(),
            blocked_until_us: BTreeMap::new(),
            paused_machines: BTreeSet::new(),
            paused_tasks: Vec::new(),
        }
    }

    /// Adds a task that runs about `delay_us` after each wake-up.
    pub(crate) fn spawn(&mut self, thread: ThreadId, delay_us: u64, mut task: Task<C>) {
        let id = self.next_task;
        self.next_task += 1;
        task.waker = Arc::new(TaskWaker { task: id, woken: Arc::clone(&self.woken) }).into();
        task.waker.wake_by_ref();
        self.slots.insert(id, Slot { thread, delay_us, is_scheduled: false, task: Some(task) });
    }

    /// Schedules the woken tasks, for `at_us` at the earliest.
    pub(crate) fn schedule_woken(&mut self, now_us: u64, at_us: u64) {
        let mut woken = self.woken.lock();
        woken.tasks.sort_unstable();
        for id in woken.tasks.drain(..) {
            let Some(slot) = self.slots.get_mut(&id) else { continue };
            if std::mem::replace(&mut slot.is_scheduled, true) {
                continue;
            }
            let delay_us = if slot.delay_us == 0 { 0 } else { self.random.skewed(slot.delay_us) };
            match at_us + delay_us {
                at_us if at_us > now_us => self.events.push(at_us, Event::Ready(id)),
                _ => self.ready.push(id),
            }
        }
    }

    pub(crate) fn wake_at(&mut self, at_us: u64, waker: Waker) {
        self.events.push(at_us, Event::Wake(waker));
    }

    pub(crate) fn next_event_us(&self) -> Option<u64> {
        self.events.next_us()
    }

    pub(crate) fn advance(&mut self, now_us: u64) {
        while let Some(event) = self.events.pop_due(now_us) {
            match event {
                Event::Ready(id) => self.ready.push(id),
                Event::Wake(waker) => waker.wake(),
            }
        }
    }

    /// Takes the next task that can run. The caller polls it, and then calls [`Self::put_back`].
    pub(crate) fn take_ready(&mut self, now_us: u64) -> Option<(u64, Task<C>)> {
        while !self.ready.is_empty() {
            let id = self.ready.swap_remove(self.random.index(self.ready.len()));
            let Some(slot) = self.slots.get_mut(&id) else { continue };
            let until_us = self.blocked_until_us.get(&slot.thread.number).copied().unwrap_or(0);
            if self.paused_machines.contains(&slot.thread.machine) {
                self.paused_tasks.push(id);
            } else if until_us > now_us {
                self.events.push(until_us, Event::Ready(id));
            } else {
                slot.is_scheduled = false;
                return slot.task.take().map(|task| (id, task));
            }
        }
        None
    }

    /// Takes the tasks of a machine with this name that are woken or scheduled.
    pub(crate) fn take_named(&mut self, machine: usize, name: &str) -> Vec<Task<C>> {
        let slots = self.slots.values_mut();
        let own = slots.filter(|slot| slot.thread.machine == machine && slot.is_scheduled);
        own.filter_map(|slot| slot.task.take_if(|task| task.name == name)).collect()
    }

    /// Returns the task if it is complete, or was removed while it ran.
    pub(crate) fn put_back(&mut self, id: u64, task: Task<C>, is_done: bool) -> Option<Task<C>> {
        if is_done {
            self.slots.remove(&id);
        }
        match self.slots.get_mut(&id) {
            Some(slot) => slot.task.replace(task),
            None => Some(task),
        }
    }

    /// Removes and returns the tasks of some threads.
    pub(crate) fn remove(&mut self, is_ended: impl Fn(ThreadId) -> bool) -> Vec<Task<C>> {
        let ended = self.slots.extract_if(.., |_, slot| is_ended(slot.thread));
        ended.filter_map(|(_, slot)| slot.task).collect()
    }

    pub(crate) fn block(&mut self, thread: ThreadId, now_us: u64, until_us: u64) {
        self.blocked_until_us.retain(|_, until_us| *until_us > now_us);
        let known = self.blocked_until_us.entry(thread.number).or_default();
        *known = until_us.max(*known);
    }

    pub(crate) fn pause(&mut self, machine: usize) {
        self.paused_machines.insert(machine);
    }

    pub(crate) fn resume(&mut self, machine: usize) {
        self.paused_machines.remove(&machine);
        self.ready.append(&mut self.paused_tasks);
    }
}
