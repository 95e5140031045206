//! The state machines of consumer groups and transactions.
//!
//! Each partition of an internal topic has one [`StateMachine`], whose state is the replay of the
//! partition's records. [`groups`] contains the state machine of consumer groups, [`transactions`]
//! that of transactions. [`CoordinatorCore`] adds the election, the pending requests and the queue
//! of appends. [`window`] has the delivery state of share groups, which the leaders of partitions keep.
//!
//! This crate does no I/O and reads no clock. The broker loads the logs, appends the records, runs
//! the timers and sends the markers of transactions.
#![forbid(unsafe_code)]

mod batch;
#[cfg(test)]
mod budget_tests;
mod core;
pub mod groups;
mod marker;
pub mod owner_header;
mod placement;
mod state_machine;
mod timers;
pub mod transactions;
mod usage;
mod versioned;
pub mod window;

pub use self::batch::{LogAppend, Operation};
pub use self::core::{CoordinatorCore, Output};
pub use self::marker::TransactionMarker;
pub use self::placement::partition_of;
pub use self::state_machine::{
    AppendId, Effect, LogRecord, LogReplay, Phase, StateMachine, Token, VerifiedTransaction,
};
pub use self::timers::Timers;
pub use self::usage::Usage;
