//! The HTTP port: liveness, readiness, the progress of the start, metrics, and the state of the
//! cluster.
//!
//! It runs on its own thread and runtime, so that it responds correctly even if the runtime for the
//! Kafka protocol is blocked. All endpoints are read-only, except for the console. Another crate has
//! its pages.
//!
//! Probes only read a few atomics on that thread. All other endpoints may block on disks, shards
//! and locks, or take long in a large cluster. They run on `READERS` separate threads, so that a
//! scrape never delays a probe.

mod access;
mod cluster;
mod console;
mod gauges;
mod groups;
mod health;
mod mirrors;
mod monitored_broker;
mod port;
mod response;
mod routes;
mod tunnel;
mod unread;

#[cfg(test)]
mod tests;

pub use access::{Credentials, Hosts, Rejection, Viewer, Visitor};
pub use console::{ConsoleAccess, ConsoleUser, LoginMethods};
pub use gauges::{FollowerGauge, Gauges, PartitionGauges, write_cluster, write_disk};
pub use groups::write_groups;
pub use health::{Check, Health};
pub(crate) use mirrors::write_mirrors;
pub use monitored_broker::{Detail, MonitoredBroker};
pub use port::{PortOptions, serve};
pub(crate) use routes::blocked_ms;
pub use routes::{STALL_MS_MAX, handle_get};
pub use unread::ResponseReader;
