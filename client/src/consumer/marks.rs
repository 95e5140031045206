//! The marks of a partition: which delivered records are processed. The application marks records in any order. Only
//! offsets up to the first record without a mark are committed.
//!
//! Marks are stored as ranges, so that memory grows with the gaps and not with the records.

use std::collections::{BTreeMap, VecDeque};

use varve_sabotage::{self as sabotage, Sabotage};

/// Marks of one partition. A value.
#[derive(Debug, Clone, Default)]
pub(super) struct Marks {
    /// Delivered offsets from the prefix on, as half-open ranges in ascending order. The offsets between them were
    /// never delivered: they belong to compacted records, control records or aborted transactions.
    delivered: VecDeque<(i64, i64)>,
    /// Marked offsets after the prefix: the start and the end of each range.
    marked: BTreeMap<i64, i64>,
    /// Every delivered record below this is marked.
    prefix: i64,
    /// The offset after the last delivered or skipped record.
    end: i64,
    /// The offset after the last delivered record; `None` before the first one.
    delivered_end: Option<i64>,
    is_used: bool,
}

impl Marks {
    /// Begins at a position, with nothing delivered.
    pub(super) fn at(position: i64) -> Self {
        Marks { prefix: position, end: position, ..Marks::default() }
    }

    /// A record was delivered. Each offset is higher than the one before.
    pub(super) fn on_delivered(&mut self, offset: i64) {
        // Offsets come from a broker, so a release build must not panic. The deliberate bug
        // is for the simulator's invariants to find.
        if sabotage::IS_AVAILABLE && !sabotage::is_on(Sabotage::DeliverFromBefore) {
            assert!(offset >= self.end, "offsets rise");
        }
        match self.delivered.back_mut() {
            Some((_, end)) if *end == offset => *end = offset + 1,
            _ => self.delivered.push_back((offset, offset + 1)),
        }
        self.end = offset + 1;
        self.delivered_end = Some(self.end);
        self.advance();
    }

    /// Nothing below `offset` will be delivered any more.
    pub(super) fn on_skipped(&mut self, offset: i64) {
        self.end = self.end.max(offset);
        self.advance();
    }

    /// A delivered record is processed; other offsets are ignored.
    pub(super) fn mark(&mut self, offset: i64) {
        self.is_used = true;
        let range = self.delivered.partition_point(|(_, end)| *end <= offset);
        let is_delivered = self.delivered.get(range).is_some_and(|(start, _)| *start <= offset);
        if !is_delivered || offset < self.prefix {
            return;
        }
        let mut start = offset;
        let mut end = offset + 1;
        if let Some((before, before_end)) = self.marked.range(..=offset).next_back() {
            if *before_end > offset {
                return;
            }
            if *before_end == offset {
                start = *before;
            }
        }
        if let Some(after_end) = self.marked.remove(&end) {
            end = after_end;
        }
        self.marked.insert(start, end);
        self.advance();
    }

    /// The group has committed `offset`, so all records below it are processed, marked or not.
    pub(super) fn on_committed(&mut self, offset: i64) {
        let offset = offset.min(self.end);
        if offset <= self.prefix {
            return;
        }
        while self.delivered.front().is_some_and(|(_, end)| *end <= offset) {
            self.delivered.pop_front();
        }
        while self.marked.first_key_value().is_some_and(|(_, end)| *end <= offset) {
            self.marked.pop_first();
        }
        self.prefix = offset;
        self.advance();
    }

    /// Moves the prefix over what is marked or was never delivered.
    fn advance(&mut self) {
        loop {
            match self.delivered.front_mut() {
                None => {
                    self.prefix = self.end;
                    return;
                }
                Some((start, end)) => {
                    self.prefix = self.prefix.max(*start);
                    match self.marked.first_key_value() {
                        Some((first, marked_end)) if *first <= self.prefix => {
                            self.prefix = *marked_end;
                            self.marked.pop_first();
                        }
                        _ => {}
                    }
                    if self.prefix < *end {
                        *start = self.prefix;
                        match self.marked.first_key_value() {
                            Some((first, _)) if *first <= self.prefix => continue,
                            _ => return,
                        }
                    }
                    self.delivered.pop_front();
                }
            }
        }
    }

    /// The offset to commit: the end of the longest prefix of processed records.
    pub(super) fn prefix(&self) -> i64 {
        self.prefix
    }

    /// The offset after the last delivered record; `None` before the first one.
    pub(super) fn delivered_end(&self) -> Option<i64> {
        self.delivered_end
    }

    /// Whether any record was ever marked.
    pub(super) fn is_used(&self) -> bool {
        self.is_used
    }

    /// Whether a delivered record is not marked.
    pub(super) fn has_unmarked(&self) -> bool {
        !self.delivered.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_prefix_waits_for_the_first_hole() {
        let mut marks = Marks::at(10);
        assert_eq!(marks.prefix(), 10);
        for offset in 10..15 {
            marks.on_delivered(offset);
        }
        marks.mark(12);
        marks.mark(11);
        assert_eq!((marks.prefix(), marks.has_unmarked()), (10, true));
        marks.mark(10);
        assert_eq!(marks.prefix(), 13);
        marks.mark(14);
        marks.mark(13);
        assert_eq!((marks.prefix(), marks.has_unmarked()), (15, false));
    }

    #[test]
    fn offsets_that_were_never_delivered_do_not_hold_it_up() {
        let mut marks = Marks::at(0);
        marks.on_delivered(3);
        marks.on_delivered(7);
        assert_eq!(marks.prefix(), 3, "what lies before the first record is gone");
        marks.on_skipped(20);
        marks.mark(7);
        assert_eq!(marks.prefix(), 3);
        marks.mark(3);
        assert_eq!(marks.prefix(), 20);
        marks.mark(99);
        assert_eq!(marks.prefix(), 20);
    }

    #[test]
    fn committed_records_need_no_marks() {
        let mut marks = Marks::at(0);
        for offset in [0, 1, 2, 3, 6, 7] {
            marks.on_delivered(offset);
        }
        marks.mark(1);
        marks.mark(3);
        marks.on_committed(2);
        assert_eq!(marks.prefix(), 2);
        marks.on_committed(3);
        assert_eq!(marks.prefix(), 6, "3 was marked, and there are no records 4 and 5");
        marks.on_committed(1);
        assert_eq!((marks.prefix(), marks.has_unmarked()), (6, true));
        marks.on_committed(99);
        assert_eq!((marks.prefix(), marks.has_unmarked()), (8, false));
    }

    proptest! {
        /// The prefix ends at the first delivered record without a mark, or else at the end.
        #[test]
        fn the_prefix_is_the_first_unmarked(
            gaps in prop::collection::vec(1i64..4, 1..60),
            order in prop::collection::vec(0usize..60, 0..120),
        ) {
            let mut marks = Marks::at(0);
            let mut offsets = Vec::new();
            let mut next = 0;
            for gap in gaps {
                next += gap;
                offsets.push(next);
            }
            let mut marked = std::collections::BTreeSet::new();
            let half = offsets.len() / 2;
            for offset in &offsets[..half] {
                marks.on_delivered(*offset);
            }
            let mut delivered = half;
            for index in order {
                if let Some(offset) = offsets.get(index)
                    && index < delivered
                {
                    marks.mark(*offset);
                    marked.insert(*offset);
                } else if delivered < offsets.len() {
                    marks.on_delivered(offsets[delivered]);
                    delivered += 1;
                }
                let first = offsets[..delivered].iter().find(|offset| !marked.contains(offset));
                let end = if delivered == 0 { 0 } else { offsets[delivered - 1] + 1 };
                prop_assert_eq!(marks.prefix(), first.copied().unwrap_or(end));
                prop_assert_eq!(marks.has_unmarked(), first.is_some());
            }
        }
    }
}
