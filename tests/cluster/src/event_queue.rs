//! A queue of future events.
#![allow(missing_docs, reason = "the simulator is the main user of this module")]

use std::collections::BTreeMap;

/// Events by their time in microseconds. Those of the same time keep their order.
#[derive(Debug)]
pub struct EventQueue<E> {
    events: BTreeMap<(u64, u64), E>,
    next_number: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self { events: BTreeMap::new(), next_number: 0 }
    }
}

impl<E> EventQueue<E> {
    pub fn push(&mut self, at_us: u64, event: E) {
        self.events.insert((at_us, self.next_number), event);
        self.next_number += 1;
    }

    /// The time of the next event.
    #[must_use]
    pub fn next_us(&self) -> Option<u64> {
        self.events.first_key_value().map(|((at_us, _), _)| *at_us)
    }

    /// Removes the next event, unless its time is after `now_us`.
    pub fn pop_due(&mut self, now_us: u64) -> Option<E> {
        let first = self.events.first_entry().filter(|first| first.key().0 <= now_us)?;
        Some(first.remove())
    }
}
