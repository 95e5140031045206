//! The cluster's metadata: a log of records, and the image that results from them.
//!
//! The records and the image are values, which the crate [`varve_metadata`] defines.
//!
//! - [`store`]: the log on disk. `node`: this broker's member of the quorum. `planner`: plans
//!   changes on the controller. `writer`: the thread that runs them.
//! - `publisher`: creates logs, publishes the image and responds to requests once changes are
//!   committed. `reconcile`: makes logs and image agree when the broker starts.
//! - `event_log`: the latest changes, for operators.
//! - `handle`: access for the rest of the broker. `start`: opens the metadata and starts it.
//!
//! Every broker has the log and applies it. The quorum's leader is the controller and decides
//! changes; see [`varve_controller`]. Source: Kafka's KRaft (KIP-500, KIP-631).

mod controller;
mod event_log;
mod exposition;
mod gateway;
pub(crate) mod handle;
mod hosted;
mod node;
mod observer;
mod pending_heartbeats;
mod planner;
mod producer_ids;
mod publisher;
mod queued_change;
mod quorum_metrics;
mod reconcile;
mod replica_changes;
mod roles;
pub(crate) mod start;
pub mod store;
mod writer;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use event_log::{EventAudit, EventLog};
pub use gateway::ControllerGateway;
pub use handle::{EnsureTopicError, InternalTopic, MetadataHandle, MetadataUpdate};

pub use hosted::log_epochs;
pub use node::QuorumTransport;
pub use observer::MetadataObserver;
pub use producer_ids::ProducerIds;
pub use publisher::{HostReady, MetadataPublisher};
pub use reconcile::{ReconcileError, Reconciled};
pub use replica_changes::count_replica_changes;
pub use start::endpoint;
pub use start::{MetadataOptions, OpenedMetadata, StartedMetadata};
pub use store::{
    AppendError, LogOwner, METADATA_DIRECTORY, MetadataStore, OpenError, StoreOptions,
};

pub use writer::MetadataWriter;
