//! A broker without threads, sockets and clocks, built from the production code.
//!
//! The simulator `varve-simulator` uses it, and so does `varve-test`, the in-memory cluster for
//! tests of clients. Both share the [`network`] between the brokers, and the source of [`random`]
//! numbers. All decisions are made by production code: the metadata quorum and its planner,
//! publisher and liveness checks; the shard with its partitions, logs and replicas; the replication
//! plans and sessions; the coordinators of groups and transactions; and the handlers for requests
//! about metadata. This module only replaces the tasks of a real broker, which decide when to send,
//! wait and retry.
//!
//! ```text
//! on_time, on_packet, on_connected, produce … ──► SimulatedBroker ──► poll_output: packets, answers,
//!                                                                  work that takes time
//! ```
//!
//! The linker removes this module from the binary, because no command uses it. It is not behind a
//! Cargo feature, so that the broker is built only once, with and without its tests.

mod broker;
mod changes;
mod cluster_requests;
mod coordinator_set;
mod coordinators;
mod dialing;
mod durable_log;
mod following;
mod isr_proposer;
mod leading;
mod membership;
pub mod network;
mod options;
pub mod random;
mod shard;
mod tasks;
pub mod trace;
mod transactions;
mod view;
mod wire;

pub use crate::config::Voter;
pub use crate::shard::error_codes::{batch_error, produce_error};
pub use broker::{FetchedRecords, SimulatedBroker, StableRecords};
pub use changes::{ChangeOutcome, ClusterChange};
pub use cluster_requests::{ClusterRequest, ClusterResponse};
pub use coordinators::{GroupRequest, GroupResponse};
pub use durable_log::{DurableEntry, DurableLogState};
pub use options::{BrokerOptions, StartError, Work};
pub use transactions::{TransactionRequest, TransactionResponse};
pub use view::{CoordinatorView, GroupView, MetadataView, ReplicaView};
pub use wire::{ConnectionId, Dial, Lane, Output, Packet};
