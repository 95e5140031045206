//! What a reader has received from the output, and what is wrong with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use thiserror::Error;

use super::copied_record::{Attempt, CopiedRecord};
use super::job::OUTPUT_PARTITIONS;

/// The last value in each partition.
pub(super) const END: &str = "end";

/// A time in which the reader received no record from a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Silence {
    /// How long it took.
    pub duration: Duration,
    /// The partition.
    pub partition: i32,
    /// The offset of the last record before it.
    pub after_offset: i64,
}

/// A violation of the guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// An aborted record was returned.
    #[error("partition {partition}: the reader received {number} of the aborted attempt {attempt}")]
    Aborted {
        /// The partition.
        partition: i32,
        /// The number in the record.
        number: u64,
        /// The aborted attempt.
        attempt: Attempt,
    },
    /// A number was copied twice.
    #[error("{number} was copied twice: by the attempts {first} and {second}")]
    Duplicate {
        /// The number.
        number: u64,
        /// The attempt whose copy was returned first.
        first: Attempt,
        /// The attempt whose copy was returned after it.
        second: Attempt,
    },
    /// A number was not copied.
    #[error("{0} is in the input, but was never copied")]
    Missing(u64),
    /// A value that no copier has written.
    #[error("partition {partition}: the value at {offset} was not written by a copier")]
    Foreign {
        /// The partition.
        partition: i32,
        /// The offset of the record.
        offset: i64,
    },
    /// The reader waited for too long.
    #[error(
        "partition {}: the reader received no record after offset {} for {:?}",
        .0.partition, .0.after_offset, .0.duration
    )]
    Silent(Silence),
}

/// Everything that one reader has received.
#[derive(Debug)]
pub(super) struct Output {
    /// The attempt that has copied each number.
    copies: BTreeMap<u64, Attempt>,
    /// The last record of each partition.
    last: Vec<LastRecord>,
    longest_silence: Silence,
    violations: Vec<Violation>,
}

#[derive(Clone, Copy, Debug)]
struct LastRecord {
    received_at: Instant,
    /// −1 if there was no record yet.
    offset: i64,
    is_end: bool,
}

impl Output {
    pub(super) fn new(now: Instant) -> Self {
        let none = LastRecord { received_at: now, offset: -1, is_end: false };
        Self {
            copies: BTreeMap::new(),
            last: (0..OUTPUT_PARTITIONS).map(|_| none).collect(),
            longest_silence: Silence::default(),
            violations: Vec::new(),
        }
    }

    pub(super) fn on_record(
        &mut self,
        (partition, offset): (i32, i64),
        value: &[u8],
        now: Instant,
    ) {
        self.longest_silence = self.longest_silence(now);
        let index = usize::try_from(partition).expect("partitions count from 0");
        let is_end = value == END.as_bytes();
        self.last[index] = LastRecord { received_at: now, offset, is_end };
        if is_end {
            return;
        }
        let Some(copy) = CopiedRecord::parse(value) else {
            self.violations.push(Violation::Foreign { partition, offset });
            return;
        };
        let CopiedRecord { number, attempt, is_aborted } = copy;
        if is_aborted {
            self.violations.push(Violation::Aborted { partition, number, attempt });
        } else if let Some(first) = self.copies.insert(number, attempt) {
            self.violations.push(Violation::Duplicate { number, first, second: attempt });
        }
    }

    /// Whether each partition has returned a record.
    pub(super) fn has_begun(&self) -> bool {
        self.last.iter().all(|last| last.offset >= 0)
    }

    /// Whether each partition has returned its last record.
    pub(super) fn has_ended(&self) -> bool {
        self.last.iter().all(|last| last.is_end)
    }

    /// Forgets all times without a record until now.
    pub(super) fn restart_timing(&mut self, now: Instant) {
        self.longest_silence = Silence::default();
        for last in &mut self.last {
            last.received_at = now;
        }
    }

    /// The longest time in which a partition returned no record. It may not be over yet.
    pub(super) fn longest_silence(&self, now: Instant) -> Silence {
        let current = (0..).zip(&self.last).map(|(partition, last)| Silence {
            duration: now - last.received_at,
            partition,
            after_offset: last.offset,
        });
        current.fold(self.longest_silence, Silence::max)
    }

    /// How many numbers were copied.
    pub(super) fn copied(&self) -> u64 {
        self.copies.len() as u64
    }

    /// How many transactions have copied them.
    pub(super) fn transactions(&self) -> usize {
        self.copies.values().collect::<BTreeSet<_>>().len()
    }

    /// How many records of transactions were returned that the copiers have aborted on purpose.
    pub(super) fn aborted(&self) -> usize {
        let is_aborted = |violation: &&Violation| matches!(violation, Violation::Aborted { .. });
        self.violations.iter().filter(is_aborted).count()
    }

    /// All violations, if the input contains the numbers below `inputs`.
    pub(super) fn violations(&self, inputs: u64) -> Vec<Violation> {
        let missing = (0..inputs).filter(|number| !self.copies.contains_key(number));
        self.violations.iter().copied().chain(missing.map(Violation::Missing)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now;

    const FIRST: Attempt = Attempt { process: 7, number: 1 };
    const SECOND: Attempt = Attempt { process: 8, number: 1 };

    /// Checks the violations when partition 0 returns these values and the input has two numbers.
    #[track_caller]
    fn check(values: &[&str], expected: &[Violation]) {
        let mut output = Output::new(now());
        for (offset, value) in (0..).zip(values) {
            output.on_record((0, offset), value.as_bytes(), now());
        }
        assert_eq!(output.violations(2), expected);
    }

    #[test]
    fn each_number_is_copied_once() {
        check(&["1 7.1 commit", "0 8.1 commit", END], &[]);
        check(&["1 7.1 commit"], &[Violation::Missing(0)]);
        let duplicate = Violation::Duplicate { number: 1, first: FIRST, second: SECOND };
        check(&["0 7.1 commit", "1 7.1 commit", "1 8.1 commit"], &[duplicate]);
    }

    #[test]
    fn aborted_and_foreign_records_are_violations() {
        let aborted = Violation::Aborted { partition: 0, number: 0, attempt: FIRST };
        check(&["0 7.1 abort", "0 8.1 commit", "1 8.1 commit"], &[aborted]);
        let foreign = Violation::Foreign { partition: 0, offset: 1 };
        check(&["0 7.1 commit", "x", "1 7.1 commit"], &[foreign]);
    }

    #[test]
    fn the_longest_silence_may_still_last() {
        let began = now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let silence = |seconds, partition, after_offset| Silence {
            duration: Duration::from_secs(seconds),
            partition,
            after_offset,
        };
        let mut output = Output::new(began);
        for partition in 0..OUTPUT_PARTITIONS {
            output.on_record((partition, 4), b"0 7.1 commit", at(3));
        }
        output.restart_timing(at(5));
        assert_eq!(output.longest_silence(at(5)).duration, Duration::ZERO);
        output.on_record((0, 5), b"1 7.1 commit", at(10));
        output.on_record((1, 5), b"2 7.1 commit", at(11));
        assert_eq!(output.longest_silence(at(11)), silence(6, 2, 4));
        output.on_record((2, 5), b"3 7.1 commit", at(12));
        assert_eq!(output.longest_silence(at(13)), silence(7, 2, 4));
        assert_eq!(output.longest_silence(at(20)), silence(10, 0, 5));
    }
}
