//! The harness for tests that need several crates: real broker processes, raw connections, external
//! clients, and a checker for what the clients saw.
//!
//! This is a library of test code. It panics on errors, because no caller could handle them. The
//! message says what was attempted, and contains the last lines of the broker's log.
#![forbid(unsafe_code)]

pub mod answers;
pub mod bed;
pub mod certificates;
pub mod checker;
pub mod client_workload;
pub mod clients;
pub mod clock;
pub mod cluster;
pub mod connection;
pub mod exactly_once;
pub mod failover;
pub mod history;
pub mod http;
pub mod lossy;
pub mod mixed;
pub mod peers;
pub mod ports;
pub mod process;
pub mod replicas;
pub mod rounds;
pub mod runtime;
pub mod spawn;
pub mod workload;
