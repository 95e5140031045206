//! What a transaction coordinator does outside of its state machine.

use std::num::NonZeroU64;
use std::sync::Arc;

use varve_protocol::history::OperationId;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

/// A transactional ID, as the client sent it.
pub type TransactionalId = Arc<str>;

/// Something to do, log or count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionEvent {
    /// The outcome of a transaction is durable. Its partitions need their markers.
    WriteMarkers(MarkerWork),
    /// All markers of a transaction are durable.
    Completed { id: TransactionalId, is_commit: bool },
    /// A transaction took longer than its timeout. Its abort is durable.
    TimedOut { id: TransactionalId },
    /// An unused transactional ID was removed.
    Expired { id: TransactionalId },
}

/// The markers that end a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerWork {
    pub id: TransactionalId,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// The leader epoch of the coordinator's partition. Partitions reject markers of a former
    /// coordinator.
    pub coordinator_epoch: i32,
    pub is_commit: bool,
    pub transaction_version: i8,
    /// Names the transaction, if the epoch does not.
    pub number: Option<NonZeroU64>,
    pub partitions: Vec<(String, i32)>,
    /// The transaction has no records in the topics that earlier operations have deleted.
    pub next_operation: OperationId,
}
