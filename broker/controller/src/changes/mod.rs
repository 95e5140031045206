//! The requests to the controller. Each is a type with an implementation of [`Change`], which calls
//! the functions in [`super::plan`]. [`super::voters`] defines the change of a voter.
//!
//! [`Change`]: super::change::Change

mod brokers;
mod cluster;
mod configs;
mod history;
mod mirrors;
mod partitions;
mod placement;
mod purge;
mod restore;
mod security;
mod tiering;
mod topics;
mod undo;

pub use brokers::{Fencing, LivenessChange, RegisterBroker, RegisterMember, RemoveBroker};
pub use cluster::{AllocateProducerIds, EnsureClusterId, FinalizeUpgrade};
pub use configs::AlterConfigs;
pub use history::AlterHistory;
pub(crate) use mirrors::revoke_copied_rights;
pub use mirrors::{
    AlterMirrors, MirrorError, check_mirror_reversal, check_mirror_start, copies_acls,
    diverged_prefix,
};
pub use partitions::{AlterPartitions, ElectLeaders, HandOver, Reassign, ReportLogs, Withdraw};
pub use placement::{ReleasePartitions, SetStopPermit, StartMoves};
pub use purge::{
    CompleteErasures, ConfirmBucketErasures, Purge, PurgeError, Purged, pending_purge,
};
pub use restore::{
    Restore, RestoreError, RestoreTopic, check_restore, former_rights, is_being_erased,
    select_topic,
};
pub use security::{
    AlterCredentials, AlterQuotas, AlterRole, CreateAcls, CredentialChange, DeleteAcls,
    NAME_BYTES_MAX, QuotaChanges, SecurityError, is_user_name,
};
pub(crate) use tiering::hold_newest_backup;
pub use tiering::{
    BeginBackup, BeginCut, CommitRemoteLogs, CompleteCut, RequestUploads, SetBucketOwner,
    SetLostOffsets,
};
pub use topics::{CreatePartitions, CreateTopics, CreatedTopic, DeleteTopics};
pub use undo::{UndoError, UndoOperation};
