//! The partitions that a broker hosts: their logs, their replication, and reading from them.
//!
//! - [`shard`]: the threads that own the logs, and decide what each replica does.
//! - [`replica_fetch`]: carries records from leaders to followers.
//! - [`reader`]: reads a partition from the disk or from the bucket.
//! - [`failed_reads`]: the reads that the broker repeats until they succeed.
//! - [`consumer_fetch`]: serves the fetches of consumers.
//! - [`leadership`]: finds the partition of a request, if this broker may serve it.
//! - [`cluster_clock`]: decides whether retention may trust the clock of this broker.
#![forbid(unsafe_code)]

pub mod cluster_clock;
pub mod consumer_fetch;
pub mod failed_reads;
pub mod leadership;
pub mod metadata_lease;
pub mod reader;
pub mod replica_fetch;
pub mod shard;
