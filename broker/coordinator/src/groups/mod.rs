//! Consumer groups and committed offsets.
//!
//! [`Coordinator`] is the state machine of one partition of the offsets topic, with its [`Group`]s.
//! Only clients interpret assignments.
//!
//! Absent: the protocols of KIP-848, KIP-932 and KIP-1071.
//! Source: Kafka's `group-coordinator` (classic groups), KIP-62, 98, 345, 394, 447, 496, 518, 814.

mod commit;
mod coordinator;
mod effect;
mod group;
mod ids;
mod join;
mod member;
mod membership;
mod offsets;
mod pending;
mod pending_offsets;
pub mod records;
mod replay;
mod settings;
mod step;
mod subscription;
mod sync;
#[cfg(test)]
mod tests;
mod timer;

pub use commit::{Commit, CommitOffset, TransactionalCommit};
pub use coordinator::Coordinator;
pub use effect::{
    Effect, GroupEvent, JoinResponse, JoinedMember, RebalanceCause, Response, SyncResponse,
};
pub use group::{Group, StateName};
pub use ids::{GroupId, MemberId};
pub use join::Join;
pub use member::{Member, Protocol};
pub use membership::{Heartbeat, LeavingMember};
pub use offsets::{Committed, Offsets};
pub use pending_offsets::PendingOffsets;
pub use replay::Replay;
pub use settings::{GroupSettings, TEXT_BYTES_MAX};
pub use sync::Sync;

pub use super::placement::partition_of;
pub use super::state_machine::{AppendId, Token};
