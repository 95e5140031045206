//! Measurements of real brokers, and the comparisons with Apache Kafka and with other Kafka clients.
#![forbid(unsafe_code)]

pub mod brokers;
#[cfg(feature = "compare")]
pub mod cloud;
#[cfg(feature = "compare")]
pub mod compare;
pub mod compare_builds;
#[cfg(feature = "compare-clients")]
pub mod compare_clients;
#[cfg(feature = "compare")]
mod latency;
mod lossy_link;
pub mod many_clients;
pub mod many_partitions;
pub mod monitoring;
pub mod restart_time;
mod spread;
pub mod tenants;
pub mod tiering;
pub mod transports;

/// An error that ends a measurement.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
