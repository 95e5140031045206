//! What a coordinator asks of the world, and the responses that it gives late.

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;

use super::ids::{GroupId, MemberId};
use super::records::CoordinatorRecord;
use crate::state_machine;

/// One thing that the core asks for. Effects are carried out in their order.
pub type Effect = state_machine::Effect<Response, CoordinatorRecord, GroupEvent>;

/// A late response, by kind of request.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Join(JoinResponse),
    Sync(SyncResponse),
    /// To OffsetCommit and TxnOffsetCommit, for all partitions that the core was given, and to the
    /// end of a transaction.
    Commit(ErrorCode),
    /// To DeleteGroups or OffsetDelete, for the whole of what the core was asked.
    Delete(ErrorCode),
}

/// The response to JoinGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinResponse {
    pub error: ErrorCode,
    /// The generation, or −1.
    pub generation: i32,
    /// The kind of group.
    pub protocol_type: Option<String>,
    /// The protocol that the vote chose.
    pub protocol_name: Option<String>,
    /// The leader's member id.
    pub leader: String,
    /// Whether the leader may leave the assignment as it is.
    pub skip_assignment: bool,
    /// The asking member's id.
    pub member_id: String,
    /// All members, for the leader only.
    pub members: Vec<JoinedMember>,
}

impl JoinResponse {
    #[must_use]
    pub fn error(error: ErrorCode, member_id: &str) -> Self {
        Self {
            error,
            generation: -1,
            protocol_type: None,
            protocol_name: None,
            leader: String::new(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: Vec::new(),
        }
    }
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinedMember {
    pub member_id: String,
    /// Its static instance id.
    pub group_instance_id: Option<String>,
    /// Its metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// The response to SyncGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct SyncResponse {
    pub error: ErrorCode,
    /// The kind of group.
    pub protocol_type: Option<String>,
    pub protocol_name: Option<String>,
    /// The leader's bytes for this member, as they came.
    pub assignment: Bytes,
}

impl SyncResponse {
    #[must_use]
    pub fn error(error: ErrorCode) -> Self {
        Self { error, protocol_type: None, protocol_name: None, assignment: Bytes::new() }
    }
}

/// Why a rebalance begins, as it is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebalanceCause {
    Joined,
    /// A member asked for it, or came back with other subscriptions.
    JoinedAgain,
    /// A member left in order.
    Left,
    /// The session of a member expired.
    Expired,
    /// Members did not ask for their assignment in time.
    NotSynced,
    /// A static member came back as another process, with other subscriptions.
    Replaced,
    /// The assignment could not be stored.
    NotStored,
}

impl RebalanceCause {
    pub const ALL: [Self; 7] = [
        Self::Joined,
        Self::JoinedAgain,
        Self::Left,
        Self::Expired,
        Self::NotSynced,
        Self::Replaced,
        Self::NotStored,
    ];

    /// A word for it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::JoinedAgain => "rejoined",
            Self::Left => "left",
            Self::Expired => "expired",
            Self::NotSynced => "not_synced",
            Self::Replaced => "replaced",
            Self::NotStored => "not_stored",
        }
    }
}

/// Something that an operator may want to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// A join phase began.
    RebalanceStarted { group: GroupId, reason: String },
    /// An assignment is stored and given out.
    RebalanceCompleted {
        group: GroupId,
        generation: i32,
        /// How many members it has.
        members: usize,
    },
    /// The last member went.
    GroupEmptied { group: GroupId, generation: i32 },
    /// The session of a member expired.
    MemberExpired { group: GroupId, member: MemberId },
    OffsetsCommitted {
        /// How many partitions.
        count: usize,
    },
    /// Offsets outlived their retention.
    OffsetsExpired {
        group: GroupId,
        /// How many partitions.
        count: usize,
    },
}
