//! Transactions as a kind of coordinator: their topic, log messages and metrics.

use std::sync::Arc;

use tokio::sync::mpsc;
use varve_budget::Budget;
use varve_cluster::metadata_log::InternalTopic;
use varve_coordinator::transactions::{
    MarkerWork, TransactionBudgets, TransactionEvent, TransactionMachine, TransactionSettings,
};
use varve_protocol::vocabulary::PartitionIndex;
use varve_runtime::metrics::Metrics;

use crate::coordinator::kind::{CoordinatorKind, LogEvent};

/// What all transaction coordinators of a broker share.
#[derive(Debug)]
pub(super) struct Transactions {
    settings: Arc<TransactionSettings>,
    budgets: TransactionBudgets,
    metrics: Arc<Metrics>,
    /// Bounded by the number of transactional IDs: each has one transaction at a time.
    markers: mpsc::UnboundedSender<MarkerWork>,
}

impl Transactions {
    pub(super) fn new(
        settings: TransactionSettings,
        budgets: TransactionBudgets,
        metrics: Arc<Metrics>,
        markers: mpsc::UnboundedSender<MarkerWork>,
    ) -> Self {
        Self { settings: Arc::new(settings), budgets, metrics, markers }
    }
}

impl CoordinatorKind for Transactions {
    type Machine = TransactionMachine;
    const TOPIC: InternalTopic = InternalTopic::TransactionState;
    const TASK: &'static str = "transaction coordinator";

    fn new_machine(&self) -> TransactionMachine {
        TransactionMachine::new(Arc::clone(&self.settings), self.budgets.clone())
    }

    fn budgets(&self) -> Vec<&Budget> {
        vec![&self.budgets.bytes, &self.budgets.id_count]
    }

    fn on_event(&self, event: TransactionEvent) {
        let counts = &self.metrics.transactions;
        match event {
            // The receiver is gone during a shutdown. The next coordinator writes the markers.
            TransactionEvent::WriteMarkers(work) => drop(self.markers.send(work)),
            TransactionEvent::Completed { id, is_commit: true } => {
                counts.committed.increment();
                tracing::debug!(transactional_id = %id, "transaction committed");
            }
            TransactionEvent::Completed { id, is_commit: false } => {
                counts.aborted.increment();
                tracing::debug!(transactional_id = %id, "transaction aborted");
            }
            TransactionEvent::TimedOut { id } => {
                counts.timed_out.increment();
                tracing::info!(transactional_id = %id, "transaction timed out and was aborted");
            }
            TransactionEvent::Expired { id } => {
                tracing::debug!(transactional_id = %id, "unused transactional id removed");
            }
        }
    }

    fn on_log_event(&self, PartitionIndex(partition): PartitionIndex, event: &LogEvent) {
        let topic = Self::TOPIC.name();
        match event {
            LogEvent::Loaded { records: 0, .. } => {}
            LogEvent::Loaded { entries: transactional_ids, records, duration_ms } => {
                tracing::info!(
                    topic,
                    partition,
                    transactional_ids,
                    records,
                    duration_ms,
                    "loaded transactions"
                );
            }
            LogEvent::LoadFailed(error) => {
                tracing::error!(
                    topic, partition, %error,
                    "failed to load transactions, producers cannot use them until a retry \
                     succeeds; check the log with `varve storage check`"
                );
            }
            LogEvent::AppendFailed(error) => {
                tracing::warn!(
                    topic,
                    partition,
                    error = error.message(),
                    "failed to write transaction state"
                );
            }
        }
    }
}
