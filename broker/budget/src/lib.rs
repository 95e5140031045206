//! Charges the state that clients cause to its owners.
//!
//! A [`Budget`] limits one kind of state on a broker. Each piece of that state holds a [`Charge`],
//! which names its [`Owner`] and ends when it is dropped.
//!
//! This crate does no I/O, reads no clock and never waits. Memory that is held only during a request
//! is in `varve_runtime::memory`.
#![forbid(unsafe_code)]

mod budget;
mod eviction;
mod owner;

pub use budget::{Budget, BudgetUsage, Charge, OverBudget, leaves_reserve};
pub use eviction::{Evictable, choose_evicted};
pub use owner::Owner;
