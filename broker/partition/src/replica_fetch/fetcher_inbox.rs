//! Events of a shard that its fetcher has not processed yet.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_replication::FollowerPosition;

use crate::shard::FollowerProgress;

/// Changes for a fetcher. Their number is bounded by the partitions of the shard.
#[derive(Debug, Default)]
pub(super) struct FetcherUpdates {
    /// The position from which to fetch a partition. `None` stops the fetch.
    pub(super) followed: BTreeMap<TopicIdPartition, Option<FollowerPosition>>,
    /// The progress of the partitions on this broker, for the leader.
    pub(super) progress: BTreeMap<TopicIdPartition, FollowerProgress>,
}

impl FetcherUpdates {
    pub(super) fn followed(&mut self, tp: TopicIdPartition, position: Option<FollowerPosition>) {
        self.followed.insert(tp, position);
    }
}

/// Passes changes to the task of a fetcher.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// Held while changes are added or taken.
    updates: Mutex<FetcherUpdates>,
    notify: Notify,
}

impl Inbox {
    pub(super) fn take(&self) -> FetcherUpdates {
        std::mem::take(&mut *self.updates.lock())
    }

    /// Returns when changes were added since the last call.
    pub(super) async fn woken(&self) {
        self.notify.notified().await;
    }

    pub(super) fn add(&self, change: impl FnOnce(&mut FetcherUpdates)) {
        change(&mut self.updates.lock());
        self.notify.notify_one();
    }
}
