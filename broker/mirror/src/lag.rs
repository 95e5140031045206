//! How far a partition is behind its source, in records and in time.

use varve_protocol::vocabulary::{MonotonicMs, Offset};

/// Needs neither the timestamps of records nor the clock of the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    latest: Option<Sample>,
    /// The oldest sample that the mirror has not reached.
    awaited: Option<Sample>,
    /// The time of the newest sample that it has reached.
    reached_at: Option<MonotonicMs>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    end: Offset,
    at: MonotonicMs,
}

impl Lag {
    /// The source has reported its high watermark, and the mirror has committed up to `own_end`.
    pub fn on_source_end(&mut self, end: Offset, own_end: Offset, now: MonotonicMs) {
        self.reached_at = self.complete_at(own_end);
        self.latest = Some(Sample { end, at: now });
        self.awaited = self.awaited.filter(|sample| sample.end > own_end).or(self.latest);
    }

    #[must_use]
    pub fn source_end(&self) -> Option<Offset> {
        self.latest.map(|sample| sample.end)
    }

    /// A mirror that ends at `own_end` has all that its source had at this time.
    #[must_use]
    pub fn complete_at(&self, own_end: Offset) -> Option<MonotonicMs> {
        let reached =
            [self.latest, self.awaited].into_iter().flatten().find(|sample| sample.end <= own_end);
        reached.map(|sample| sample.at).max(self.reached_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_that_is_always_behind_has_a_bounded_lag() {
        let mut lag = Lag::default();
        lag.on_source_end(Offset(10), Offset(0), MonotonicMs(0));
        assert_eq!(lag.complete_at(Offset(9)), None);
        for step in 1..100 {
            lag.on_source_end(Offset(10 + step), Offset(8 + step), MonotonicMs(step));
        }
        assert_eq!(lag.complete_at(Offset(107)), Some(MonotonicMs(96)));
        assert_eq!(lag.complete_at(Offset(109)), Some(MonotonicMs(99)));
    }
}
