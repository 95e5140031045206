//! What only the active controller does: it decides every change of the metadata.
//!
//! - `change`: what a request to the controller defines. `changes`: the requests.
//! - `planning`: the state in which a request is planned. `queued_change`: requests of all types in
//!   one queue.
//! - `plan`: the decisions, as pure functions from an image to records. `placement`: which brokers
//!   get replicas.
//! - `liveness`: which brokers are alive. `pending_heartbeats`: heartbeats that wait for the
//!   quorum's confirmation.
//! - `reports`: the logs that replicas have reported for elections.
//! - `voters`: changes of the metadata quorum.
//!
//! `metadata/planner.rs` runs this code on the leader of the metadata quorum.

mod change;
mod changes;
mod liveness;
pub(crate) mod pending_heartbeats;
mod placement;
pub mod plan;
pub(crate) mod planning;
pub(crate) mod queued_change;
mod reports;
mod voters;

pub use change::{Change, ChangeError, FailedLogs};
pub use changes::{
    AllocateProducerIds, AlterConfigs, AlterPartitions, CreatePartitions, CreateTopics,
    CreatedTopic, DeleteTopics, ElectLeaders, EnsureClusterId, Fencing, GrowInternalTopics,
    LivenessChange, Reassign, RegisterBroker, RegisterMember, RemoveBroker,
};
pub(crate) use liveness::Liveness;
pub use liveness::{Heartbeat, HeartbeatAnswer};
pub use plan::{
    AlteredPartition, BrokerRegistration, ConfigChange, ConfigEdits, ConfigError, ConfigResource,
    Election, ElectionRefused, IsrChange, MetadataLimits, NewPartitions, NewTopic, PlanSettings,
    ProducerIdBlock, Reassignment, ReassignmentRefused, RegisterRefused, RemovalRefused,
    ReplicaAssignment, TopicError, TopicSelector, leads_nothing_movable,
};
pub use planning::{IdSource, Planning};
pub use reports::{LogReports, ReportedLog};
pub use voters::{VoterChange, VoterRefused};
