//! The harness for tests that need several crates: real broker processes, raw connections, clients
//! that record a history, and a checker for it.
//!
//! ```text
//! scenarios, bed ─► clients ─► recorder ─► checker
//! ```
//!
//! This is a library of test code. It panics on errors, because no caller could handle them. The
//! message says what was attempted, and contains the last lines of the broker's log.
#![forbid(unsafe_code)]

pub mod batches;
pub mod bed;
pub mod certificates;
pub mod checker;
pub mod clients;
pub mod clock;
pub mod cluster;
pub mod connection;
pub mod generated;
pub mod http;
pub mod lossy;
pub mod minio;
pub mod peers;
pub mod ports;
pub mod process;
pub mod recorder;
pub mod replicas;
pub mod responses;
pub mod runtime;
pub mod scenarios;
pub mod secured;
pub mod spawn;
