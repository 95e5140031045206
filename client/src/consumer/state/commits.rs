//! Chooses the offsets to commit, and stores the committed ones.

use super::State;
use crate::config::CommitPolicy;
use crate::record::TopicPartition;
use varve_sabotage::{self as sabotage, Sabotage};

/// An offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::consumer) struct Committable {
    pub(in crate::consumer) at: TopicPartition,
    pub(in crate::consumer) offset: i64,
    pub(in crate::consumer) leader_epoch: i32,
}

impl State {
    /// The [processed offsets](Self::processed) that differ from the committed ones, of all
    /// partitions or of those `among`, which are sorted.
    pub(in crate::consumer) fn committable(
        &self,
        policy: CommitPolicy,
        is_asked: bool,
        among: Option<&[TopicPartition]>,
    ) -> Vec<Committable> {
        let mut offsets = self.processed(policy, is_asked);
        offsets.retain(|one| {
            let committed = self.partitions.get(&one.at).and_then(|partition| partition.committed);
            committed != Some(one.offset)
                && among.is_none_or(|among| among.binary_search(&one.at).is_ok())
        });
        offsets
    }

    /// The offset after the processed records of each partition that has a position. `is_asked` is
    /// set if the caller requested the commit: then all returned records count as processed.
    pub(in crate::consumer) fn processed(
        &self,
        policy: CommitPolicy,
        is_asked: bool,
    ) -> Vec<Committable> {
        self.partitions
            .iter()
            .filter(|(_, partition)| partition.consumed >= 0)
            .map(|(at, partition)| {
                let offset = match policy {
                    _ if sabotage::is_on(Sabotage::CommitUnprocessed) => partition.consumed,
                    CommitPolicy::Marked { .. } => partition.marks.prefix(),
                    _ if partition.marks.is_used() => partition.marks.prefix(),
                    _ if is_asked => partition.consumed,
                    _ => partition.polled,
                };
                Committable { at: at.clone(), offset, leader_epoch: partition.epoch_before(offset) }
            })
            .collect()
    }

    /// Whether all returned records of these partitions are processed, according to the policy.
    /// Records that wait for a handler, and follow all records that have begun, do not count.
    pub(in crate::consumer) fn is_settled(
        &self,
        partitions: &[TopicPartition],
        policy: CommitPolicy,
    ) -> bool {
        partitions.iter().all(|at| {
            let Some(partition) = self.partitions.get(at) else { return true };
            let marks = &partition.marks;
            let is_last_returned = partition.is_last_returned;
            let begun_end = partition.handlers.begun_end;
            match policy {
                CommitPolicy::Manual if self.has_handlers => {
                    begun_end <= partition.committed.unwrap_or(marks.prefix())
                }
                _ if self.has_handlers => begun_end <= marks.prefix(),
                CommitPolicy::Manual => match partition.committed {
                    Some(committed) => marks.delivered_end().is_none_or(|end| end <= committed),
                    // An application that calls `recv` again without a commit stores its offsets elsewhere.
                    None => !is_last_returned,
                },
                CommitPolicy::Polled { .. } if !marks.is_used() => !is_last_returned,
                CommitPolicy::Marked { .. } | CommitPolicy::Polled { .. } => !marks.has_unmarked(),
            }
        })
    }

    /// The tokens of the partitions that these offsets belong to; `None` if one is not assigned. Equal
    /// tokens mean that this consumer has kept the partitions.
    pub(in crate::consumer) fn assignments(&self, offsets: &[Committable]) -> Option<Vec<u64>> {
        offsets.iter().map(|one| Some(self.partitions.get(&one.at)?.token)).collect()
    }

    pub(in crate::consumer) fn on_committed(&mut self, at: &TopicPartition, offset: i64) {
        self.counts.offsets_committed += 1;
        self.settle_lost(at, offset);
        if let Some(partition) = self.partitions.get_mut(at) {
            partition.on_committed(offset);
        }
    }

    /// Records below a committed offset count as processed. Otherwise the next background commit would overwrite an
    /// offset of [`Consumer::commit_offsets`](crate::Consumer::commit_offsets) with a lower one.
    pub(in crate::consumer) fn on_processed(&mut self, at: &TopicPartition, offset: i64) {
        if let Some(partition) = self.partitions.get_mut(at) {
            partition.on_processed(offset);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::config::ConsumerConfig;
    use std::time::Duration;

    const MARKED: CommitPolicy = CommitPolicy::Marked { every: Duration::ZERO };
    const POLLED: CommitPolicy = CommitPolicy::Polled { every: Duration::ZERO };

    /// A consumer of `t-0` at offset 10, which is committed if `is_committed`.
    fn state(is_committed: bool) -> (State, TopicPartition) {
        let now = clock::now();
        let mut state = State::new(&ConsumerConfig::default(), true, now);
        let at = TopicPartition::new("t", 0);
        state.add(std::slice::from_ref(&at), now);
        let partition = state.partitions.get_mut(&at).unwrap();
        partition.set_position(10, -1, now);
        if is_committed {
            partition.on_committed(10);
        }
        (state, at)
    }

    /// `recv` returns the record at `offset`.
    fn recv(state: &mut State, at: &TopicPartition, offset: i64) {
        state.begin_poll(clock::now());
        let index = state.partitions.index_of(&at.topic, at.partition).unwrap();
        state.partitions.by_index_mut(index).unwrap().on_delivered(offset, 0);
        state.last_returned.push(index);
    }

    #[track_caller]
    fn check(state: &State, policy: CommitPolicy, is_settled: bool, committable: Option<i64>) {
        let partitions = state.assigned();
        assert_eq!(state.is_settled(&partitions, policy), is_settled);
        let offsets = state.committable(policy, false, None);
        assert_eq!(offsets.first().map(|one| one.offset), committable);
    }

    #[test]
    fn polled_records_are_processed_when_recv_is_called_again() {
        let (mut state, at) = state(true);
        check(&state, POLLED, true, None);
        recv(&mut state, &at, 10);
        check(&state, POLLED, false, None);
        recv(&mut state, &at, 11);
        check(&state, POLLED, false, Some(11));
        state.begin_poll(clock::now());
        check(&state, POLLED, true, Some(12));
    }

    #[test]
    fn marked_records_are_processed_with_every_policy_that_commits() {
        for policy in [MARKED, POLLED] {
            let (mut state, at) = state(true);
            recv(&mut state, &at, 10);
            recv(&mut state, &at, 11);
            state.mark("t", 0, 10);
            state.begin_poll(clock::now());
            check(&state, policy, false, Some(11));
            state.mark("t", 0, 11);
            check(&state, policy, true, Some(12));
        }
    }

    #[test]
    fn a_revocation_waits_for_manual_commits() {
        let settled = |state: &State| state.is_settled(&state.assigned(), CommitPolicy::Manual);
        for is_committed in [false, true] {
            let (mut state, at) = state(is_committed);
            assert!(settled(&state), "nothing was returned");
            recv(&mut state, &at, 10);
            assert!(!settled(&state));
            state.on_committed(&at, 11);
            assert!(settled(&state));
            recv(&mut state, &at, 11);
            state.begin_poll(clock::now());
            assert!(!settled(&state), "the application may commit several records at once");
            state.partitions.get_mut(&at).unwrap().on_skipped(20);
            state.on_committed(&at, 12);
            assert!(settled(&state), "nothing was returned after it");
        }
        let (mut state, at) = state(false);
        recv(&mut state, &at, 10);
        state.begin_poll(clock::now());
        assert!(settled(&state), "the application stores offsets elsewhere");
    }

    #[test]
    fn background_commits_do_not_lower_offsets_of_the_application() {
        for policy in [MARKED, POLLED] {
            let (mut state, at) = state(true);
            recv(&mut state, &at, 10);
            recv(&mut state, &at, 11);
            state.on_committed(&at, 12);
            state.on_processed(&at, 12);
            assert!(state.committable(policy, false, None).is_empty());
            recv(&mut state, &at, 12);
            state.mark("t", 0, 12);
            state.begin_poll(clock::now());
            check(&state, policy, true, Some(13));
        }
    }

    #[test]
    fn tokens_tell_whether_a_partition_was_kept() {
        let (mut state, at) = state(false);
        let offsets = [Committable { at: at.clone(), offset: 10, leader_epoch: -1 }];
        let assignments = state.assignments(&offsets);
        assert!(assignments.is_some());
        state.remove(std::slice::from_ref(&at));
        assert_eq!(state.assignments(&offsets), None);
        state.add(std::slice::from_ref(&at), clock::now());
        assert_ne!(state.assignments(&offsets), assignments);
    }
}
