//! The state that a consumer's handle and its background tasks share.

use super::events::{Event, EventSource};
use super::state::State;
use crate::client::Client;
use crate::clock::{self, Instant};
use crate::config::ConsumerConfig;
use crate::error::{CommitError, ConsumeError, ErrorContext, RequestError};
use crate::net::{Cluster, MetadataCache};
use crate::watch;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state that the caller of `recv` and the background tasks share.
#[derive(Debug)]
pub(crate) struct ConsumerInner {
    pub(super) client: Client,
    pub(super) cluster: Arc<Cluster>,
    pub(super) config: ConsumerConfig,
    pub(super) group: Option<String>,
    /// Empty if the application has assigned the partitions.
    pub(super) subscription: Mutex<BTreeSet<Arc<str>>>,
    pub(super) lane: u32,
    /// Guards all positions and fetched records. Held only briefly: for one record, request or
    /// response.
    pub(super) state: Mutex<State>,
    /// Increases with every change that a task may wait for.
    pub(super) changes: watch::Sender<u64>,
    /// Held during a commit.
    pub(super) committing: tokio::sync::Mutex<()>,
    pub(super) events: EventSource,
    /// When closing began; `None` while the consumer runs.
    pub(super) closing_at: Mutex<Option<Instant>>,
    /// The result of the last commit.
    pub(super) last_commit: Mutex<Option<Result<(), CommitError>>>,
}

impl ConsumerInner {
    pub(super) fn is_subscribed(&self) -> bool {
        !self.subscription.lock().is_empty()
    }

    pub(super) fn subscription(&self) -> BTreeSet<Arc<str>> {
        self.subscription.lock().clone()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing_at.lock().is_some()
    }

    /// When closing has to be complete. Counts from now while the consumer runs.
    pub(super) fn close_deadline(&self) -> Instant {
        let closing_at = *self.closing_at.lock();
        closing_at.unwrap_or_else(clock::now) + self.config.close_timeout
    }

    /// Ends when the consumer is being closed.
    pub(super) async fn closed(&self) {
        let mut changes = self.changes.subscribe();
        while !self.is_closing() {
            let _ = changes.changed().await;
        }
    }

    /// Drops the offsets of topics that were deleted and created again, and returns the metadata
    /// that the remaining offsets agree with. Call it before offsets are fetched from or committed.
    pub(super) fn check_topic_ids(&self) -> Arc<MetadataCache> {
        let mut state = self.state.lock();
        // Read under the lock, so that the state never receives older metadata than before.
        let metadata = self.cluster.metadata();
        let recreated = state.check_topic_ids(&metadata, clock::now());
        drop(state);
        if !recreated.is_empty() {
            tracing::warn!(
                group = ?self.group, partitions = ?recreated,
                "topic deleted and created again, dropping its positions"
            );
            self.events.emit(Event::TopicRecreated(recreated));
            self.bump();
            self.wake();
        }
        metadata
    }

    /// Notifies all tasks of a change.
    pub(super) fn bump(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Wakes the caller of `recv`.
    pub(super) fn wake(&self) {
        let waker = self.state.lock().take_waker(clock::now());
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Begins to close the consumer.
    pub(super) fn end(&self) {
        self.closing_at.lock().get_or_insert_with(clock::now);
        self.bump();
    }

    /// Reports an error: to the caller of `recv` if the application has to change something,
    /// otherwise as [`Event::Retrying`].
    pub(super) fn report_error(&self, error: ConsumeError) {
        if error.is_retriable() {
            self.emit_retrying(error);
            return;
        }
        self.state.lock().report_error(error);
        self.wake();
    }

    /// Reports a failed request, as [`report_error`](Self::report_error) does. Returns false, which
    /// callers return as "not done".
    pub(super) fn report_transport_error(
        &self,
        error: RequestError,
        context: ErrorContext,
    ) -> bool {
        let source = Arc::new(error);
        self.report_error(ConsumeError::Transport { source, context: Box::new(context) });
        false
    }

    fn emit_retrying(&self, error: ConsumeError) {
        // During an outage, requests fail several times a second.
        let is_frequent =
            matches!(&error, ConsumeError::Transport { source, .. } if source.is_retriable());
        if !is_frequent {
            tracing::warn!(group = ?self.group, %error, "failed to consume, retrying");
        }
        self.events.emit(Event::Retrying(error));
    }

    /// Why `recv` returns without a record: `Ok` after a stop, or the next error.
    pub(super) fn interruption(&self) -> Option<Result<(), ConsumeError>> {
        loop {
            let mut state = self.state.lock();
            if state.is_stopped {
                return Some(Ok(()));
            }
            let Some(error) = state.next_error() else { return state.fatal.clone().map(Err) };
            drop(state);
            if !error.is_retriable() {
                return Some(Err(error));
            }
            self.emit_retrying(error);
        }
    }

    pub(super) fn mark(&self, topic: &str, partition: i32, offset: i64) {
        let is_awaited = self.state.lock().mark(topic, partition, offset);
        if is_awaited {
            self.bump();
        }
    }
}
