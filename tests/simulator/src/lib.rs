//! The simulator: a cluster of three to seven brokers in one thread, controlled by one seed.
//!
//! The seed decides the clocks, the network, the disks, the faults and the clients. The brokers are
//! the real ones, in the environment of [`varve_test::simulation`]. Its invariants check a broker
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
//! | `machine`, `sabotage` | the settings of a broker; deliberate bugs |
//! | `profile` | the kind of run |
#![forbid(unsafe_code)]

pub mod clock;
pub mod profile;
pub mod sabotage;
pub mod seeds;
pub mod spawn;
pub mod stored_seeds;

mod machine;
mod world;

pub use profile::Length;
pub use profile::Scenario;
pub use world::{Outcome, RunOptions, simulate};
