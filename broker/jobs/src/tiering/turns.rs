//! The partitions for which this broker is writing objects. Each has one writer at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_protocol::vocabulary::{TopicId, TopicIdPartition};

/// Held for a lookup or an insertion.
#[derive(Clone, Debug, Default)]
pub(crate) struct UploadTurns(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of each running turn.
    running: BTreeMap<TopicIdPartition, u64>,
    taken_count: u64,
}

/// Lasts from the first read until the commit has a result.
#[derive(Debug)]
pub(super) struct UploadTurn {
    turns: UploadTurns,
    name: TopicIdPartition,
}

impl UploadTurns {
    pub(super) fn try_take(&self, name: TopicIdPartition) -> Option<UploadTurn> {
        let state = &mut *self.0.lock();
        if state.running.contains_key(&name) {
            return None;
        }
        state.running.insert(name, state.taken_count);
        state.taken_count += 1;
        Some(UploadTurn { turns: self.clone(), name })
    }

    pub(crate) fn taken_count(&self) -> u64 {
        self.0.lock().taken_count
    }

    /// Whether the first `count` turns have ended, as far as they concern a topic.
    pub(crate) fn have_ended(&self, topic_id: TopicId, count: u64) -> bool {
        let state = self.0.lock();
        state.running.iter().all(|(name, number)| name.topic_id != topic_id || *number >= count)
    }
}

impl Drop for UploadTurn {
    fn drop(&mut self) {
        self.turns.0.lock().running.remove(&self.name);
    }
}
