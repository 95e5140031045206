//! Compares varve-client with the rdkafka crate and with Apache Kafka's Java client. All do the same work against the
//! same broker, first varve and then Apache Kafka.
//!
//! Each client runs in a process of its own that measures itself, so that processor time and memory are those of the
//! client alone. The processes of the clients alternate, because the speed of a shared machine changes.
#![expect(
    clippy::disallowed_methods,
    reason = "a load generator reads the clock and stops at the first surprise"
)]

mod arguments;
mod client;
mod comparison;
mod job;
mod librdkafka;
mod report;
mod row;
mod varve;

pub use arguments::Arguments;
pub use client::run_job;
pub use comparison::run;
