//! What distinguishes one kind of coordinator from another.

use std::fmt;

use varve_budget::Budget;
use varve_cluster::metadata_log::InternalTopic;
use varve_coordinator::StateMachine;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::PartitionIndex;

use super::load::LoadError;

/// One kind of coordinator, such as those of consumer groups: its topic, its state machine, and its
/// logs and metrics.
pub(crate) trait CoordinatorKind: fmt::Debug + Send + Sync + 'static {
    /// The state machine of one partition.
    type Machine: StateMachine;
    /// Each partition of this topic has a coordinator.
    const TOPIC: InternalTopic;
    /// The name of its tasks in log messages.
    const TASK: &'static str;

    /// A state machine for a partition that another broker leads.
    fn new_machine(&self) -> Self::Machine;

    /// The budgets that the state machines of a broker share.
    fn budgets(&self) -> Vec<&Budget>;

    /// Handles an event of a state machine. Called under the lock of its coordinator: it must not
    /// wait, and must not call the coordinator.
    fn on_event(&self, event: <Self::Machine as StateMachine>::Event);

    /// Logs what happened to the log of a coordinator.
    fn on_log_event(&self, partition: PartitionIndex, event: &LogEvent);
}

/// What happened to the log of a coordinator.
#[derive(Debug)]
pub(crate) enum LogEvent {
    /// The log was loaded.
    Loaded {
        /// The entries of the state machine, such as groups.
        entries: usize,
        /// The records that were applied.
        records: u64,
        /// How long it took.
        duration_ms: i64,
    },
    /// The log cannot be loaded. The runtime tries again after a backoff.
    LoadFailed(LoadError),
    /// Records were not appended, or may not be durable. The state machine receives the same error.
    AppendFailed(ErrorCode),
}
