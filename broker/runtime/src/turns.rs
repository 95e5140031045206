//! Keeps costly work of many clients from delaying everything else on the network workers.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use varve_budget::Owner;

use crate::clock;
use crate::fair_semaphore::{FairSemaphore, Permit};

/// After calls of this total duration, the caller yields to other tasks and keeps its place meanwhile.
const BUSY_MAX: Duration = Duration::from_micros(500);
/// A larger request takes several places of a [`CallQueue`].
const PLACE_BYTES: usize = 512 << 10;

/// Runs futures one step at a time, and their owners take turns. All other ready tasks run between
/// two steps. So a heartbeat waits for one step, not for a thousand. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Turns(FairSemaphore);

impl Turns {
    /// Allows this many steps at the same time.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self(FairSemaphore::new(count))
    }

    /// Runs `work`. It needs no turn while it waits.
    pub async fn run<F: Future>(&self, owner: Owner, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let turn = self.0.acquire(&owner).await;
            tokio::task::yield_now().await;
            let step = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            drop(turn);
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
    places: FairSemaphore,
    busy_ns: AtomicU64,
}

/// The right to one [`CallQueue::run`].
#[derive(Debug)]
pub struct Place {
    _permit: Permit,
    bytes: usize,
}

impl CallQueue {
    /// Other tasks wait for about `count` times half a millisecond, or for `count` longer calls.
    #[must_use]
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { places: FairSemaphore::new(count), busy_ns: AtomicU64::new(0) })
    }

    /// Waits for a place for a request of this size. Addresses take turns, because all clients
    /// without a login have one queue.
    pub async fn enter(&self, address: IpAddr, bytes: usize) -> Place {
        let permit =
            self.places.acquire_many(&Owner::of_address(address), Self::places_for(bytes)).await;
        Place { _permit: permit, bytes }
    }

    /// Like [`Self::enter`], if that would not wait.
    pub fn try_enter(&self, address: IpAddr, bytes: usize) -> Option<Place> {
        let permit =
            self.places.try_acquire_many(&Owner::of_address(address), Self::places_for(bytes))?;
        Some(Place { _permit: permit, bytes })
    }

    fn places_for(bytes: usize) -> usize {
        (bytes / PLACE_BYTES).max(1)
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
                turns.run(Owner::Unknown, async { done.fetch_add(1, Ordering::Relaxed) }).await;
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
            tasks.spawn("connection", async move {
                _ = queue.run(queue.enter([10, 0, 0, 1].into(), 0).await, call).await
            });
        }
        let seen = Arc::clone(&done);
        assert!(started(async move { seen.load(Ordering::Relaxed) }).await.unwrap() < 100);
        tasks.join_all().await;
        assert_eq!(done.load(Ordering::Relaxed), 200);
    }
}
