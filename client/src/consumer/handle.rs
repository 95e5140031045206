//! Controls a consumer from other tasks.

use super::committer::{CommitReport, commit_now};
use super::shared::ConsumerInner;
use crate::error::CommitError;
use crate::record::ConsumerRecord;
use std::sync::Arc;

/// Stops a consumer and marks its records from any task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ConsumerHandle {
    pub(super) shared: Arc<ConsumerInner>,
}

impl ConsumerHandle {
    /// Makes `recv` return `None` from now on.
    pub fn stop(&self) {
        self.shared.state.lock().is_stopped = true;
        self.shared.bump();
        self.shared.wake();
    }

    /// As [`Consumer::mark`](super::Consumer::mark).
    pub fn mark(&self, record: &ConsumerRecord) {
        self.shared.mark(&record.topic, record.partition, record.offset);
    }

    /// As [`Consumer::commit`](super::Consumer::commit).
    ///
    /// # Errors
    /// As [`Consumer::commit`](super::Consumer::commit).
    pub async fn commit(&self) -> Result<CommitReport, CommitError> {
        commit_now(&self.shared).await
    }
}
