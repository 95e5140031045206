//! The log positions of one replica, and their order.

use varve_protocol::vocabulary::Offset;
use varve_sabotage::{self as sabotage, Sabotage};

/// The log positions of one replica. All ends are exclusive.
///
/// Invariant: `log_start <= last_stable <= high_watermark <= durable_end <= log_end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Positions {
    /// The first offset that may be read.
    pub log_start: Offset,
    /// Every transaction with records below this offset has ended, and its marker is committed.
    /// `read_committed` consumers read up to here.
    pub last_stable: Offset,
    /// Everything below is durable on every in-sync replica; consumers read up to here.
    pub high_watermark: Offset,
    /// Everything below is on this replica's stable storage, or in its page cache if the topic
    /// caches writes.
    pub durable_end: Offset,
    /// The offset that the next record gets.
    pub log_end: Offset,
}

impl Positions {
    /// A replica whose whole log is durable, and whose high watermark is known up to
    /// `high_watermark`. There are no open transactions below it.
    ///
    /// # Panics
    /// If the inequality does not hold.
    #[must_use]
    pub fn recovered(log_start: Offset, high_watermark: Offset, log_end: Offset) -> Self {
        let positions = Self {
            log_start,
            last_stable: high_watermark,
            high_watermark,
            durable_end: log_end,
            log_end,
        };
        positions.check();
        positions
    }

    /// Recalculates the last stable offset: the high watermark, or `first_unstable` if that is
    /// lower. It is the first offset of the oldest transaction that has no marker below the high
    /// watermark. It may be below the log start, because retention also deletes the records of open
    /// transactions.
    pub(crate) fn set_first_unstable(&mut self, first_unstable: Option<Offset>) {
        let is_ignored = sabotage::is_on(Sabotage::IgnoreOpenTransactions);
        let first_unstable = first_unstable.filter(|_| !is_ignored);
        let last_stable =
            first_unstable.map_or(self.high_watermark, |first| first.min(self.high_watermark));
        self.last_stable = last_stable.max(self.log_start);
    }

    /// Sets the log start. The last stable offset is never below it.
    pub(crate) fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = log_start;
        self.last_stable = self.last_stable.max(log_start);
    }

    /// Asserts the order, also in release builds: acknowledged records could be lost otherwise.
    /// Called after every step.
    ///
    /// # Panics
    /// If the inequality does not hold.
    pub fn check(&self) {
        assert!(self.log_start <= self.last_stable, "log start is above last stable: {self:?}");
        assert!(
            self.last_stable <= self.high_watermark,
            "last stable is above the high watermark: {self:?}"
        );
        assert!(
            self.high_watermark <= self.durable_end,
            "the high watermark is above the durable end: {self:?}"
        );
        assert!(self.durable_end <= self.log_end, "the durable end is above log end: {self:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the high watermark is above the durable end")]
    fn a_high_watermark_above_the_durable_end_is_a_bug() {
        let at = Offset;
        let positions = Positions {
            log_start: at(0),
            last_stable: at(2),
            high_watermark: at(3),
            durable_end: at(2),
            log_end: at(5),
        };
        positions.check();
    }

    #[track_caller]
    fn check_last_stable(first_unstable: Option<i64>, expected: i64) {
        let mut positions = Positions::recovered(Offset(3), Offset(8), Offset(9));
        positions.set_first_unstable(first_unstable.map(Offset));
        positions.check();
        assert_eq!(positions.last_stable, Offset(expected));
    }

    #[test]
    fn the_last_stable_offset_is_between_log_start_and_high_watermark() {
        check_last_stable(None, 8);
        check_last_stable(Some(5), 5);
        check_last_stable(Some(9), 8);
        check_last_stable(Some(1), 3);
    }

    #[test]
    fn deleting_records_of_an_open_transaction_advances_the_last_stable_offset() {
        let mut positions = Positions::recovered(Offset(0), Offset(8), Offset(9));
        positions.set_first_unstable(Some(Offset(2)));
        positions.set_log_start(Offset(4));
        positions.check();
        assert_eq!(positions.last_stable, Offset(4));
    }
}
