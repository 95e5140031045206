//! What a coordinator asks of the world, and the responses that it gives late.

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
pub use varve_protocol::messages::describe_lag::RebalanceCause;
use varve_protocol::messages::store_windows::StoredWindow;
use varve_protocol::vocabulary::TopicIdPartition;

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
    /// To ConsumerGroupHeartbeat and ShareGroupHeartbeat.
    Heartbeat(HeartbeatResponse),
    /// To a partition's leader. It has the stored window if the leader has opened it.
    Window(Result<StoredWindow, ErrorCode>),
}

impl Response {
    /// The response to the same request if its records were not stored.
    pub(super) fn failed(self, error: ErrorCode) -> Self {
        match self {
            Self::Join(response) => Self::Join(JoinResponse::error(error, &response.member_id)),
            Self::Sync(_) => Self::Sync(SyncResponse::error(error)),
            Self::Commit(_) => Self::Commit(error),
            Self::Delete(_) => Self::Delete(error),
            Self::Heartbeat(_) => Self::Heartbeat(error.into()),
            Self::Window(_) => Self::Window(Err(error)),
        }
    }
}

/// The response to the heartbeat of a consumer group or a share group.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatResponse {
    pub error: ErrorCode,
    pub message: Option<String>,
    pub member_epoch: i32,
    /// When the member is to send its next heartbeat.
    pub interval_ms: i32,
    /// All its partitions in ascending order, if it may not know them.
    pub assignment: Option<Vec<TopicIdPartition>>,
    /// The caller is to match this expression against the topics again.
    pub stale_regex: Option<String>,
}

impl HeartbeatResponse {
    pub fn rejected(error: ErrorCode, message: impl Into<String>) -> Self {
        Self { message: Some(message.into()), ..error.into() }
    }
}

impl From<ErrorCode> for HeartbeatResponse {
    fn from(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
            member_epoch: 0,
            interval_ms: 0,
            assignment: None,
            stale_regex: None,
        }
    }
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
    /// The session of a member expired, or ended early because its connection had closed.
    MemberExpired { group: GroupId, member: MemberId, is_early: bool },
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
