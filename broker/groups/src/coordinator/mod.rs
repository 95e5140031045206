//! Coordinators: replicated state machines, one for each partition of an internal topic.
//!
//! A coordinator runs on the broker that leads the partition. `CoordinatorRuntime` hosts any
//! [`StateMachine`]: it loads the log, appends records, runs timers, and follows leader elections.
//! The crate [`varve_coordinator`] contains the state machines.
//!
//! ```text
//! handler ── step, ask ──► CoordinatorRuntime ──► CoordinatorShard ──► CoordinatorCore ──► StateMachine
//!                          (one per kind)         (one per partition)   (election, requests, appends)
//! ```

pub mod groups;
mod kind;
mod limit_warning;
mod load;
mod runtime;
mod shard;
#[cfg(test)]
mod tests;
pub mod transactions;
mod write_debt;
mod write_rates;

pub use load::LoadedLog;
#[cfg(test)]
pub(crate) use load::load;
pub use varve_coordinator::{Phase, StateMachine, TransactionMarker};
