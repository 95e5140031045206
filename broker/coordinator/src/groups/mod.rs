//! Groups and committed offsets.
//!
//! [`Coordinator`] is the state machine of one partition of the offsets topic, with its [`Group`]s.
//! The members of a group use the classic protocol, or the modern one of KIP-848 and KIP-932.
//!
//! Absent: the protocol of KIP-1071. Source: Kafka's `group-coordinator`, KIP-98, 447, 496, 518.

mod classic;
mod commit;
mod coordinator;
mod effect;
mod group;
mod ids;
mod modern;
mod names;
mod offsets;
mod pending;
mod pending_offsets;
mod producer_connections;
pub mod records;
mod replay;
mod session;
mod settings;
mod step;
#[cfg(test)]
mod tests;
mod timer;

pub use classic::group::ClassicGroup;
pub use classic::join::Join;
pub use classic::member::{Member, Protocol};
pub use classic::membership::{Heartbeat, LeavingMember};
pub use classic::sync::Sync;
pub use commit::{Commit, CommitOffset, TransactionalCommit};
pub use coordinator::Coordinator;
pub use effect::{
    Effect, GroupEvent, HeartbeatResponse, JoinResponse, JoinedMember, RebalanceCause, Response,
    SyncResponse,
};
pub use group::{Group, GroupKind};
pub use ids::{ConnectionId, GroupId, MemberId};
pub use modern::group::ModernGroup;
pub use modern::member::{ModernMember, Partitions};
pub use modern::request::{MatchedRegex, MemberHeartbeat, fits_share_session};
pub use names::{GroupType, StateName};
pub use offsets::{Committed, Offsets, find_stored_topic, mirror_epoch};
pub use pending_offsets::PendingOffsets;
pub use replay::Replay;
pub use session::{Disconnect, reconnect_ms};
pub use settings::{GroupSettings, TEXT_BYTES_MAX};

pub use super::placement::partition_of;
pub use super::state_machine::{AppendId, Token};
