//! One member of a classic group.

use bytes::Bytes;
use varve_protocol::vocabulary::MonotonicMs;

use super::assigned_topics::AssignedTopics;
use crate::groups::effect::JoinedMember;
use crate::groups::ids::MemberId;
use crate::groups::session::MemberSession;
use crate::state_machine::Token;

/// An assignor that a member supports, with the member's metadata for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name, such as `range`.
    pub name: String,
    /// Opaque bytes for the leader.
    pub metadata: Bytes,
}

/// A member: who it is, what it supports, what it waits for.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: MemberId,
    /// The instance id of a static member.
    pub instance_id: Option<String>,
    /// The client id of the connection that joined.
    pub client_id: String,
    /// The address that joined, in Kafka's spelling (`/127.0.0.1`).
    pub client_host: String,
    /// How long a rebalance waits for it.
    pub rebalance_timeout_ms: i32,
    /// How long it may be silent.
    pub session_timeout_ms: i32,
    /// Supported protocols, in order of preference, names unique.
    pub protocols: Vec<Protocol>,
    /// The leader's bytes for it.
    pub assignment: Bytes,
    pub(crate) topics: AssignedTopics,
    pub(crate) awaiting_join: Option<Token>,
    pub(crate) awaiting_sync: Option<Token>,
    /// It has not been in a generation yet: its session timeout does not bind, since a client of
    /// JoinGroup v0 to v3 does not know its id before.
    pub(crate) is_new: bool,
    /// It was outdated, so its requests get UNKNOWN_MEMBER_ID. It stays until a new member joins or
    /// its session ends: an empty group would accept the old positions, which aiokafka commits without
    /// a member ID before it joins again.
    pub(crate) is_fenced: bool,
    /// The order of joining, by which a new leader is chosen.
    pub(crate) seniority: u64,
    pub(crate) session: MemberSession,
}

impl Member {
    /// The time since its last heartbeat. It is 0 while the member waits for a response.
    #[must_use]
    pub fn silence_ms(&self, now: MonotonicMs) -> i64 {
        let is_waiting = self.awaiting_join.is_some() || self.awaiting_sync.is_some();
        if is_waiting { 0 } else { self.session.silence_ms(now) }
    }

    /// Whether it brings exactly what it brought before.
    pub(crate) fn matches(&self, protocols: &[Protocol]) -> bool {
        self.protocols == protocols
    }

    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|known| known.name == protocol)
            .map(|known| known.metadata.clone())
            .unwrap_or_default()
    }

    pub(crate) fn joined(&self, protocol: &str) -> JoinedMember {
        JoinedMember {
            member_id: self.id.to_string(),
            group_instance_id: self.instance_id.clone(),
            metadata: self.metadata(protocol),
        }
    }

    /// Members that wait for the others need not send heartbeats.
    pub(crate) fn satisfies_session(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}
