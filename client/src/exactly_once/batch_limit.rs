//! How many records one transaction processes.
//!
//! A transaction has a time limit, and only a measurement shows how long the handler needs for a
//! record. The first transaction therefore has one record. Each further one has as many as fit into
//! a part of the time limit, at the speed of the previous one.

use std::time::Duration;

/// The most records in one transaction.
const RECORDS_MAX: usize = 1_000;
/// A transaction is planned to take its time limit divided by this. The rest is the margin for
/// slower records and for the commit.
const MARGIN: u32 = 4;
/// A few fast records say little about many, so the limit grows by at most this factor.
const GROWTH_MAX: usize = 4;

/// See the module.
#[derive(Debug)]
pub(super) struct BatchLimit {
    planned: Duration,
    /// Invariant: `1 <= records <= RECORDS_MAX`.
    records: usize,
}

impl BatchLimit {
    pub(super) fn new(time_limit: Duration) -> Self {
        BatchLimit { planned: time_limit / MARGIN, records: 1 }
    }

    /// The most records for the next transaction.
    pub(super) fn records(&self) -> usize {
        self.records
    }

    /// A transaction with `count` records has ended after `took`, committed or not.
    pub(super) fn on_transaction(&mut self, count: usize, took: Duration) {
        if count == 0 {
            return;
        }
        let fitting = self.planned.as_nanos() * count as u128 / took.as_nanos().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        let grown = self.records.max(count * GROWTH_MAX);
        self.records = fitting.min(grown).clamp(1, RECORDS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes a backlog with a time limit of a minute. Each record of a transaction takes the
    /// given milliseconds.
    #[track_caller]
    fn check(record_ms: &[u64], expected: &[usize]) {
        let mut limit = BatchLimit::new(Duration::from_secs(60));
        let sizes = record_ms.iter().map(|ms| {
            let count = limit.records();
            limit.on_transaction(count, Duration::from_millis(ms * count as u64));
            count
        });
        assert_eq!(sizes.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn transactions_grow_until_they_take_a_quarter_of_the_time_limit() {
        check(&[0; 7], &[1, 4, 16, 64, 256, 1_000, 1_000]);
        check(&[100; 6], &[1, 4, 16, 64, 150, 150]);
        check(&[20_000; 3], &[1, 1, 1]);
    }

    #[test]
    fn transactions_shrink_after_slow_records() {
        check(&[0, 0, 0, 0, 0, 100, 100], &[1, 4, 16, 64, 256, 1_000, 150]);
    }

    #[test]
    fn a_short_batch_keeps_the_limit() {
        let mut limit = BatchLimit { planned: Duration::from_secs(15), records: 500 };
        limit.on_transaction(1, Duration::from_millis(5));
        limit.on_transaction(0, Duration::from_secs(60));
        assert_eq!(limit.records(), 500);
    }
}
