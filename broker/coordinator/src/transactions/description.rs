//! Transactions, as DescribeTransactions and ListTransactions return them (KIP-664).

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{ProducerId, TimestampMs};

use super::producer_identity::ProducerIdentity;
use super::state::TransactionState;

/// An error code for each partition, by the name of its topic and its index.
pub type PartitionCodes = Vec<((String, i32), ErrorCode)>;

/// A transactional ID with its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    pub transactional_id: Arc<str>,
    pub state: TransactionState,
    /// The producer, with its epoch in the transaction.
    pub producer: ProducerIdentity,
    /// The coordinator aborts the transaction after this time.
    pub timeout_ms: i32,
    /// When the transaction started; `None` before the first one.
    pub started_at: Option<TimestampMs>,
    /// The topics and the indexes of its partitions. Empty once all markers are written.
    pub partitions: Vec<(String, i32)>,
}

/// An entry in the list of transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionListing {
    pub transactional_id: Arc<str>,
    pub state: TransactionState,
    pub producer_id: ProducerId,
    /// When the transaction started; `None` before the first one.
    pub started_at: Option<TimestampMs>,
}
