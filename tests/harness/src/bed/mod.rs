//! The fault bed: real brokers, real clients, and faults of all kinds.
//!
//! ```text
//! sandbox ─┬─ network ── hosts ── brokers
//!          └─ clients ── recorder ── history ── checker
//! ```
//! Each broker runs on its own host: a network namespace and a disk that the bed creates. A *round* injects a
//! fault and repairs it. Within a limit, all replicas must then be in sync, all clients must continue, and the
//! [checker](crate::checker) must accept what the clients recorded.
//!
//! A *cluster run* is one cluster with its history, and consists of several rounds. At its end, the bed compares
//! the replicas byte by byte, and checks the history again from its file.
//!
//! An operator (`operations`) creates and deletes topics, deletes records and changes settings meanwhile. After
//! each round, it checks that records disappeared only because of a rule that was in force.
//!
//! The bed names the faults that the machine does not support, and skips them. An error of the bed itself is a
//! panic. The [`sandbox`] removes everything at the end.

pub mod cluster;
mod cluster_run;
pub mod disk;
mod fault;
mod faults;
pub mod host;
pub mod network;
mod operations;
mod plan;
mod round;
mod run;
pub mod sandbox;
mod table;
mod tiering;
pub mod tool;
mod workload;

pub use fault::Fault;
pub use plan::Plan;
pub use run::run;
pub use table::print_table;
