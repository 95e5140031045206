//! What a share consumer and its tasks have in common.

use super::ledger::Ledger;
use crate::error::ConsumeError;
use crate::net::Cluster;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;
use varve_protocol::vocabulary::TopicIdPartition;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) cluster: Arc<Cluster>,
    pub(super) group: String,
    pub(super) member_id: String,
    pub(super) topics: BTreeSet<String>,
    pub(super) lane: u32,
    /// Held for one change or one check.
    pub(super) state: Mutex<State>,
    /// For the tasks.
    pub(super) work: Notify,
    /// For `recv`.
    pub(super) arrived: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) ledger: Ledger,
    pub(super) assignment: BTreeSet<TopicIdPartition>,
    /// The consumer fetches while fewer records wait for `recv`.
    pub(super) prefetch: usize,
    /// Set once. No records are fetched or returned after it.
    pub(super) end: Option<ConsumeError>,
    pub(super) is_closing: bool,
}

impl Shared {
    /// Changes the state, and wakes everybody.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.work.notify_waiters();
        self.arrived.notify_waiters();
        result
    }

    pub(super) fn fail(&self, error: ConsumeError) {
        self.update(|state| state.end = state.end.take().or(Some(error)));
    }

    pub(super) fn close(&self) {
        self.update(|state| state.is_closing = true);
        self.fail(ConsumeError::Closed);
    }

    /// Returns the first result of `reached`, which is called after each notification.
    pub(super) async fn until<T>(
        &self,
        signal: &Notify,
        mut reached: impl FnMut(&mut State) -> Option<T>,
    ) -> T {
        loop {
            let notified = signal.notified();
            if let Some(result) = reached(&mut self.state.lock()) {
                return result;
            }
            notified.await;
        }
    }

    pub(super) fn topic_names(&self) -> BTreeSet<&str> {
        self.topics.iter().map(String::as_str).collect()
    }
}
