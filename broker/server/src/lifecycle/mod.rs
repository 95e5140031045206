//! The start, the background tasks and the shutdown of a broker.
//!
//! docs/internals/tasks.md lists its threads and tasks, and what ends each of them.
//!
//! - `start`: the steps before the broker serves. `serving`: normal
//!   operation and orderly shutdown. `process`: runs them in an operating system.
//! - `catch_up`: delays readiness. `disk_probe`: syncs an idle disk. `page_cache`: how much data stays in the page cache.
//! - `space`: watches the free disk space. `signals`: handles SIGTERM and SIGINT. `observer`: the
//!   data for the HTTP port.
//! - `set_aside`: watches the data that is set aside. `conditions`: what an operator should see.
//! - `secrets`: reads certificates, keys and passwords.
//! - `read_retries`: repeats failed reads until they succeed.

mod activity;
mod audit_file;
mod catch_up;
mod conditions;
mod decommission;
mod disk_probe;
mod first_admin;
mod labels;
mod observer;
mod page_cache;
mod process;
mod scrub;
mod secrets;
mod serving;
mod set_aside;
mod signals;
mod space;
mod start;

pub use process::{RunningBroker, start};
pub use secrets::check_files;
pub use start::{Launched, ServingEnded, Setup, launch};
