//! What the replicas of this broker need from the bucket.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_replication::BucketRequest;

/// Shards publish requests here, and one task waits for them.
#[derive(Debug, Default)]
pub struct BucketRequests {
    /// Held for a lookup or a change.
    state: Mutex<State>,
    notify: Notify,
}

/// Bounded by the partitions of this broker.
#[derive(Debug, Default)]
struct State {
    /// Invariant: no list is empty.
    open: BTreeMap<TopicIdPartition, Vec<BucketRequest>>,
    changed: BTreeSet<TopicIdPartition>,
}

impl BucketRequests {
    /// The open requests of a replica.
    #[must_use]
    pub fn of(&self, partition: &TopicIdPartition) -> Vec<BucketRequest> {
        self.state.lock().open.get(partition).cloned().unwrap_or_default()
    }

    /// The partitions that have open requests.
    #[must_use]
    pub fn partitions(&self) -> BTreeSet<TopicIdPartition> {
        self.state.lock().open.keys().copied().collect()
    }

    /// Waits for a change, and returns the partitions that have changed since the last call.
    pub async fn changed(&self) -> BTreeSet<TopicIdPartition> {
        self.notify.notified().await;
        std::mem::take(&mut self.state.lock().changed)
    }

    pub(super) fn replace(&self, partition: TopicIdPartition, requests: Vec<BucketRequest>) {
        let mut state = self.state.lock();
        if !requests.is_empty() {
            state.open.insert(partition, requests);
        } else if state.open.remove(&partition).is_none() {
            return;
        }
        state.changed.insert(partition);
        self.notify.notify_one();
    }
}
