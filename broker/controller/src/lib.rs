//! What only the active controller does: it decides every change of the metadata.
//!
//! - `change`: what a request to the controller defines. `changes`: the requests.
//! - `planning`: the state in which a request is planned.
//! - `plan`: the decisions, as pure functions from an image to records. `placement`: which brokers
//!   get replicas.
//! - `liveness`: which brokers are alive. `diagnosis`: which of them are sick. `ejections`: when
//!   those lose their partitions.
//! - [`balancer`]: where replicas, leaders and votes should be. `loads`: its measurements.
//! - [`overview`]: whether the cluster is healthy, and which broker may stop.
//! - `history`: which operations can be undone.
//! - `reports`: the logs that replicas have reported for elections.
//! - `voters`: changes of the metadata quorum.
//!
//! This crate does no I/O and reads no clock. The broker's planner runs it on the leader of the
//! metadata quorum.
#![forbid(unsafe_code)]

pub mod balancer;
mod change;
mod changes;
mod diagnosis;
mod ejections;
mod history;
mod liveness;
mod loads;
pub mod overview;
mod placement;
pub mod plan;
mod planning;
mod reports;
mod session_timeout;
#[cfg(test)]
mod tests;
mod voters;

pub use change::{Change, ChangeError, FailedLogs, check_item_count};
pub use changes::{
    AllocateProducerIds, AlterConfigs, AlterCredentials, AlterHistory, AlterMirrors,
    AlterPartitions, AlterQuotas, AlterRole, BeginBackup, BeginCut, CommitRemoteLogs, CompleteCut,
    CompleteErasures, ConfirmBucketErasures, CreateAcls, CreatePartitions, CreateTopics,
    CreatedTopic, CredentialChange, DeleteAcls, DeleteTopics, ElectLeaders, EnsureClusterId,
    Fencing, FinalizeUpgrade, HandOver, LivenessChange, MirrorError, NAME_BYTES_MAX, Purge,
    PurgeError, Purged, QuotaChanges, Reassign, RegisterBroker, RegisterMember, ReleasePartitions,
    RemoveBroker, ReportLogs, RequestUploads, Restore, RestoreError, RestoreTopic, SecurityError,
    SetBucketOwner, SetLostOffsets, SetStopPermit, StartMoves, UndoError, UndoOperation, Withdraw,
    check_mirror_reversal, check_mirror_start, check_restore, copies_acls, diverged_prefix,
    former_rights, is_being_erased, is_user_name, pending_purge, select_topic,
};
pub use diagnosis::disk_fault;
pub use ejections::{Ejections, QUIET_MS_MAX};
pub use history::{DiskRoom, ExpireOperations, choose_excess_operations};
pub use liveness::{Heartbeat, HeartbeatOutcome, Liveness};
pub use loads::Loads;
pub use plan::{
    AlteredPartition, BrokerRegistration, ConfigChange, ConfigEdits, ConfigError, ConfigResource,
    Election, ElectionError, Handover, IsrChange, MetadataLimits, NewPartitions, NewTopic,
    PlanSettings, ProducerIdBlock, Reassignment, ReassignmentError, RegistrationError,
    RemovalError, ReplicaAssignment, TopicError, TopicSelector, leads_nothing_movable,
};
pub use planning::{IdSource, Planning};
pub use reports::{LogReports, ReportedLog};
pub use session_timeout::{SESSION_TIMEOUT_MS_MIN, SessionTimeout};
pub use voters::{VoterAttempt, VoterChange, VoterChanged, VoterError};
