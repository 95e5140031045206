//! What the metadata thread counts.

use std::sync::Arc;

use varve_protocol::vocabulary::BrokerId;
use varve_replication::quorum::{HardState, Persist, QuorumSnapshot};
use varve_runtime::clock;
use varve_runtime::metrics::{Counter, Histogram};

use super::store::{AppendError, QuorumLog};

/// Counts of the metadata thread.
#[derive(Debug, Default)]
pub(super) struct QuorumMetrics {
    /// Another leader than the last one that was known.
    pub(super) leader_changes: Counter,
    /// Writing and syncing entries and votes.
    pub(super) append_duration: Histogram,
    /// Any write with its sync; listed among the storage's series.
    pub(super) fsync_duration: Arc<Histogram>,
}

/// A log that measures how long writing takes, so that the node itself needs no clock.
pub(super) struct TimedLog {
    log: Box<dyn QuorumLog>,
    metrics: Arc<QuorumMetrics>,
}

impl TimedLog {
    pub(super) fn new(log: Box<dyn QuorumLog>, metrics: Arc<QuorumMetrics>) -> Self {
        Self { log, metrics }
    }
}

impl QuorumLog for TimedLog {
    fn reserve(&mut self, entry_bytes: usize) -> Result<(), AppendError> {
        self.log.reserve(entry_bytes)
    }

    fn persist(&mut self, persist: &Persist) -> Result<(), AppendError> {
        let began = clock::now();
        let written = self.log.persist(persist);
        let took = clock::since(began);
        self.metrics.fsync_duration.observe(took);
        if !persist.entries.is_empty() {
            self.metrics.append_duration.observe(took);
        }
        written
    }

    fn adopt_voters(&mut self, voters: &[BrokerId], state: &HardState) -> Result<(), AppendError> {
        self.log.adopt_voters(voters, state)
    }

    fn discard(&mut self, state: &HardState) -> Result<(), AppendError> {
        self.log.discard(state)
    }

    fn is_snapshot_due(&self) -> bool {
        self.log.is_snapshot_due()
    }

    fn compact(&mut self, snapshot: &QuorumSnapshot) -> Result<(), AppendError> {
        self.log.compact(snapshot)
    }
}
