//! A value that many tasks can watch. Like tokio's `watch`, but it wakes tasks in the order in
//! which they started to wait. tokio wakes them in random order, which would make runs in virtual
//! time irreproducible.

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use std::sync::Arc;
use tokio::sync::Notify;

/// Changes the value.
#[derive(Debug)]
pub(crate) struct Sender<T> {
    channel: Arc<Channel<T>>,
}

/// Follows the value.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    channel: Arc<Channel<T>>,
    /// The version that this receiver has seen.
    seen: u64,
}

/// The sender was dropped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Closed;

#[derive(Debug)]
struct Channel<T> {
    /// Read and written in passing, never across a wait.
    state: RwLock<State<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<T> {
    value: T,
    version: u64,
    is_closed: bool,
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        let state = RwLock::new(State { value, version: 0, is_closed: false });
        Sender { channel: Arc::new(Channel { state, changed: Notify::new() }) }
    }

    /// Follows the value from now on.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        let seen = self.channel.state.read().version;
        Receiver { channel: Arc::clone(&self.channel), seen }
    }

    /// The value; not to be held for long.
    pub(crate) fn borrow(&self) -> MappedRwLockReadGuard<'_, T> {
        RwLockReadGuard::map(self.channel.state.read(), |state| &state.value)
    }

    /// Changes the value and notifies all receivers.
    pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Changes the value, and notifies all receivers if `modify` returns true. Returns its result.
    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut state = self.channel.state.write();
        let has_changed = modify(&mut state.value);
        if has_changed {
            state.version += 1;
            drop(state);
            self.channel.changed.notify_waiters();
        }
        has_changed
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.channel.state.write().is_closed = true;
        self.channel.changed.notify_waiters();
    }
}

impl<T> Receiver<T> {
    /// The value, which counts as seen; not to be held for long.
    pub(crate) fn borrow_and_update(&mut self) -> MappedRwLockReadGuard<'_, T> {
        let state = self.channel.state.read();
        self.seen = state.version;
        RwLockReadGuard::map(state, |state| &state.value)
    }

    /// Counts the value as seen.
    pub(crate) fn mark_seen(&mut self) {
        self.seen = self.channel.state.read().version;
    }

    /// Waits until there is a value that was not seen, which counts as seen then. Cancel-safe.
    ///
    /// # Errors
    /// [`Closed`] if the sender is gone.
    pub(crate) async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            // It receives every change from here on, also before it is polled.
            let changed = self.channel.changed.notified();
            {
                let state = self.channel.state.read();
                if state.version != self.seen {
                    self.seen = state.version;
                    return Ok(());
                }
                if state.is_closed {
                    return Err(Closed);
                }
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn poll(future: &mut (impl Future<Output = Result<(), Closed>> + Unpin)) -> Poll<bool> {
        let mut context = Context::from_waker(Waker::noop());
        pin!(future).poll(&mut context).map(|changed| changed.is_ok())
    }

    #[test]
    fn every_change_is_received_once() {
        let sender = Sender::new(0);
        let mut receiver = sender.subscribe();
        {
            let mut changed = pin!(receiver.changed());
            assert_eq!(poll(&mut changed), Poll::Pending);
            assert!(!sender.send_if_modified(|_| false));
            assert_eq!(poll(&mut changed), Poll::Pending, "nothing changed");
            sender.send_modify(|value| *value = 7);
            assert_eq!(poll(&mut changed), Poll::Ready(true));
        }
        assert_eq!(poll(&mut pin!(receiver.changed())), Poll::Pending, "it was received");
        sender.send_modify(|value| *value = 8);
        assert_eq!(*receiver.borrow_and_update(), 8);
        assert_eq!(poll(&mut pin!(receiver.changed())), Poll::Pending, "it was seen");
        drop(sender);
        assert_eq!(poll(&mut pin!(receiver.changed())), Poll::Ready(false));
    }
}
