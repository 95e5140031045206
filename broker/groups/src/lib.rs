//! Runs the state machines of `varve-coordinator` on a broker: groups, queues and transactions.
//!
//! Each module uses only those below it:
//!
//! ```text
//! lag           measures how far groups are behind
//! share         delivers the records of share groups, on their leaders
//! coordinator   runs the state machines of groups and transactions
//! budgets       what the state of clients may use
//! ```
#![forbid(unsafe_code)]

pub mod budgets;
pub mod coordinator;
pub mod lag;
pub mod share;
