//! Transactions: producers write to several partitions, and commit offsets, atomically.
//!
//! A transactional ID belongs to a partition of the topic `__transaction_state`, whose leader
//! coordinates it. `machine` is the state machine of one partition, and `transaction` contains its
//! rules.
//!
//! ```text
//! EndTxn ─► PrepareCommit or PrepareAbort is durable ─► response
//!                        └─► markers: WriteTxnMarkers to all leaders ─► CompleteCommit or CompleteAbort
//! ```
//!
//! Absent: two-phase commit with other systems (KIP-939).
//! Source: Kafka's `transaction-coordinator`, KIP-98, 360, 447, 588, 664, 890.

mod budgets;
mod description;
mod entry;
mod event;
mod last_commits;
mod machine;
mod producer_identity;
mod records;
mod replay;
mod request;
mod settings;
mod state;
#[cfg(test)]
mod tests;
mod transaction;

pub use budgets::TransactionBudgets;
pub use description::{PartitionCodes, TransactionDescription, TransactionListing};
pub use event::{MarkerWork, TransactionEvent, TransactionalId};
pub use machine::TransactionMachine;
pub use producer_identity::ProducerIdentity;
pub use request::{AddPartitions, ConnectionOrder, End, Init, Request, Response};
pub use settings::TransactionSettings;
pub use state::TransactionState;

pub use super::placement::partition_of;
