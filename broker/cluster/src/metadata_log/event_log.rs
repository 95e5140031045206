//! The latest events, as far as this process has applied their entries. A start reads them again
//! from the entries after the last snapshot.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use varve_metadata::events::Event;

/// Older events are only in the log of the broker that was the controller then.
const EVENTS_MAX: usize = 10_000;

/// Records the changes that this broker commits as the controller.
pub trait EventAudit: std::fmt::Debug + Send + Sync {
    fn on_committed(&self, event: &Event);
}

#[derive(Debug, Default)]
pub struct EventLog {
    /// Held while events are added or copied.
    events: Mutex<VecDeque<Event>>,
    audit: OnceLock<Arc<dyn EventAudit>>,
}

impl EventLog {
    /// From now on, the audit log gets the changes that this broker makes for clients.
    pub fn attach(&self, audit: Arc<dyn EventAudit>) {
        self.audit.get_or_init(|| audit);
    }

    /// On the controller: an event is committed.
    pub(super) fn audit(&self, event: &Event) {
        self.audit.get().inspect(|audit| audit.on_committed(event));
    }

    pub(super) fn push(&self, event: Event) {
        let mut events = self.events.lock();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }

    pub(super) fn clear(&self) {
        self.events.lock().clear();
    }

    /// The latest events that are wanted, oldest first.
    pub fn latest(&self, count_max: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        let events = self.events.lock();
        let mut latest: Vec<_> =
            events.iter().rev().filter(|event| is_wanted(event)).take(count_max).cloned().collect();
        latest.reverse();
        latest
    }
}
