//! What each topic must contain, from the responses that its clients have received.
//!
//! - Every acknowledged or committed record stays at its offset, and no aborted one is visible.
//! - A partition starts where the operations that are not undone have left it.
//!
//! A request can take effect long after its client has given up. So the model takes the state of each
//! operation from the history. The invariants of the cluster check that no drop is without a reason.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::history::{AdminOperation, OperationId, OperationState};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};
use varve_test::invariants::{CheckResult, violated};

use super::topics::{Kind, SHORT_SEGMENTS, wrong_setting};
use crate::world::link::Run;

/// Held for one response.
#[derive(Clone, Default)]
pub(super) struct Model(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    writer_count: usize,
    /// The acknowledged or committed values, by offset.
    written: BTreeMap<TopicIdPartition, BTreeMap<i64, Bytes>>,
    /// The values of the transactions that no client has tried to commit so far.
    uncommitted: BTreeSet<Bytes>,
    /// The confirmed DeleteRecords requests, each with its operation.
    trims: Vec<(TopicIdPartition, i64, OperationId)>,
    /// The highest offset of all other such requests. They name a topic without its ID.
    unconfirmed_ends: BTreeMap<(Kind, PartitionIndex), i64>,
}

impl Model {
    pub(super) fn on_writer_started(&self) {
        self.0.lock().writer_count += 1;
    }

    pub(super) fn on_writer_ended(&self) {
        self.0.lock().writer_count -= 1;
    }

    pub(super) fn has_writers(&self) -> bool {
        self.0.lock().writer_count > 0
    }

    pub(super) fn on_written(&self, tp: TopicIdPartition, offset: i64, value: Bytes) {
        self.0.lock().written.entry(tp).or_default().insert(offset, value);
    }

    pub(super) fn on_sent_in_transaction(&self, value: Bytes) {
        self.0.lock().uncommitted.insert(value);
    }

    pub(super) fn on_commit_requested(&self, value: &Bytes) {
        self.0.lock().uncommitted.remove(value);
    }

    pub(super) fn on_trimmed(&self, tp: TopicIdPartition, end: i64, operation: OperationId) {
        self.0.lock().trims.push((tp, end, operation));
    }

    /// The request may still take effect, or may have destroyed its records at once.
    pub(super) fn on_unconfirmed_trim(&self, kind: Kind, partition: PartitionIndex, end: i64) {
        let state = &mut *self.0.lock();
        let known = state.unconfirmed_ends.entry((kind, partition)).or_default();
        *known = end.max(*known);
    }

    /// The offset after the last record that must exist.
    pub(super) fn end(&self, tp: TopicIdPartition) -> i64 {
        let state = self.0.lock();
        let last = state.written.get(&tp).and_then(|written| written.last_key_value());
        last.map_or(0, |(offset, _)| offset + 1)
    }

    /// `found` has the values that a `read_committed` consumer has received for these offsets.
    pub(super) fn compare(
        &self,
        run: &Run,
        tp: TopicIdPartition,
        offsets: Range<i64>,
        found: &BTreeMap<i64, Bytes>,
    ) {
        let state = self.0.lock();
        let aborted = found.iter().find(|(_, value)| state.uncommitted.contains(*value));
        run.check(aborted.is_none(), "an undo never shows an aborted record", || {
            format!("{tp}: {aborted:?}")
        });
        let mut written =
            state.written.get(&tp).into_iter().flat_map(|all| all.range(offsets.clone()));
        let lost = written.find(|(offset, value)| found.get(offset) != Some(value));
        run.check(lost.is_none(), "an undo loses no committed record", || {
            format!("{tp}: {lost:?}")
        });
    }

    /// Checks the first offset and the high watermark of a partition.
    pub(super) fn check_bounds(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        tp: TopicIdPartition,
        offsets: Range<i64>,
    ) -> CheckResult {
        let end = self.end(tp);
        let state = self.0.lock();
        let is_in_effect = |operation: &AdminOperation| operation.state != OperationState::Undone;
        let own = state.trims.iter().filter(|(other, _, operation)| {
            *other == tp && image.history().get(*operation).is_none_or(|it| is_in_effect(it))
        });
        let start_min = own.map(|(_, end, _)| *end).max().unwrap_or(0);
        let has_short_retention = image.history().iter().any(|operation| {
            is_in_effect(operation)
                && operation.action.topic_id().is_none_or(|id| id == topic.id)
                && wrong_setting(&operation.action)
                    .is_some_and(|(_, wrong)| wrong != SHORT_SEGMENTS)
        });
        let kind = Kind::of(&topic.name).expect("the topic has a model");
        let unconfirmed = state.unconfirmed_ends.get(&(kind, tp.partition)).copied().unwrap_or(0);
        let start_max = if has_short_retention { i64::MAX } else { start_min.max(unconfirmed) };
        if (start_min..=start_max).contains(&offsets.start) && offsets.end >= end {
            return Ok(());
        }
        let name = &topic.name;
        let what =
            format!("{name} as {tp} has {offsets:?}, not {start_min}..={start_max} to {end}");
        violated("after an undo, a partition has what its model says", what)
    }
}
