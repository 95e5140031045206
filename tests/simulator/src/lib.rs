//! The simulator: a cluster of three to seven brokers in one thread, controlled by one seed.
//!
//! The seed decides the clocks, the network, the disks, the faults and the clients. The brokers use
//! the real cores (see `varve_broker::simulation`) and the simulated disk of `varve_storage`. The
//! [`invariants`] check a broker after each of its steps. The simulator injects faults for a while
//! and then repairs everything. The cluster must then become stable: all replicas are equal and in
//! sync, and a new record is acknowledged.
//!
//! - `world`: the events. `event_queue`: their order. `step`: the steps of a broker. `wires`: its
//!   messages. `machine`: its process, disk and clocks. `network`, `random` and `trace` are in
//!   `varve_broker::simulation`. `nemesis`: the faults. `damage`: damaged disks.
//!   `convergence`: the stable state at the end.
//! - `clients`: a producer and a reader. `crate_producer`: the producer of the client crate.
//!   `members`: consumer groups. `consumers`: how they read, with the consumer of the client crate.
//!   `transactions`: transactional producers, some of which are replaced while they run, and a
//!   `read_committed` consumer. `administrator`: topics, reassignments, and deleted records.
//!   `operations`: settings, and hundreds of topics. `addresses`: the addresses of brokers.
//!   `full_disks`: how operators free space. `frame_order`: the order of frames to and from
//!   clients. Most of these files contain state that the `World` owns. Their submodules implement
//!   how it changes.
//! - `profile`: the kind of run for a seed. `coverage`: the faults and code paths that occurred.
//! - `seeds`: many seeds. `sabotage`: deliberate bugs that the simulator must find.
#![forbid(unsafe_code)]

pub mod coverage;
pub mod invariants;
pub mod profile;
pub mod sabotage;
pub mod seeds;

mod addresses;
mod administrator;
mod clients;
mod consumers;
mod convergence;
mod crate_producer;
mod damage;
mod event_queue;
mod frame_order;
mod full_disks;
mod machine;
mod members;
mod nemesis;
mod operations;
mod spawn;
mod step;
mod transactions;
mod wires;
mod world;

pub use profile::Length;
use varve_broker::simulation::network;
pub use varve_broker::simulation::{random, trace};
pub use world::{Outcome, RunOptions, simulate};
