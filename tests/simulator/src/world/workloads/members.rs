//! Raw members of consumer groups. They join, commit and pause, and may continue after their session
//! has expired. They read no records.

mod protocol;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::join_group::JoinGroupResponse;
use varve_test::group_messages::GroupRequest;
use varve_test::invariants::Asked;

use crate::profile::Profile;
use crate::world::frame_order::FrameOrder;

/// How long a member waits for a response.
pub(crate) const PATIENCE_US: u64 = 1_500_000;

/// All members of all groups.
#[derive(Debug, Default)]
pub(crate) struct Members {
    members: Vec<Member>,
    requests: BTreeMap<u64, Request>,
    next_request: u64,

    is_stopped: bool,
    session_ms: i32,
    /// By member and machine.
    request_order: BTreeMap<(usize, usize), FrameOrder>,
}

#[derive(Debug)]
struct Member {
    group: String,
    /// The member id from the coordinator.
    id: String,
    generation: i32,
    state: MemberState,
    /// By partition: the last offset that the member has fetched or committed.
    offsets: Vec<(i32, i64)>,
    /// A commit without a response may still arrive, so the member repeats it before it goes on.
    uncommitted: Option<Vec<(i32, i64)>>,
    coordinator: Option<usize>,
    request: Option<u64>,
    paused_until_us: u64,
    /// Whether the member was paused for longer than its session timeout.
    is_zombie: bool,
    /// The time of the last request that succeeded.
    last_success_us: Option<u64>,
    committed_us: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberState {
    /// The member must join.
    NotJoined,
    /// The member has a generation. The leader also has the list of members.
    Joined(Vec<String>),
    /// The member has its assignment, but not the positions to read from.
    Assigned(Vec<i32>),
    Stable,
    /// The group rebalances. The member gives up its partitions and commits what it has processed.
    Leaving,
}

#[derive(Debug)]
struct Request {
    member: usize,
    body: GroupRequest,
    made_us: u64,
    /// The known state at the time of the request.
    asked: Asked,
}

impl Members {
    pub(crate) fn new(profile: &Profile) -> Self {
        let member = |group: usize| Member {
            group: format!("group-{group}"),
            id: String::new(),
            generation: -1,
            state: MemberState::NotJoined,
            offsets: Vec::new(),
            uncommitted: None,
            coordinator: None,
            request: None,
            paused_until_us: 0,
            is_zombie: false,
            last_success_us: None,
            committed_us: None,
        };
        let of_group = |group| std::iter::repeat_n(group, profile.members);
        let members = (0..profile.groups).flat_map(of_group).map(member).collect();
        // Some frames take twenty times as long as others.
        let latency_ms = i32::try_from(profile.latency_us / 1_000).expect("it is small");
        Self { members, session_ms: profile.session_ms + 200 * latency_ms, ..Self::default() }
    }

    pub(crate) fn groups(&self) -> BTreeSet<String> {
        self.members.iter().map(|member| member.group.clone()).collect()
    }

    /// Ends all pauses.
    pub(crate) fn wake(&mut self) {
        for member in &mut self.members {
            member.paused_until_us = 0;
        }
    }

    /// Stops all requests, so that the groups become stable.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Returns a member that is not in its group, or that has committed nothing since `since_us`.
    pub(crate) fn why_not_converged(&self, since_us: u64) -> Option<String> {
        if self.is_stopped {
            return None;
        }
        let is_late = |at: Option<u64>| at.is_none_or(|at| at < since_us);
        for (index, member) in self.members.iter().enumerate() {
            if is_late(member.last_success_us) || member.state != MemberState::Stable {
                return Some(format!("member {index} is not stable: {member:?}"));
            }
            if is_late(member.committed_us) && !member.offsets.is_empty() {
                return Some(format!("member {index} has committed nothing new: {member:?}"));
            }
        }
        None
    }
}

impl Member {
    fn on_joined(&mut self, response: JoinGroupResponse) {
        let is_leader = response.leader == response.member_id;
        self.id = response.member_id;
        // The first response only assigns the member ID.
        if response.error_code == 0 {
            self.generation = response.generation_id;
            let members = response.members.into_iter().map(|member| member.member_id);
            let mut members: Vec<_> = members.filter(|_| is_leader).collect();
            members.sort_unstable();
            self.state = MemberState::Joined(members);
        }
    }

    fn on_error(&mut self, error: ErrorCode) {
        match error {
            ErrorCode::RebalanceInProgress
                if self.state == MemberState::Stable && !self.offsets.is_empty() =>
            {
                self.state = MemberState::Leaving;
            }
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {
                self.state = MemberState::NotJoined;
            }
            ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound => {
                self.state = MemberState::NotJoined;
                self.id.clear();
            }
            // The coordinator has moved, or is not ready.
            _ => self.coordinator = None,
        }
    }
}
