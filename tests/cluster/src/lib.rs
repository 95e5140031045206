//! A simulated varve cluster in memory, for tests of applications that use [`varve_client`].
//!
//! ```
//! use varve_client::{OffsetReset, ProducerRecord};
//! use varve_test::TestCluster;
//!
//! # varve_test::run(async {
//! let cluster = TestCluster::start(7).await;
//! let client = cluster.client().await;
//! let producer = client.producer().build().await?;
//! let orders = client.consumer("billing").subscribe(["orders"]);
//! let mut orders = orders.auto_offset_reset(OffsetReset::Earliest).build().await?;
//!
//! producer.send(ProducerRecord::new("orders", "before")).await?;
//! cluster.crash(cluster.leader_of("orders", 0).unwrap());
//! producer.send(ProducerRecord::new("orders", "after")).await?;
//!
//! assert_eq!(orders.recv().await?.unwrap().value_str(), Some("before"));
//! assert_eq!(orders.recv().await?.unwrap().value_str(), Some("after"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! # Time
//! Everything runs in one thread, in virtual time. The cluster follows tokio's clock, which stops
//! while a task runs and jumps to the next deadline when all tasks wait. A test of an hour takes
//! seconds. Either write
//!
//! ```ignore
//! #[tokio::test(start_paused = true)]
//! async fn billing_survives_a_crash() { /* … */ }
//! ```
//!
//! with tokio's feature `test-util`, or call [`run`]. On a clock that is not paused the cluster works in real time.
//!
//! If a test awaits something that never happens, virtual time advances without end. Use
//! `tokio::time::timeout`, which takes no real time here.
//!
//! # Randomness
//! One seed determines all random choices of the cluster and its clients. The same test with the
//! same seed produces the same events, as [`TestCluster::history`] shows. The seed does not control
//! randomness in the test itself: `tokio::select!` without `biased`, tokio's `watch`, or the order
//! of a `HashMap`. Run a test with many seeds to cover many histories.
//!
//! # What is real
//! The brokers and the client are the real ones. Only their environment is simulated: the threads,
//! the clocks, the connections, and disks that lose data which was not synced. TLS, QUIC and the HTTP
//! port are not available.
//!
//! The cluster checks varve's own invariants after each step of a broker. A violation fails the test.
//!
//! [`simulation`] gives finer control. varve's own simulator uses it.
#![forbid(unsafe_code)]

mod acknowledgements;
mod bucket;
mod clock;
mod cluster;
mod durable_log;
mod event_queue;
mod handle;
mod job_faults;
mod name_server;
mod network;
mod random;
mod run;
mod scheduler;
pub mod simulation;
mod spawn;
mod tap;
mod trace;

// For the simulator.
#[doc(hidden)]
pub mod coverage;
#[doc(hidden)]
pub mod erasure;
#[doc(hidden)]
pub mod group_messages;
#[doc(hidden)]
pub mod invariants;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod process;

pub use bucket::{BucketFaults, BucketOperation, Refusal, SimBucket};
pub use cluster::{TestCluster, TestClusterBuilder, WaitTimeout};
pub use handle::{ClusterHandle, LostMessage};
#[doc(hidden)]
pub use job_faults::SimJobs;
pub use run::run;
pub use varve_protocol::vocabulary::BrokerId;
