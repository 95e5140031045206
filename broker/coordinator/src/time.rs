//! The time of a coordinator, and its deadlines in one ordered set.
//!
//! A state machine receives the time with each input and never reads a clock.

use std::collections::BTreeSet;

use varve_protocol::vocabulary::TimestampMs;

/// A point of the monotonic clock, in milliseconds. Its origin is the caller's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub i64);

impl Millis {
    /// The point `ms` milliseconds later; a negative duration counts as none.
    #[must_use]
    pub fn after(self, ms: i64) -> Self {
        Self(self.0.saturating_add(ms.max(0)))
    }
}

/// Both clocks at one moment. Durations are measured on the monotonic clock, so a jump of the wall
/// clock expires nothing. Records contain the time of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock.
    pub monotonic: Millis,
    /// The wall clock.
    pub wall: TimestampMs,
}

/// The deadlines of one coordinator; `T` names what each is for.
///
/// Entries are hints. The owner of a deadline stores its current value, and ignores an entry that no
/// longer matches it. Moving a deadline, as each heartbeat does, therefore only writes a number.
#[derive(Debug)]
pub struct Timers<T> {
    entries: BTreeSet<(Millis, T)>,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { entries: BTreeSet::new() }
    }
}

impl<T: Ord> Timers<T> {
    pub fn arm(&mut self, at: Millis, timer: T) {
        self.entries.insert((at, timer));
    }

    /// The earliest entry.
    pub fn next(&self) -> Option<Millis> {
        self.entries.first().map(|(at, _)| *at)
    }

    /// Takes the earliest entry that is due.
    pub fn pop_due(&mut self, now: Millis) -> Option<(Millis, T)> {
        if self.next()? > now {
            return None;
        }
        self.entries.pop_first()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
