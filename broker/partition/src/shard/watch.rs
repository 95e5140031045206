//! Reports changes of partitions to the tasks that wait for them.
//!
//! A task can watch any number of partitions. It identifies each of them by a number, its slot. A
//! watch reports only the next change. Watch a partition before you read it, so that no later change
//! is missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A task that waits for changes.
#[derive(Debug, Default)]
pub struct Waiter {
    /// Guards the slots of the partitions that have changed. Bounded by the number of watched
    /// partitions.
    changed: Mutex<Vec<u64>>,
    notify: Notify,
    is_cancelled: AtomicBool,
}

impl Waiter {
    /// Returns the slots of the partitions that have changed since the last call.
    pub fn take_changed(&self) -> Vec<u64> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Returns when a partition has changed since [`Self::take_changed`]. It may also return without
    /// a change.
    pub async fn woken(&self) {
        self.notify.notified().await;
    }

    /// Whether the task must stop waiting. Check it after [`Self::woken`].
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Acquire)
    }

    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    fn wake(&self, slot: u64) {
        self.changed.lock().push(slot);
        self.notify.notify_one();
    }
}

/// The waiters of one partition.
#[derive(Debug, Default)]
pub struct Watch {
    /// Guards the waiters. Bounded by the number of connections and fetch sessions.
    waiters: Arc<Mutex<Waiters>>,
}

#[derive(Debug, Default)]
struct Waiters {
    /// Indexed by the key of the [`WatchGuard`]. A waiter is removed when it is woken.
    by_key: Vec<Option<(Arc<Waiter>, u64)>>,
    /// The keys that are not in use.
    free: Vec<usize>,
}

impl Watch {
    /// Reports `slot` to `waiter` at the next change. Dropping the result cancels this.
    pub fn add(&self, waiter: &Arc<Waiter>, slot: u64) -> WatchGuard {
        let mut waiters = self.waiters.lock();
        let key = waiters.free.pop().unwrap_or_else(|| {
            waiters.by_key.push(None);
            waiters.by_key.len() - 1
        });
        waiters.by_key[key] = Some((Arc::clone(waiter), slot));
        WatchGuard { waiters: Arc::clone(&self.waiters), key }
    }

    /// Whether there may be a waiter.
    pub(crate) fn is_used(&self) -> bool {
        !self.waiters.lock().by_key.is_empty()
    }

    /// Wakes all waiters. Publish the new state before this call.
    pub fn wake(&self) {
        for (waiter, slot) in self.waiters.lock().by_key.iter_mut().filter_map(Option::take) {
            waiter.wake(slot);
        }
    }
}

/// A waiter that is registered with a partition. Dropping this value removes it.
#[derive(Debug)]
pub struct WatchGuard {
    waiters: Arc<Mutex<Waiters>>,
    key: usize,
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        let mut waiters = self.waiters.lock();
        waiters.by_key[self.key] = None;
        waiters.free.push(self.key);
        if waiters.free.len() == waiters.by_key.len() {
            // Otherwise every wake-up would visit the unused keys of an earlier peak.
            waiters.by_key.clear();
            waiters.free.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_reports_one_change() {
        let watch = Watch::default();
        let waiter = Arc::default();
        let _first = watch.add(&waiter, 7);
        let _second = watch.add(&waiter, 8);
        watch.wake();
        watch.wake();
        assert_eq!(waiter.take_changed(), [7, 8]);
        let _third = watch.add(&waiter, 7);
        watch.wake();
        assert_eq!(waiter.take_changed(), [7]);
    }

    #[test]
    fn a_dropped_watch_reports_nothing() {
        let watch = Watch::default();
        let waiter = Arc::default();
        let first = watch.add(&waiter, 1);
        watch.wake();
        let second = watch.add(&waiter, 2);
        let third = watch.add(&waiter, 3);
        drop((first, second));
        watch.wake();
        assert_eq!(waiter.take_changed(), [1, 3]);
        drop(third);
        assert!(watch.waiters.lock().by_key.is_empty(), "an unused watch keeps no keys");
    }
}
