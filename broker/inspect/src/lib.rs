//! Reads the state of a cluster through the client, and explains its problems. The command line and
//! the console both use it.
//!
//! [`Facts`] are gathered once. The rules in `brokers`, `bucket`, `budgets`, `mirror`, `partition`, `group`,
//! `slow` and `doctor` turn them into [`Finding`]s, with the most direct cause first. [`impact`] describes
//! what a destructive operation would remove.
#![forbid(unsafe_code)]

mod brokers;
mod bucket;
mod budgets;
mod doctor;
mod facts;
mod finding;
pub mod gather;
mod group;
pub mod history;
mod hot_key;
pub mod impact;
pub mod mirror;
mod partition;
mod slow;
pub mod timestamp;
pub mod undone;
pub mod units;

pub use brokers::why_not_served;
pub use doctor::doctor;
pub use facts::{Facts, ask_each};
pub use finding::{Finding, some_of};
pub use group::{check_dead_letter_topic, why_group};
pub use partition::why_partition;
pub use slow::why_slow;
