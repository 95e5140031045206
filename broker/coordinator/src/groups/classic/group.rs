//! A classic group: its state, its members, the vote for a protocol.
//!
//! This file defines the group and its invariants. `join`, `sync` and `membership` handle
//! the requests. Source: Kafka's classic group protocol (KIP-62, 345, 394), `ClassicGroup`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use varve_metadata::MetadataImage;
use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{MonotonicMs, Now, TimestampMs};

use super::member::{Member, Protocol};
use super::subscription;
use crate::groups::commit::Commit;
use crate::groups::effect::{JoinResponse, JoinedMember, RebalanceCause, Response, SyncResponse};
use crate::groups::ids::{GroupId, MemberId};
use crate::groups::names::StateName;
use crate::groups::records::{CoordinatorRecord, GroupMetadata, MemberMetadata, NO_TIME};
use crate::groups::session::MemberSession;
use crate::groups::step::{Outbox, Step};
use crate::groups::timer::Timer;
use crate::state_machine::{AppendId, Token};

/// How many generations can be assigned above the last stored one.
///
/// JoinGroup returns a new generation before it is stored. A coordinator that loads the group
/// therefore continues a whole stride above the stored generation, so that no generation is
/// assigned twice.
pub(crate) const GENERATION_STRIDE: i32 = 64;

/// The state of a group.
///
/// ```text
///             first join                        all joined, or the rebalance timeout
///   Empty ────────────────► PreparingRebalance ──────────────────► CompletingRebalance
///     ▲                       ▲    │    ▲  ▲                          │           │
///     │   all members gone    │    │    │  └──────────────────────────┘           │ leader's assignment
///     └───────────────────────┼────┘    │   join, leave, expiry, failed append     │ is durable
///                             │         │                                          ▼
///                             │         └───────────────────────────────────── Stable
///                             └ join or leave of a member, expiry, leader's rejoin
/// ```
#[derive(Debug)]
pub(crate) enum State {
    /// It has no members, but may hold offsets.
    Empty,
    /// Members are asked to join again.
    PreparingRebalance(JoinPhase),
    /// The new generation exists, and the group waits for the leader's assignment.
    CompletingRebalance {
        /// The members that have not sent SyncGroup yet.
        sync: SyncPhase,
        /// The append that stores the assignment.
        storing: Option<AppendId>,
    },
    /// Every member has an assignment.
    Stable(SyncPhase),
}

#[derive(Debug)]
pub(crate) struct JoinPhase {
    /// When the phase ends, or when the initial delay is checked again.
    pub(crate) deadline: Option<MonotonicMs>,
    /// Set in the first rebalance of an empty group, which waits for more members.
    pub(crate) initial: Option<InitialDelay>,
    /// The phase is over and waits for the generation's reservation.
    pub(crate) reserving: bool,
}

/// The initial delay of an empty group.
#[derive(Debug)]
pub(crate) struct InitialDelay {
    pub(crate) delay_ms: i64,
    pub(crate) remaining_ms: i64,
    pub(crate) member_added: bool,
}

/// The members that must still send SyncGroup in this generation, and their deadline.
#[derive(Debug, Default)]
pub(crate) struct SyncPhase {
    pub(crate) unsynced: BTreeSet<MemberId>,
    pub(crate) deadline: Option<MonotonicMs>,
}

/// A client that has received a member id and has not joined with it yet (KIP-394).
#[derive(Debug, Default)]
pub(crate) struct PendingMember {
    pub(crate) session: MemberSession,
}

/// A classic group.
#[derive(Debug)]
pub struct ClassicGroup {
    pub(crate) id: GroupId,
    pub(crate) state: State,
    pub(crate) generation: i32,
    /// The highest stored generation; `None` if the log has no record of the group.
    pub(crate) persisted_generation: Option<i32>,
    /// The next generation is at least this.
    pub(crate) generation_floor: i32,
    pub(crate) protocol_type: Option<String>,
    pub(crate) protocol_name: Option<String>,
    /// Invariant: if the group has members, this is one of them.
    pub(crate) leader: Option<MemberId>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// Instance id to member id. Invariant: the members with instance ids, each once.
    pub(crate) static_members: BTreeMap<String, MemberId>,
    pub(crate) pending_members: BTreeMap<MemberId, PendingMember>,
    /// How many members support a protocol.
    supported: BTreeMap<String, usize>,
    /// Topics that the members subscribe to, where that can be known.
    pub(crate) subscribed: Option<BTreeSet<String>>,
    /// The wall-clock time of the last state change.
    pub(crate) state_since: Option<TimestampMs>,
    /// How many rebalances began while this coordinator had the group.
    pub(crate) rebalances: BTreeMap<RebalanceCause, u64>,
    next_seniority: u64,
}

impl ClassicGroup {
    pub(crate) fn new(id: GroupId, now: Now) -> Self {
        Self {
            id,
            state: State::Empty,
            generation: 0,
            persisted_generation: None,
            generation_floor: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_members: BTreeMap::new(),
            supported: BTreeMap::new(),
            subscribed: None,
            state_since: Some(now.wall),
            rebalances: BTreeMap::new(),
            next_seniority: 0,
        }
    }

    #[must_use]
    pub fn state(&self) -> StateName {
        match self.state {
            State::Empty => StateName::Empty,
            State::PreparingRebalance(_) => StateName::PreparingRebalance,
            State::CompletingRebalance { .. } => StateName::CompletingRebalance,
            State::Stable(_) => StateName::Stable,
        }
    }

    #[must_use]
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// The kind of group; `None` when it only holds offsets.
    #[must_use]
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    #[must_use]
    pub fn protocol_name(&self) -> Option<&str> {
        self.protocol_name.as_deref()
    }

    /// The members, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// The members for which a rebalance waits.
    pub fn awaited_members(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| match self.state {
            State::PreparingRebalance(_) => member.awaiting_join.is_none(),
            State::CompletingRebalance { storing: None, .. } => self.is_leader(&member.id),
            _ => false,
        })
    }

    pub(crate) fn is_leader(&self, member: &str) -> bool {
        self.leader.as_deref() == Some(member)
    }

    pub(crate) fn transition(&mut self, state: State, now: Now) {
        self.state = state;
        self.state_since = Some(now.wall);
    }

    /// The rebalance timeout of the group: the highest one of its members.
    pub(crate) fn rebalance_timeout_ms(&self) -> i64 {
        self.members
            .values()
            .map(|member| i64::from(member.rebalance_timeout_ms))
            .max()
            .unwrap_or(0)
    }

    /// Whether all members have joined, and no member is pending.
    pub(crate) fn all_joined(&self) -> bool {
        self.pending_members.is_empty()
            && self.members.values().all(|member| member.awaiting_join.is_some())
    }

    pub(crate) fn awaiting_join_count(&self) -> usize {
        self.members.values().filter(|member| member.awaiting_join.is_some()).count()
    }

    /// The member check that every request makes.
    pub(crate) fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            match self.static_members.get(instance_id) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(owner) if **owner != *member_id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        match self.members.get(member_id) {
            Some(member) if !member.is_fenced => Ok(()),
            _ => Err(ErrorCode::UnknownMemberId),
        }
    }

    pub(super) fn is_fenced(&self, member_id: &str) -> bool {
        self.members.get(member_id).is_some_and(|member| member.is_fenced)
    }

    /// Whether this member may commit now. In a transaction, a producer that does not belong to a
    /// member may always do so, as before KIP-447.
    pub(crate) fn validate_commit(
        &self,
        commit: &Commit,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        match self.state {
            // An administrator, or a consumer that assigns itself.
            State::Empty if commit.generation < 0 => return Ok(()),
            _ if !commit.has_member() && is_transactional => return Ok(()),
            _ => self.validate_member(&commit.member_id, commit.instance_id.as_deref())?,
        }
        if commit.generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if !is_transactional && matches!(self.state, State::CompletingRebalance { .. }) {
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    /// A commit keeps its member's session alive.
    pub(crate) fn on_commit_accepted(&mut self, step: &mut Step<'_>, member_id: &str) {
        if matches!(self.state, State::Stable(_) | State::PreparingRebalance(_)) {
            self.renew_session(step, member_id);
        }
    }

    /// Whether the group has no members, and nothing in the log.
    pub(crate) fn is_unused(&self) -> bool {
        matches!(self.state, State::Empty)
            && self.persisted_generation.is_none()
            && self.generation == 0
            && self.pending_members.is_empty()
    }

    pub(crate) fn awaits(&self, timer: &Timer, entry: MonotonicMs) -> bool {
        match (timer, &self.state) {
            (Timer::Session(_, id), _) => {
                let member = self.members.get(id).map(|member| &member.session);
                let pending = self.pending_members.get(id).map(|pending| &pending.session);
                member.or(pending).is_some_and(|session| session.awaits(entry))
            }
            (Timer::Join(_), State::PreparingRebalance(phase)) => phase.deadline == Some(entry),
            (Timer::Sync(_), State::CompletingRebalance { sync, .. } | State::Stable(sync)) => {
                sync.deadline == Some(entry)
            }
            _ => false,
        }
    }

    /// An emptied map keeps a node of up to several kilobytes.
    pub(crate) fn free_empty_maps(&mut self) {
        if self.members.is_empty() && self.pending_members.is_empty() {
            self.members = BTreeMap::new();
            self.pending_members = BTreeMap::new();
            self.static_members = BTreeMap::new();
            self.supported = BTreeMap::new();
        }
    }

    /// Responds to all requests that wait for a rebalance.
    pub(crate) fn fail_waiting(&mut self, out: &mut Outbox, error: ErrorCode) {
        for member in self.members.values_mut() {
            if let Some(token) = member.awaiting_join.take() {
                out.respond(token, Response::Join(JoinResponse::error(error, &member.id)));
            }
            if let Some(token) = member.awaiting_sync.take() {
                out.respond(token, Response::Sync(SyncResponse::error(error)));
            }
        }
    }

    /// Whether a member with these protocols can join this group.
    pub(crate) fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if matches!(self.state, State::Empty) {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| self.is_candidate(&protocol.name))
    }

    fn is_candidate(&self, protocol: &str) -> bool {
        self.supported.get(protocol).copied().unwrap_or(0) == self.members.len()
    }

    /// The protocol with the most votes among those that all members support. Each member votes for
    /// its first one. The leader's order of preference breaks a tie.
    pub(crate) fn choose_protocol(&self) -> Option<String> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let choice = member.protocols.iter().find(|protocol| self.is_candidate(&protocol.name));
            if let Some(choice) = choice {
                *votes.entry(&choice.name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader))?;
        leader
            .protocols
            .iter()
            .map(|protocol| protocol.name.as_str())
            .find(|name| votes.get(name) == Some(&most))
            .map(str::to_owned)
    }

    pub(crate) fn add_member(&mut self, mut member: Member) {
        if self.members.is_empty() {
            self.supported.clear();
        }
        member.seniority = self.next_seniority;
        self.next_seniority += 1;
        for protocol in &member.protocols {
            *self.supported.entry(protocol.name.clone()).or_default() += 1;
        }
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), member.id.clone());
        }
        self.pending_members.remove(&member.id);
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }
        let earlier = self.members.insert(member.id.clone(), member);
        assert!(earlier.is_none(), "a member joins once");
    }

    /// Removes a member. Its waiting requests get UNKNOWN_MEMBER_ID, so that a client that is still
    /// running joins again.
    pub(crate) fn remove_member(&mut self, step: &mut Step<'_>, member_id: &str) -> bool {
        self.pending_members.remove(member_id);
        let Some(member) = self.take_member(member_id) else { return false };
        if let Some(token) = member.awaiting_join {
            step.join(token, JoinResponse::error(ErrorCode::UnknownMemberId, ""));
        }
        if let Some(token) = member.awaiting_sync {
            step.sync(token, SyncResponse::error(ErrorCode::UnknownMemberId));
        }
        if let State::CompletingRebalance { sync, .. } | State::Stable(sync) = &mut self.state {
            sync.unsynced.remove(&member.id);
        }
        true
    }

    /// Removes and returns a member, without responding to its waiting requests.
    pub(crate) fn take_member(&mut self, member_id: &str) -> Option<Member> {
        let member = self.members.remove(member_id)?;
        self.forget_protocols(&member.protocols);
        if let Some(instance_id) = &member.instance_id
            && self.static_members.get(instance_id) == Some(&member.id)
        {
            self.static_members.remove(instance_id);
        }
        if self.is_leader(member_id) {
            self.leader = self.oldest(|_| true);
        }
        Some(member)
    }

    fn forget_protocols(&mut self, protocols: &[Protocol]) {
        for protocol in protocols {
            if let Some(count) = self.supported.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(&protocol.name);
                }
            }
        }
    }

    /// Replaces the protocols and timeouts of a member that joins again.
    pub(crate) fn update_member(
        &mut self,
        member_id: &str,
        protocols: Vec<Protocol>,
        rebalance_timeout_ms: i32,
        session_timeout_ms: i32,
    ) {
        let member = self.members.get_mut(member_id).expect("the caller has found the member");
        member.rebalance_timeout_ms = rebalance_timeout_ms;
        member.session_timeout_ms = session_timeout_ms;
        let earlier = std::mem::replace(&mut member.protocols, protocols.clone());
        self.forget_protocols(&earlier);
        for protocol in protocols {
            *self.supported.entry(protocol.name).or_default() += 1;
        }
    }

    /// Stores the JoinGroup request that the member waits on. An earlier one, from a connection
    /// that the client has abandoned, gets a retriable error.
    pub(crate) fn await_join(&mut self, step: &mut Step<'_>, member_id: &str, token: Token) {
        let member = self.members.get_mut(member_id).expect("the caller has found the member");
        if let Some(earlier) = member.awaiting_join.replace(token) {
            step.join(earlier, JoinResponse::error(ErrorCode::RebalanceInProgress, member_id));
        }
    }

    /// As [`ClassicGroup::await_join`], for SyncGroup.
    pub(crate) fn await_sync(&mut self, step: &mut Step<'_>, member_id: &str, token: Token) {
        let member = self.members.get_mut(member_id).expect("the caller has found the member");
        if let Some(earlier) = member.awaiting_sync.replace(token) {
            step.sync(earlier, SyncResponse::error(ErrorCode::RebalanceInProgress));
        }
    }

    fn oldest(&self, wanted: impl Fn(&Member) -> bool) -> Option<MemberId> {
        self.members
            .values()
            .filter(|member| wanted(member))
            .min_by_key(|member| member.seniority)
            .map(|member| member.id.clone())
    }

    /// Makes sure that the leader is a member that has joined. Returns false if none has.
    pub(crate) fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |member: &Member| member.awaiting_join.is_some();
        let present = self.leader.as_ref().and_then(|leader| self.members.get(leader));
        if present.is_some_and(has_joined) {
            return true;
        }
        match self.oldest(has_joined) {
            Some(leader) => {
                self.leader = Some(leader);
                true
            }
            None => false,
        }
    }

    /// The member list for the leader.
    pub(crate) fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol_name.as_deref().unwrap_or_default();
        self.members.values().map(|member| member.joined(protocol)).collect()
    }

    /// The response for a member of the current generation. Only the leader gets the member list.
    pub(crate) fn join_response(&self, member_id: &str) -> JoinResponse {
        JoinResponse {
            error: ErrorCode::None,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.as_deref().unwrap_or_default().to_owned(),
            skip_assignment: false,
            member_id: member_id.to_owned(),
            members: if self.is_leader(member_id) { self.joined_members() } else { Vec::new() },
        }
    }

    pub(crate) fn sync_response(&self, assignment: Bytes) -> SyncResponse {
        SyncResponse {
            error: ErrorCode::None,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment,
        }
    }

    /// Restarts the session timer of a member.
    pub(crate) fn extend_session(&mut self, step: &mut Step<'_>, member_id: &str, ms: i64) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        if let Some(at) = member.session.extend(step.now.monotonic, ms) {
            step.out.timers.arm(at, Timer::Session(self.id.clone(), member.id.clone()));
        }
    }

    /// Restarts the session timer of a member, with the member's own timeout.
    pub(crate) fn renew_session(&mut self, step: &mut Step<'_>, member_id: &str) {
        let Some(member) = self.members.get(member_id) else { return };
        let timeout = i64::from(member.session_timeout_ms);
        self.extend_session(step, member_id, timeout);
    }

    /// The union of the members' subscriptions; `None` if this is not a group of consumers, or if
    /// the metadata of a member cannot be decoded or has too many names.
    pub(crate) fn compute_subscribed(&self, image: &MetadataImage) -> Option<BTreeSet<String>> {
        if self.protocol_type.as_deref() != Some(PROTOCOL_TYPE) {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }
        let protocol = self.protocol_name.as_deref()?;
        let metadata: Vec<Bytes> = self.members().map(|member| member.metadata(protocol)).collect();
        let topics = subscription::subscribed_topics(&metadata, image)?;
        Some(topics.into_iter().map(str::to_owned).collect())
    }

    /// As in Kafka, consumers with unknown subscriptions count as subscribed to every topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => {
                !self.members.is_empty() && self.protocol_type.as_deref() == Some(PROTOCOL_TYPE)
            }
        }
    }

    /// The group as it is stored, with these assignments; members that are not in them have none.
    pub(crate) fn metadata_record(
        &self,
        assignments: &BTreeMap<MemberId, Bytes>,
        image: &MetadataImage,
    ) -> CoordinatorRecord {
        let stores_topics = image.cluster_version() >= ClusterVersion::DEAD_LETTERS;
        let protocol = self.protocol_name.as_deref().unwrap_or_default();
        let members = self.members.values().map(|member| MemberMetadata {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: assignments.get(&member.id).cloned().unwrap_or_default(),
            topics: if stores_topics { member.topics.as_slice().to_vec() } else { Vec::new() },
        });
        self.record(members.collect())
    }

    /// The record of the group without members.
    pub(crate) fn empty_record(&self) -> CoordinatorRecord {
        self.record(Vec::new())
    }

    fn record(&self, members: Vec<MemberMetadata>) -> CoordinatorRecord {
        let is_empty = members.is_empty();
        CoordinatorRecord::GroupMetadata {
            group: self.id.to_string(),
            value: Some(GroupMetadata {
                protocol_type: self.protocol_type.clone().unwrap_or_default(),
                generation: self.generation,
                protocol: if is_empty { None } else { self.protocol_name.clone() },
                leader: if is_empty { None } else { self.leader.as_deref().map(str::to_owned) },
                state_since: self.state_since.unwrap_or(NO_TIME),
                members,
            }),
        }
    }

    /// Checks the invariants that hold between two inputs.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_invariants(&self) {
        assert_eq!(self.leader.is_some(), !self.members.is_empty(), "a leader is a member");
        if let Some(leader) = &self.leader {
            assert!(self.members.contains_key(leader), "the leader is a member");
        }
        for (instance_id, member_id) in &self.static_members {
            let member = self.members.get(member_id);
            assert_eq!(
                member.and_then(|member| member.instance_id.as_deref()),
                Some(instance_id.as_str()),
                "an instance id belongs to a member"
            );
        }
        if matches!(self.state, State::Empty) {
            assert!(self.members.is_empty(), "an empty group has no members");
        } else {
            assert!(!self.members.is_empty(), "somebody is in a group that is not empty");
        }
        for member in self.members.values() {
            let is_preparing = matches!(self.state, State::PreparingRebalance(_));
            assert!(!is_preparing || member.awaiting_sync.is_none(), "a rebalance ends waiting");
            for protocol in &member.protocols {
                assert!(self.supported.contains_key(&protocol.name), "protocols are counted");
            }
        }
    }
}
