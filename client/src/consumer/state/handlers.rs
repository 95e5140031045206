//! Decides whether [`Consumer::run`](crate::Consumer::run) may call its handler for a record.
//!
//! Records wait in lanes after `recv` has returned them, so the consumer checks again when their
//! turn comes. A handler begins only while no other member can own the partition: the partition has
//! been assigned since `recv` returned the record, and the session has not timed out.
//!
//! During a revocation, only records begin that precede one that has begun. They close the gaps
//! below the offset to commit, so that the next owner processes no record again.

use super::super::partition::Partition;
use super::super::partition_index::PartitionIndex;
use super::State;
use crate::clock::Instant;
use crate::record::TopicPartition;

/// Identifies a record that `recv` has returned.
#[derive(Debug, Clone, Copy)]
pub(in crate::consumer) struct ReturnedRecord {
    pub(in crate::consumer) index: PartitionIndex,
    /// The token of the partition when the record was returned.
    pub(in crate::consumer) token: u64,
    pub(in crate::consumer) offset: i64,
}

/// The result of [`State::begin_handler`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consumer) enum Admission {
    Begin,
    /// The session may have timed out. The next response of the coordinator decides.
    Wait,
    /// The next owner of the partition processes the record.
    Skip,
}

impl State {
    /// After [`Admission::Begin`], the caller has to call [`end_handler`](Self::end_handler).
    pub(in crate::consumer) fn begin_handler(
        &mut self,
        record: ReturnedRecord,
        now: Instant,
    ) -> Admission {
        let may_be_removed = self.may_be_removed(now);
        let is_stopped = self.is_stopped || self.fatal.is_some();
        let Some(partition) = self.owner_of(record) else { return Admission::Skip };
        let handlers = &mut partition.handlers;
        // A consumer that stops or has failed does not wait for its coordinator.
        handlers.is_closed |= may_be_removed && is_stopped;
        let closes_gap = record.offset < handlers.begun_end;
        if handlers.is_closed || (partition.is_pending_revocation && !closes_gap) {
            return Admission::Skip;
        }
        if may_be_removed {
            return Admission::Wait;
        }
        handlers.running += 1;
        handlers.begun_end = handlers.begun_end.max(record.offset + 1);
        Admission::Begin
    }

    /// Marks the record if it is processed. Returns whether a revocation may wait for this.
    pub(in crate::consumer) fn end_handler(
        &mut self,
        record: ReturnedRecord,
        is_processed: bool,
    ) -> bool {
        let Some(partition) = self.owner_of(record) else { return false };
        partition.handlers.running -= 1;
        // After a change of the position, the offset may belong to another record.
        if is_processed && record.token >= partition.position_token {
            partition.marks.mark(record.offset);
        }
        partition.is_pending_revocation
    }

    /// No more handlers begin for these partitions.
    pub(in crate::consumer) fn close_handlers(&mut self, partitions: &[TopicPartition]) {
        for at in partitions {
            if let Some(partition) = self.partitions.get_mut(at) {
                partition.handlers.is_closed = true;
            }
        }
    }

    pub(in crate::consumer) fn has_running_handlers(&self, partitions: &[TopicPartition]) -> bool {
        let mut assigned = partitions.iter().filter_map(|at| self.partitions.get(at));
        assigned.any(|partition| partition.handlers.running > 0)
    }

    /// The coordinator keeps this member at least until `ends_at`. Returns whether handlers may
    /// wait for this.
    pub(in crate::consumer) fn renew_session(&mut self, ends_at: Instant, now: Instant) -> bool {
        let was_awaited = self.may_be_removed(now);
        self.session_ends_at = Some(ends_at);
        was_awaited
    }

    fn may_be_removed(&self, now: Instant) -> bool {
        self.session_ends_at.is_some_and(|ends_at| ends_at <= now)
    }

    /// The partition of a record, if it has been assigned since the record was returned.
    fn owner_of(&mut self, record: ReturnedRecord) -> Option<&mut Partition> {
        let partition = self.partitions.by_index_mut(record.index)?;
        (record.token >= partition.assignment_token).then_some(partition)
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Begin, Skip, Wait};
    use super::*;
    use crate::clock;
    use crate::config::{CommitPolicy, ConsumerConfig};
    use std::time::Duration;

    /// A consumer in `run` that has returned the records 0 to 3 of one partition.
    fn state() -> (State, Vec<TopicPartition>, [ReturnedRecord; 4]) {
        let mut state = State::new(&ConsumerConfig::default(), true, clock::now());
        state.has_handlers = true;
        let partitions = vec![TopicPartition::new("t", 0)];
        state.add(&partitions, clock::now());
        let records = return_records(&mut state);
        (state, partitions, records)
    }

    fn return_records(state: &mut State) -> [ReturnedRecord; 4] {
        let index = state.partitions.index_of("t", 0).unwrap();
        let partition = state.partitions.by_index_mut(index).unwrap();
        partition.set_position(0, -1, clock::now());
        [0, 1, 2, 3].map(|offset| {
            partition.on_delivered(offset, 0);
            ReturnedRecord { index, token: partition.token, offset }
        })
    }

    fn committable(state: &State) -> i64 {
        state.processed(CommitPolicy::default(), false)[0].offset
    }

    #[test]
    fn a_revocation_only_closes_gaps() {
        let (mut state, partitions, records) = state();
        let now = clock::now();
        assert_eq!(state.begin_handler(records[1], now), Begin);
        state.mark_pending_revocation(&partitions);
        assert_eq!([0, 2, 3].map(|at| state.begin_handler(records[at], now)), [Begin, Skip, Skip]);
        assert!(state.end_handler(records[1], true));
        assert!(!state.is_settled(&partitions, CommitPolicy::default()));
        state.end_handler(records[0], true);
        assert!(state.is_settled(&partitions, CommitPolicy::default()));
        assert_eq!(committable(&state), 2);
    }

    #[test]
    fn gaps_stay_after_the_grace() {
        let (mut state, partitions, records) = state();
        assert_eq!(state.begin_handler(records[1], clock::now()), Begin);
        state.close_handlers(&partitions);
        assert_eq!(state.begin_handler(records[0], clock::now()), Skip);
        assert!(state.has_running_handlers(&partitions));
        state.end_handler(records[1], false);
        assert!(!state.has_running_handlers(&partitions));
    }

    #[test]
    fn records_of_an_earlier_assignment_neither_begin_nor_mark() {
        let (mut state, partitions, records) = state();
        assert_eq!(state.begin_handler(records[0], clock::now()), Begin);
        state.remove(&partitions);
        assert_eq!(state.begin_handler(records[1], clock::now()), Skip);
        state.add(&partitions, clock::now());
        return_records(&mut state);
        assert_eq!(state.begin_handler(records[2], clock::now()), Skip);
        state.end_handler(records[0], true);
        assert_eq!(committable(&state), 0);
    }

    #[test]
    fn a_record_from_before_a_new_position_marks_no_other_record() {
        let (mut state, partitions, records) = state();
        state.seek(&partitions[0], Ok(0), clock::now());
        return_records(&mut state);
        assert_eq!(state.begin_handler(records[0], clock::now()), Begin);
        state.end_handler(records[0], true);
        assert_eq!(committable(&state), 0);
    }

    #[test]
    fn handlers_wait_while_the_session_may_have_timed_out() {
        let (mut state, _, records) = state();
        let start = clock::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(!state.renew_session(after(45), start));
        assert_eq!(state.begin_handler(records[0], after(44)), Begin);
        assert_eq!(state.begin_handler(records[1], after(45)), Wait);
        assert!(state.renew_session(after(90), after(46)));
        assert_eq!(state.begin_handler(records[1], after(46)), Begin);
        state.is_stopped = true;
        assert_eq!(state.begin_handler(records[2], after(90)), Skip);
        state.renew_session(after(135), after(91));
        assert_eq!(state.begin_handler(records[3], after(91)), Skip, "it would overtake record 2");
    }
}
