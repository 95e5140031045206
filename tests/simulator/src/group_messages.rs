//! The requests of raw group members and their responses, as the invariants receive them.

use varve_protocol::ErrorCode;
use varve_protocol::messages::join_group::JoinGroupResponse;

#[derive(Clone, Debug)]
pub(crate) struct GroupRequest {
    pub(crate) group: String,
    pub(crate) member: String,
    pub(crate) generation: i32,
    pub(crate) kind: GroupRequestKind,
}

#[derive(Clone, Debug)]
pub(crate) enum GroupRequestKind {
    Join,
    /// The leader lists the members with their partitions.
    Sync(Vec<(String, String)>),
    FetchOffsets(Vec<i32>),
    Heartbeat,
    /// Partitions with their offsets.
    Commit(Vec<(i32, i64)>),
    Leave,
}

#[derive(Debug)]
pub(crate) enum GroupResponse {
    Joined(JoinGroupResponse),
    /// The partitions, separated by commas.
    Assigned(String),
    Offsets(Vec<(i32, i64)>),
    Done,
    Failed(ErrorCode),
}
