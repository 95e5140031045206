//! The varve broker, as a library. The crate `varve-cli` contains the program that runs it.
//!
//! It connects the crates `cluster`, `security`, `groups` and `jobs`.
//!
//! Each module uses only those below it:
//!
//! ```text
//! lifecycle       starts and stops everything
//! recovery        forms a new quorum from stopped brokers
//! membership      registers the broker, sends heartbeats, and serves other brokers
//! http            probes, metrics, and the users of the console
//! handlers        the requests of clients
//! broker          the state that the handlers share
//! ports           binds the sockets for clients and for brokers
//! start_error     why a broker cannot start
//! ```
#![forbid(unsafe_code)]

pub mod broker;
mod handlers;
pub mod http;
pub mod lifecycle;
mod membership;
mod ports;
pub mod recovery;
pub mod start_error;

pub use handlers::permissions_table;
pub use lifecycle::check_files;
pub use varve_jobs::{JobFaults, activities as job_activities};
pub use varve_net::listener::certificate_hosts;

/// Checks and prints the files of a data directory; does not change them.
pub mod data_dir {
    pub use varve_storage::{
        CheckProgress, CheckReport, DUMPED_HEADERS_MAX, DataDir, DataDirError, DumpLine,
        FORMAT_FILE, Problem, RealDisk, SET_ASIDE_DIR, SetAsideItem, Severity, check, dump,
        dump_records, inspect, is_in_use, list_set_aside, mark_restored,
    };

    pub use varve_cluster::metadata_log::METADATA_DIRECTORY;
}
