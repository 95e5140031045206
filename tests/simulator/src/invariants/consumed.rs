//! What members read and commit between two rebalances. A11: records of a partition arrive in
//! order, without gaps or duplicates. B4: committed records were returned to the application and
//! processed before.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, violated};

/// A member and one of its partitions.
pub type Reader = (usize, i32);

/// The records that applications received.
#[derive(Debug, Default)]
pub struct Consumed {
    readers: BTreeMap<Reader, Reading>,
}

#[derive(Debug)]
struct Reading {
    begin: i64,
    next: i64,
    /// Records that were returned but not processed yet.
    open: BTreeSet<i64>,
}

impl Consumed {
    /// A member starts or continues at a position. The records before it were deleted.
    ///
    /// # Errors
    /// If the position goes back.
    pub fn on_position(&mut self, reader: Reader, position: i64) -> CheckResult {
        let reading = Reading { begin: position, next: position, open: BTreeSet::new() };
        match self.readers.insert(reader, reading) {
            Some(known) if position < known.next => {
                let what = format!("{reader:?} continues at {position}: {known:?}");
                violated("A11: no consumer reads backwards or skips records", what)
            }
            _ => Ok(()),
        }
    }

    /// The next position of a member.
    #[must_use]
    pub fn position(&self, reader: Reader) -> Option<i64> {
        self.readers.get(&reader).map(|reading| reading.next)
    }

    /// A member loses its assignment.
    pub fn on_lost(&mut self, member: usize) {
        self.readers.retain(|(other, _), _| *other != member);
    }

    /// A record is returned to the application.
    ///
    /// # Errors
    /// If it is not the next one.
    pub fn on_record(&mut self, reader: Reader, offset: i64) -> CheckResult {
        match self.readers.get_mut(&reader) {
            Some(reading) if reading.next == offset => {
                reading.next = offset + 1;
                reading.open.insert(offset);
                Ok(())
            }
            found => {
                let what = format!("{reader:?} receives {offset}: {found:?}");
                violated("A11: no consumer reads backwards or skips records", what)
            }
        }
    }

    /// The application has processed a record.
    pub fn on_processed(&mut self, reader: Reader, offset: i64) {
        if let Some(reading) = self.readers.get_mut(&reader) {
            reading.open.remove(&offset);
        }
    }

    /// The application has processed all records that it received.
    pub fn on_all_processed(&mut self, member: usize) {
        let own = self.readers.iter_mut().filter(|((other, _), _)| *other == member);
        own.for_each(|(_, reading)| reading.open.clear());
    }

    /// A member commits an offset.
    ///
    /// # Errors
    /// If a record before the offset is not processed, or the offset is outside the range that was
    /// read.
    pub fn on_commit(&self, reader: Reader, offset: i64) -> CheckResult {
        let reading = self.readers.get(&reader);
        let is_processed = |reading: &Reading| {
            let processed = reading.open.first().copied().unwrap_or(reading.next);
            (reading.begin..=processed).contains(&offset)
        };
        if reading.is_some_and(is_processed) {
            return Ok(());
        }
        let what = format!("{reader:?} commits {offset}: {reading:?}");
        violated("B4: a consumer commits only processed records", what)
    }
}
