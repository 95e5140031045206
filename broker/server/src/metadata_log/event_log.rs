//! The latest events, as far as this process has applied their entries. A start reads them again
//! from the entries after the last snapshot.

use std::collections::VecDeque;

use parking_lot::Mutex;
use varve_metadata::events::Event;

/// Older events are only in the log of the broker that was the controller then.
const EVENTS_MAX: usize = 10_000;

/// The lock guards the list; it is held while events are added or copied.
#[derive(Debug, Default)]
pub(crate) struct EventLog(Mutex<VecDeque<Event>>);

impl EventLog {
    pub(super) fn push(&self, event: Event) {
        let mut events = self.0.lock();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// The latest events that are wanted, oldest first.
    pub(crate) fn latest(
        &self,
        count_max: usize,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<Event> {
        let events = self.0.lock();
        let mut latest: Vec<_> =
            events.iter().rev().filter(|event| is_wanted(event)).take(count_max).cloned().collect();
        latest.reverse();
        latest
    }
}
