//! The simulator: a cluster of three to seven brokers in one thread, controlled by one seed.
//!
//! The seed decides the clocks, the network, the disks, the faults and the clients. The brokers are
//! the real ones, in the environment of [`varve_test::simulation`]. The [`invariants`] check a broker
//! after each of its steps. The simulator injects faults for a while and then repairs everything. The
//! cluster must then become stable: all replicas are equal and in sync, and a new record is
//! acknowledged.
//!
//! | modules | content |
//! |---|---|
//! | `world`, `step` | the events in their order, and what follows a step of a broker |
//! | `machine`, `process`, `durable_log` | the settings of a broker, and what is observed of it |
//! | `nemesis`, `damage`, `addresses`, `full_disks` | the faults |
//! | `connections`, `frame_order` | how raw clients send requests |
//! | `clients`, `readers`, `members`, `transactions` | raw clients, which also send what correct ones never do |
//! | `applications` | the producer and the consumers of the client crate |
//! | `administrator`, `operations` | topics, settings, reassignments, voters, deleted records |
//! | `convergence` | the stable state at the end |
//! | `profile`, `coverage`, `seeds`, `sabotage` | the kind of run, what occurred, many runs, deliberate bugs |
//!
//! Most of these files contain state that the `World` owns. Their submodules implement how it
//! changes.
#![forbid(unsafe_code)]

pub mod clock;
pub mod coverage;
pub mod invariants;
pub mod profile;
pub mod sabotage;
pub mod seeds;

mod addresses;
mod administrator;
mod applications;
mod clients;
mod connections;
mod convergence;
pub mod durable_log;
pub mod process;
mod readers;

mod damage;

mod frame_order;
mod full_disks;
mod logs;
mod machine;
mod members;
mod nemesis;
mod operations;
mod spawn;
mod step;
mod transactions;

mod world;

pub use profile::Length;
pub use world::{Outcome, RunOptions, simulate};
