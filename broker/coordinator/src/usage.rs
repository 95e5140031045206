//! What the state of clients occupies in the coordinators of one kind.

use varve_protocol::vocabulary::MonotonicMs;

/// A state that has grown by this much, and by a quarter, is counted again.
const RECOUNT_BYTES: usize = 64 << 10;
/// A state is counted again at most this often because it seems too large.
const RECOUNT_INTERVAL_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Groups, or transactional IDs.
    pub entries: usize,
    pub bytes: usize,
    /// The members whose heartbeat interval the coordinators choose.
    pub members: usize,
}

impl Usage {
    /// This sum after one of its parts has changed.
    #[must_use]
    pub fn replacing(self, old: Self, new: Self) -> Self {
        Self {
            entries: self.entries + new.entries - old.entries,
            bytes: self.bytes + new.bytes - old.bytes,
            members: self.members + new.members - old.members,
        }
    }
}

/// An upper estimate of the bytes of one state machine. Requests add to it, and the machine counts
/// its whole state from time to time. So no code that removes state can forget to subtract it.
#[derive(Debug, Default)]
pub(crate) struct ByteEstimate {
    counted: usize,
    added: usize,
    counted_at: Option<MonotonicMs>,
    /// Of the broker's other coordinators of this kind, which share the limits.
    pub(crate) elsewhere: Usage,
}

impl ByteEstimate {
    pub(crate) fn bytes(&self) -> usize {
        self.counted + self.added
    }

    /// Adds `growth` if all coordinators stay within `bytes_max`. `count` visits the whole state.
    pub(crate) fn try_add(
        &mut self,
        growth: usize,
        bytes_max: usize,
        now: MonotonicMs,
        count: impl FnOnce() -> usize,
    ) -> bool {
        let fits = |usage: &Self| {
            growth == 0 || usage.bytes() + usage.elsewhere.bytes + growth <= bytes_max
        };
        let is_old = self.counted_at.is_none_or(|at| now - at >= RECOUNT_INTERVAL_MS);
        if self.added > RECOUNT_BYTES + self.counted / 4 || (!fits(self) && is_old) {
            self.set(now, count());
        }
        let fits = fits(self);
        self.added += if fits { growth } else { 0 };
        fits
    }

    pub(crate) fn set(&mut self, now: MonotonicMs, bytes: usize) {
        self.counted = bytes;
        self.added = 0;
        self.counted_at = Some(now);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { elsewhere: self.elsewhere, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_state_makes_room_and_known_state_needs_none() {
        let mut estimate = ByteEstimate::default();
        estimate.elsewhere.bytes = 100;
        let mut add =
            |growth, now_ms, state| estimate.try_add(growth, 1_000, MonotonicMs(now_ms), || state);
        assert!(add(900, 0, 0));
        assert!(!add(1, 0, 900));
        assert!(add(0, 0, 900));
        assert!(!add(1, RECOUNT_INTERVAL_MS - 1, 0));
        assert!(add(900, RECOUNT_INTERVAL_MS, 0));
    }
}
