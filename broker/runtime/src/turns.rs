//! Keeps costly work of many clients from delaying everything else on the network workers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Semaphore;

/// Runs futures one step at a time, in the order in which they become ready. All other ready tasks
/// run between two steps. So a heartbeat waits for one step, not for a thousand. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Semaphore>);

/// The queue of one user before [`Turns`]. Its steps take turns with those of other users, however
/// many it has. The default is no queue.
#[derive(Debug, Default)]
pub struct TurnQueue(Option<Semaphore>);

impl TurnQueue {
    /// Lets this many steps wait for a turn at the same time.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self(Some(Semaphore::new(count.max(1))))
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
        self.run_after(&TurnQueue::default(), work).await
    }

    /// Like [`Self::run`], but each step passes `queue` first.
    pub async fn run_after<F: Future>(&self, queue: &TurnQueue, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let place = match &queue.0 {
                Some(places) => Some(places.acquire().await),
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::spawn::{Tasks, started};

    #[tokio::test]
    async fn another_task_does_not_wait_for_the_queue() {
        let (turns, done, mut tasks) = (Turns::new(1), Arc::new(AtomicUsize::new(0)), Tasks::new());
        for _ in 0..100 {
            let (turns, done) = (turns.clone(), Arc::clone(&done));
            tasks.spawn("costly", async move {
                turns.run(async { done.fetch_add(1, Ordering::Relaxed) }).await;
            });
        }
        let seen = Arc::clone(&done);
        assert!(started(async move { seen.load(Ordering::Relaxed) }).await.unwrap() < 10);
        tasks.join_all().await;
        assert_eq!(done.load(Ordering::Relaxed), 100);
    }
}
