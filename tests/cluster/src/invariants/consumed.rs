//! What the consumers of one group receive and commit. While a member has a partition, its records
//! arrive in order, without gaps or duplicates. Neither a new member nor a commit passes a record
//! that no member has processed.

use std::collections::{BTreeMap, BTreeSet};

use super::violation::{CheckResult, violated};

/// The records of one partition.
#[derive(Debug, Default)]
pub struct Consumed {
    /// By member: the offset after its last record, since it got the partition.
    positions: BTreeMap<usize, i64>,
    /// All records before this offset are deleted.
    deleted: i64,
    /// All records before this offset are processed or deleted.
    processed: i64,
    /// The processed records after that offset.
    processed_later: BTreeSet<i64>,
}

impl Consumed {
    /// The first record that is neither processed nor deleted.
    #[must_use]
    pub fn first_unprocessed(&self) -> i64 {
        self.processed
    }

    /// A leader has deleted the records before this offset.
    pub fn on_deleted(&mut self, before: i64) {
        self.deleted = self.deleted.max(before);
        self.on_processed(before - 1);
    }

    /// A member gets or loses the partition, or its position is reset.
    pub fn on_reset(&mut self, member: usize) {
        self.positions.remove(&member);
    }

    /// A record is returned to the application.
    ///
    /// # Errors
    /// If it is not the next one.
    pub fn on_record(&mut self, member: usize, offset: i64) -> CheckResult {
        let is_next = match self.positions.insert(member, offset + 1) {
            Some(next) => offset == next,
            None => offset <= self.processed,
        };
        if is_next {
            return Ok(());
        }
        let what = format!("member {member} receives {offset}: {self:?}");
        violated("no consumer reads backwards or skips records", what)
    }

    pub fn on_processed(&mut self, offset: i64) {
        self.processed_later.insert(offset);
        self.processed = self.processed.max(self.deleted);
        while let Some(first) = self.processed_later.first().filter(|it| **it <= self.processed) {
            self.processed = self.processed.max(first + 1);
            self.processed_later.pop_first();
        }
    }

    /// A member commits an offset.
    ///
    /// # Errors
    /// If a record before the offset is not processed.
    pub fn on_commit(&self, offset: i64) -> CheckResult {
        if offset <= self.processed {
            return Ok(());
        }
        violated("a consumer commits only processed records", format!("{offset}: {self:?}"))
    }
}
