//! The requests of raw group members and their responses, as the invariants receive them.

use varve_protocol::ErrorCode;
use varve_protocol::messages::join_group::JoinGroupResponse;

#[derive(Clone, Debug)]
pub struct GroupRequest {
    pub group: String,
    pub member: String,
    pub generation: i32,
    pub kind: GroupRequestKind,
}

#[derive(Clone, Debug)]
pub enum GroupRequestKind {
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
pub enum GroupResponse {
    Joined(JoinGroupResponse),
    /// The partitions, separated by commas.
    Assigned(String),
    Offsets(Vec<(i32, i64)>),
    Done,
    Failed(ErrorCode),
}
