//! The simulator: a cluster of three to seven brokers in one thread, controlled by one seed.
//!
//! The seed decides the clocks, the network, the disks, the faults and the clients. The brokers are
//! the real ones, in the environment of [`varve_test::simulation`]. The [`invariants`] check a broker
//! after each of its steps. The simulator injects faults for a while and then repairs everything. The
//! cluster must then become stable: all replicas are equal and in sync, and a new record is
//! acknowledged.
//!
//! Each module uses only those in the rows below it.
//!
//! | modules | content |
//! |---|---|
//! | `seeds`, `stored_seeds` | many runs; the seeds that show deliberate bugs and rare branches |
//! | `world` | one run: its faults, its workloads and the order of its events |
//! | `invariants`, `machine`, `sabotage` | what must hold; the settings of a broker; deliberate bugs |
//! | `process`, `durable_log`, `group_messages` | what is observed of brokers and group members |
//! | `profile`, `coverage` | the kind of run, and what occurred in it |
#![forbid(unsafe_code)]

pub mod clock;
pub mod coverage;
pub mod durable_log;
pub mod invariants;
pub mod process;
pub mod profile;
pub mod sabotage;
pub mod seeds;
pub mod spawn;
pub mod stored_seeds;

mod group_messages;
mod machine;
mod world;

pub use profile::Length;
pub use profile::Scenario;
pub use world::{Outcome, RunOptions, simulate};
