//! The varve broker, as a library. The crate `varve-cli` contains the program that runs it.
#![forbid(unsafe_code)]

pub mod broker;

pub mod cluster;
mod cluster_clock;
pub mod config;
pub mod coordinator;
mod crypto;
/// Checks and prints the files of a data directory; does not change them.
pub mod data_dir {
    pub use varve_storage::{
        CheckReport, DumpLine, Problem, RealDisk, SET_ASIDE_DIR, SetAsideItem, Severity, check,
        dump, dump_records, inspect, is_in_use, list_set_aside, mark_restored,
    };

    pub use crate::metadata::METADATA_DIRECTORY;
}
mod fetch;
mod handlers;
pub mod http;
mod lease;
mod log_rate_limit;
pub mod memory;
pub mod metadata;
pub mod metrics;
pub mod overview;
mod partition;
pub mod peers;
mod ports;
mod replica;
mod security;
pub mod server;
pub mod shard;

mod transaction_markers;
mod typed_answer;

use varve_runtime::{clock, random, spawn};

pub use varve_controller as controller;
pub use varve_metadata::topic_config;
