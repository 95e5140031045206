//! Keeps costly work of many clients from delaying everything else on the network workers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::clock;

/// After calls of this total duration, the caller yields to other tasks and keeps its place meanwhile.
const BUSY_MAX: Duration = Duration::from_micros(500);
/// A larger request takes several places of a [`CallQueue`].
const PLACE_BYTES: usize = 512 << 10;

/// Runs futures one step at a time, in the order in which they become ready. All other ready tasks
/// run between two steps. So a heartbeat waits for one step, not for a thousand. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Semaphore>);

/// The queue of one user before [`Turns`]. Its steps take turns with those of other users, however
/// many it has.
#[derive(Debug)]
pub struct TurnQueue(Semaphore);

impl TurnQueue {
    /// Lets this many steps wait for a turn at the same time.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self(Semaphore::new(count.max(1)))
    }
}

impl Turns {
    /// Allows this many steps at the same time.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self(Arc::new(Semaphore::new(count.max(1))))
    }

    /// Runs `work`. It needs no turn while it waits.
    pub async fn run<F: Future>(&self, work: F) -> F::Output {
        self.run_after(None, work).await
    }

    /// Like [`Self::run`], but each step passes `queue` first.
    pub async fn run_after<F: Future>(&self, queue: Option<&TurnQueue>, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let place = match queue {
                Some(queue) => Some(queue.0.acquire().await),
                None => None,
            };
            let turn = self.0.acquire().await;
            tokio::task::yield_now().await;
            let step = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            drop((turn, place));
            if let Poll::Ready(output) = step {
                return output;
            }
            // `work` has registered the waker of this task.
            let mut is_woken = false;
            poll_fn(|_| {
                if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
    }
}

/// Limits how long the calls of one user delay other tasks, however many connections it has. Unlike
/// with [`Turns`], a call waits for nothing until the user has used up all its places.
#[derive(Debug)]
pub struct CallQueue {
    places: Arc<Semaphore>,
    count: usize,
    busy_ns: AtomicU64,
}

/// The right to one [`CallQueue::run`].
#[derive(Debug)]
pub struct Place {
    _permit: OwnedSemaphorePermit,
    bytes: usize,
}

impl CallQueue {
    /// Other tasks wait for about `count` times half a millisecond, or for `count` longer calls.
    #[must_use]
    pub fn new(count: usize) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(count.max(1)));
        Arc::new(Self { places, count: count.max(1), busy_ns: AtomicU64::new(0) })
    }

    /// Waits for a place for a request of this size.
    pub async fn enter(&self, bytes: usize) -> Place {
        let permit = Arc::clone(&self.places).acquire_many_owned(self.places_for(bytes)).await;
        Place { _permit: permit.expect("the semaphore is never closed"), bytes }
    }

    /// Like [`Self::enter`], if that would not wait.
    pub fn try_enter(&self, bytes: usize) -> Option<Place> {
        let permit = Arc::clone(&self.places).try_acquire_many_owned(self.places_for(bytes));
        Some(Place { _permit: permit.ok()?, bytes })
    }

    fn places_for(&self, bytes: usize) -> u32 {
        (bytes / PLACE_BYTES).clamp(1, self.count) as u32
    }

    /// Receiving the request counts as a nanosecond for each of its bytes.
    pub async fn run<T>(&self, place: Place, call: impl FnOnce() -> T) -> T {
        let began = clock::now();
        let output = call();
        let took_ns = clock::since(began).min(BUSY_MAX).as_nanos() as u64 + place.bytes as u64;
        let busy_ns = self.busy_ns.fetch_add(took_ns, Ordering::Relaxed) + took_ns;
        if Duration::from_nanos(busy_ns) >= BUSY_MAX {
            self.busy_ns.store(0, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
        drop(place);
        output
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::spawn::{Tasks, started};

    #[tokio::test]
    async fn another_task_does_not_wait_for_the_queue() {
        let turns = Turns::new(1);
        let done = Arc::new(AtomicUsize::new(0));
        let mut tasks = Tasks::new();
        for _ in 0..100 {
            let turns = turns.clone();
            let done = Arc::clone(&done);
            tasks.spawn("costly", async move {
                turns.run(async { done.fetch_add(1, Ordering::Relaxed) }).await;
            });
        }
        let seen = Arc::clone(&done);
        assert!(started(async move { seen.load(Ordering::Relaxed) }).await.unwrap() < 10);
        tasks.join_all().await;
        assert_eq!(done.load(Ordering::Relaxed), 100);
    }

    /// Regression: a heartbeat waited for a call on each of a thousand connections, and the broker was fenced.
    #[tokio::test]
    async fn another_task_does_not_wait_for_the_calls_of_all_connections() {
        let queue = CallQueue::new(4);
        let done = Arc::new(AtomicUsize::new(0));
        let mut tasks = Tasks::new();
        for _ in 0..200 {
            let queue = Arc::clone(&queue);
            let done = Arc::clone(&done);
            let call = move || {
                // Blocks the thread, as decoding a request does.
                std::thread::sleep(BUSY_MAX / 4);
                done.fetch_add(1, Ordering::Relaxed)
            };
            tasks.spawn(
                "connection",
                async move { _ = queue.run(queue.enter(0).await, call).await },
            );
        }
        let seen = Arc::clone(&done);
        assert!(started(async move { seen.load(Ordering::Relaxed) }).await.unwrap() < 100);
        tasks.join_all().await;
        assert_eq!(done.load(Ordering::Relaxed), 200);
    }
}
