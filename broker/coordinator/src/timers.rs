//! The deadlines of a coordinator, in one ordered set.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::MonotonicMs;

/// The deadlines of one coordinator; `T` names what each is for.
///
/// Entries are hints. The owner of a deadline stores its current value, and ignores an entry that no
/// longer matches it. Moving a deadline, as each heartbeat does, therefore only writes a number.
#[derive(Debug)]
pub struct Timers<T> {
    entries: BTreeSet<(MonotonicMs, T)>,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { entries: BTreeSet::new() }
    }
}

impl<T: Ord> Timers<T> {
    pub fn arm(&mut self, at: MonotonicMs, timer: T) {
        self.entries.insert((at, timer));
    }

    pub fn cancel(&mut self, at: MonotonicMs, timer: T) {
        self.entries.remove(&(at, timer));
    }

    /// The earliest entry.
    pub fn next(&self) -> Option<MonotonicMs> {
        self.entries.first().map(|(at, _)| *at)
    }

    /// Takes the earliest entry that is due.
    pub fn pop_due(&mut self, now: MonotonicMs) -> Option<(MonotonicMs, T)> {
        if self.next()? > now {
            return None;
        }
        self.entries.pop_first()
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(MonotonicMs, &T) -> bool) {
        self.entries.retain(|(at, timer)| is_kept(*at, timer));
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
