//! Coordinators: replicated state machines, one for each partition of an internal topic.
//!
//! A coordinator runs on the broker that leads the partition. `CoordinatorRuntime` hosts any
//! [`StateMachine`]: it loads the log, appends records, runs timers, and follows leader elections.
//! [`groups`] contains the state machine of consumer groups, [`transactions`] that of transactions.
//!
//! ```text
//! handler ── step, ask ──► CoordinatorRuntime ──► CoordinatorShard ──► CoordinatorCore ──► StateMachine
//!                          (one per kind)         (one per partition)   (election, requests, appends)
//! ```

mod batch;
mod core;
pub mod groups;
mod kind;
mod load;
mod marker;
mod placement;
mod runtime;
mod shard;
mod state_machine;
#[cfg(test)]
mod tests;
mod time;
pub mod transactions;

pub(crate) use self::core::{CoordinatorCore, Output};
pub(crate) use load::{LoadError, load};
pub use marker::TransactionMarker;
pub(crate) use shard::is_live;
pub use state_machine::{
    AppendId, Effect, LogRecord, LogReplay, Phase, StateMachine, Token, VerifiedTransaction,
};
pub use time::{Millis, Now};
