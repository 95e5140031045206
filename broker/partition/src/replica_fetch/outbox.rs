//! The partitions of a follower's session that have changed since the session last checked them.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::shard::Outbox;

/// Shards mark partitions, and the session drains the marks. A partition that changes several times
/// in between is marked once, and the session is woken once.
#[derive(Debug, Default)]
pub(crate) struct SessionOutbox {
    /// Guards the marks. Held to add a mark, or to drain them.
    marks: Mutex<Marks>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct Marks {
    slots: Vec<u32>,
    /// Indexed by slot: whether `slots` contains it.
    is_marked: Vec<bool>,
    /// The number of requests that arrived on the connection, and the number whose processing has
    /// begun. If more have arrived, the follower waits for the current response, so that the next
    /// one can begin.
    arrived: u64,
    begun: u64,
}

impl SessionOutbox {
    /// A request has arrived. The one that still waits needs its response now.
    pub(crate) fn on_request(&self) {
        self.marks.lock().arrived += 1;
        self.notify.notify_one();
    }

    /// The processing of the next request begins.
    pub(crate) fn begin(&self) {
        self.marks.lock().begun += 1;
    }

    /// Moves the marked slots to `into`. Returns whether another request has arrived, so that the
    /// current one needs its response now.
    pub(crate) fn drain(&self, into: &mut Vec<u32>) -> bool {
        let mut marks = self.marks.lock();
        let Marks { slots, is_marked, arrived, begun } = &mut *marks;
        for slot in slots.drain(..) {
            is_marked[slot as usize] = false;
            into.push(slot);
        }
        arrived > begun
    }

    /// Returns when there is a mark or a new request. It may also return without either.
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

impl Outbox for SessionOutbox {
    fn mark(&self, slot: u32) {
        let mut marks = self.marks.lock();
        let index = slot as usize;
        if marks.is_marked.len() <= index {
            marks.is_marked.resize(index + 1, false);
        }
        if !std::mem::replace(&mut marks.is_marked[index], true) {
            let is_first = marks.slots.is_empty();
            marks.slots.push(slot);
            drop(marks);
            if is_first {
                self.notify.notify_one();
            }
        }
    }
}
