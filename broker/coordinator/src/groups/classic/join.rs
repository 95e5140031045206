//! JoinGroup, and the join phase up to the new generation.

use std::collections::BTreeMap;

use bytes::Bytes;
use varve_budget::Owner;
use varve_metadata::MetadataImage;
use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::MonotonicMs;

use super::assigned_topics::AssignedTopics;
use super::group::{ClassicGroup, GENERATION_STRIDE, InitialDelay, JoinPhase, State, SyncPhase};
use super::member::{Member, Protocol};
use super::subscription;
use crate::groups::effect::{GroupEvent, JoinResponse, RebalanceCause};
use crate::groups::ids::MemberId;
use crate::groups::pending::{Pending, Replacement, metadata_error};
use crate::groups::session::MemberSession;
use crate::groups::step::Step;
use crate::groups::timer::Timer;
use crate::state_machine::Token;

#[derive(Clone, Debug)]
pub struct Join {
    /// The sender. A new group is charged to it.
    pub owner: Owner,
    pub group_id: String,
    /// The member's id, or empty.
    pub member_id: String,
    /// The id that the member gets if it has none: client id or instance id, `-`, and a random
    /// suffix.
    pub new_member_id: String,
    /// The instance id of a static member.
    pub instance_id: Option<String>,
    /// `consumer`, `connect`, …
    pub protocol_type: String,
    /// The member's protocols, in order of preference. Repeated names are ignored.
    pub protocols: Vec<Protocol>,
    /// The session timeout of the member.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for it.
    pub rebalance_timeout_ms: i32,
    /// The connection's client id.
    pub client_id: String,
    /// The connection's address.
    pub client_host: String,
    /// Whether a new member must join again with the id that it receives (v4 and later, KIP-394).
    pub requires_known_member_id: bool,
    /// Whether the version has `skip_assignment` (v9 and later, KIP-814).
    pub supports_skipping_assignment: bool,
    /// Why it joins, for the log.
    pub reason: Option<String>,
}

impl ClassicGroup {
    pub(crate) fn on_join(&mut self, step: &mut Step<'_>, join: Join, token: Token) {
        if !self.accepts(&join.member_id, step.settings.members_max) {
            self.remove_member(step, &join.member_id);
            step.join(token, JoinResponse::error(ErrorCode::GroupMaxSizeReached, ""));
            self.maybe_complete_join(step);
        } else if !self.supports(&join.protocol_type, &join.protocols) {
            let error = ErrorCode::InconsistentGroupProtocol;
            step.join(token, JoinResponse::error(error, &join.member_id));
        } else if join.member_id.is_empty() {
            self.join_new(step, join, token);
        } else if join.instance_id.is_none()
            && self.pending_members.contains_key(join.member_id.as_str())
        {
            // A static member is never pending. So only `join_new` adds an instance ID.
            let member_id = join.member_id.clone();
            self.add_and_rebalance(step, join, member_id, token);
        } else {
            self.join_known(step, join, token);
        }
    }

    /// Whether the size limit of the group allows this member. During the join phase, only members
    /// that have joined again count. A group above a lowered limit therefore rejects the last ones.
    fn accepts(&self, member_id: &str, members_max: usize) -> bool {
        let member = self.members.get(member_id);
        let has_room = match self.state {
            State::Empty => true,
            State::PreparingRebalance(_) => {
                member.is_some_and(|member| member.awaiting_join.is_some())
                    || self.members.len() < members_max
                    || self.awaiting_join_count() < members_max
            }
            State::CompletingRebalance { .. } | State::Stable(_) => {
                member.is_some() || self.members.len() < members_max
            }
        };
        // A new member replaces the fenced ones.
        has_room || (member.is_none() && self.members().any(|member| member.is_fenced))
    }

    fn join_new(&mut self, step: &mut Step<'_>, join: Join, token: Token) {
        let new_id = join.new_member_id.clone();
        let known = join.instance_id.as_ref().and_then(|id| self.static_members.get(id)).cloned();
        if let Some(old_id) = known.filter(|old_id| !self.is_fenced(old_id)) {
            self.replace_static(step, join, &old_id, new_id.into(), token);
        } else if join.instance_id.is_some() || !join.requires_known_member_id {
            self.add_and_rebalance(step, join, new_id, token);
        } else if self.pending_members.len() >= step.settings.members_max {
            step.join(token, JoinResponse::error(ErrorCode::GroupMaxSizeReached, ""));
        } else {
            let id: MemberId = new_id.as_str().into();
            let pending = self.pending_members.entry(id.clone()).or_default();
            if let Some(at) =
                pending.session.extend(step.now.monotonic, join.session_timeout_ms.into())
            {
                step.out.timers.arm(at, Timer::Session(self.id.clone(), id));
            }
            step.join(token, JoinResponse::error(ErrorCode::MemberIdRequired, &new_id));
        }
    }

    fn join_known(&mut self, step: &mut Step<'_>, join: Join, token: Token) {
        let member_id = join.member_id.as_str();
        if let Err(error) = self.validate_member(member_id, join.instance_id.as_deref()) {
            step.join(token, JoinResponse::error(error, member_id));
            return;
        }
        let is_unchanged = self.members[member_id].matches(&join.protocols);
        match self.state {
            State::PreparingRebalance(_) => self.update_and_rebalance(step, join, token),
            // The response to its first join may have been lost.
            State::CompletingRebalance { .. } if is_unchanged => {
                let response = self.join_response(member_id);
                step.join(token, response);
            }
            // A leader joins again when something has changed that only it can see.
            State::Stable(_) if is_unchanged && !self.is_leader(member_id) => {
                let response = self.join_response(member_id);
                step.join(token, response);
            }
            State::CompletingRebalance { .. } | State::Stable(_) => {
                self.update_and_rebalance(step, join, token);
            }
            State::Empty => {
                step.join(token, JoinResponse::error(ErrorCode::UnknownMemberId, member_id));
            }
        }
    }

    fn add_and_rebalance(&mut self, step: &mut Step<'_>, join: Join, id: String, token: Token) {
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type);
        }
        let id: MemberId = id.into();
        let mut reason = format!("member {id} joined{}", reason_suffix(join.reason.as_deref()));
        self.add_member(Member {
            id: id.clone(),
            instance_id: join.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            session_timeout_ms: join.session_timeout_ms,
            protocols: join.protocols,
            assignment: Bytes::new(),
            topics: AssignedTopics::default(),
            awaiting_join: Some(token),
            awaiting_sync: None,
            is_new: true,
            is_fenced: false,
            seniority: 0,
            session: MemberSession::default(),
        });
        if self.remove_fenced(step) {
            reason.push_str(", after a topic was created again");
        }
        if let State::PreparingRebalance(JoinPhase { initial: Some(initial), .. }) = &mut self.state
        {
            initial.member_added = true;
        }
        self.extend_session(step, &id, step.settings.new_member_timeout_ms);
        self.rebalance(step, RebalanceCause::Joined, &reason);
    }

    fn update_and_rebalance(&mut self, step: &mut Step<'_>, join: Join, token: Token) {
        let id = join.member_id.as_str();
        let reason = format!("member {id} rejoined{}", reason_suffix(join.reason.as_deref()));
        let rebalance_timeout_ms = join.rebalance_timeout_ms;
        self.update_member(id, join.protocols, rebalance_timeout_ms, join.session_timeout_ms);
        self.await_join(step, id, token);
        self.rebalance(step, RebalanceCause::JoinedAgain, &reason);
    }

    /// Starts a rebalance, or continues the current one.
    pub(crate) fn rebalance(&mut self, step: &mut Step<'_>, cause: RebalanceCause, reason: &str) {
        match self.state {
            State::PreparingRebalance(_) => self.maybe_complete_join(step),
            State::Empty | State::CompletingRebalance { .. } | State::Stable(_) => {
                self.prepare_rebalance(step, cause, reason);
            }
        }
    }

    pub(crate) fn prepare_rebalance(
        &mut self,
        step: &mut Step<'_>,
        cause: RebalanceCause,
        reason: &str,
    ) {
        if matches!(self.state, State::CompletingRebalance { .. }) {
            self.reset_assignments(step, ErrorCode::RebalanceInProgress);
        }
        let delay_ms = step.settings.initial_rebalance_delay_ms;
        let is_initial = matches!(self.state, State::Empty) && delay_ms > 0;
        let initial = is_initial.then(|| InitialDelay {
            delay_ms,
            remaining_ms: (self.rebalance_timeout_ms() - delay_ms).max(0),
            member_added: false,
        });
        let phase = JoinPhase { deadline: None, initial, reserving: false };
        let was_empty = matches!(self.state, State::Empty);
        self.transition(State::PreparingRebalance(phase), step.now);
        *self.rebalances.entry(cause).or_default() += 1;
        let event =
            GroupEvent::RebalanceStarted { group: self.id.clone(), reason: reason.to_owned() };
        step.event(event);
        if is_initial {
            self.arm_join(step, delay_ms);
        } else if was_empty || self.members.is_empty() || self.all_joined() {
            self.complete_join(step);
        } else {
            self.arm_join(step, self.rebalance_timeout_ms());
        }
    }

    fn arm_join(&mut self, step: &mut Step<'_>, ms: i64) {
        let deadline = step.now.monotonic.after(ms);
        if let State::PreparingRebalance(phase) = &mut self.state {
            phase.deadline = Some(deadline);
            step.out.timers.arm(deadline, Timer::Join(self.id.clone()));
        }
    }

    /// Waits for the members once more. This repeats without any request, so the timeout has a floor.
    fn repeat_join_phase(&mut self, step: &mut Step<'_>) {
        let floor_ms = step.settings.session_timeout_ms_min.max(1);
        self.arm_join(step, self.rebalance_timeout_ms().max(floor_ms.into()));
    }

    /// Ends the join phase if all members have joined. Does not shorten the initial delay.
    pub(crate) fn maybe_complete_join(&mut self, step: &mut Step<'_>) {
        if let State::PreparingRebalance(JoinPhase { initial: None, .. }) = self.state
            && self.all_joined()
        {
            self.complete_join(step);
        }
    }

    /// Handles the timer of the join phase.
    pub(crate) fn on_join_timer(&mut self, step: &mut Step<'_>, entry: MonotonicMs) {
        let State::PreparingRebalance(phase) = &mut self.state else { return };
        if phase.deadline != Some(entry) {
            return;
        }
        if let Some(initial) = &mut phase.initial
            && initial.member_added
            && initial.remaining_ms > 0
        {
            initial.member_added = false;
            let elapsed_ms = initial.delay_ms;
            initial.delay_ms = step.settings.initial_rebalance_delay_ms.min(initial.remaining_ms);
            initial.remaining_ms = (initial.remaining_ms - elapsed_ms).max(0);
            let delay_ms = initial.delay_ms;
            self.arm_join(step, delay_ms);
            return;
        }
        self.complete_join(step);
    }

    /// Starts the new generation with the members that have joined.
    pub(crate) fn complete_join(&mut self, step: &mut Step<'_>) {
        assert!(matches!(self.state, State::PreparingRebalance(_)), "only a join phase completes");
        self.drop_absent_members(step);
        if self.members.is_empty() {
            self.become_empty(step);
            return;
        }
        if let State::PreparingRebalance(phase) = &mut self.state {
            phase.initial = None;
        }
        if !self.elect_joined_leader() {
            // Only static members are left, and none has joined. They stay until their sessions
            // expire.
            self.repeat_join_phase(step);
            return;
        }
        let next = self.next_generation();
        if !self.is_reserved(next) {
            self.reserve_generation(step);
            return;
        }
        self.generation = next;
        self.protocol_name = self.choose_protocol();
        assert!(self.protocol_name.is_some(), "members that were let in share a protocol");
        self.subscribed = self.compute_subscribed(&step.context.image);
        let deadline = step.now.monotonic.after(self.rebalance_timeout_ms());
        let unsynced = self.members.keys().cloned().collect();
        let sync = SyncPhase { unsynced, deadline: Some(deadline) };
        self.transition(State::CompletingRebalance { sync, storing: None }, step.now);
        step.out.timers.arm(deadline, Timer::Sync(self.id.clone()));
        let ids: Vec<MemberId> = self.members.keys().cloned().collect();
        for id in ids {
            let response = self.join_response(&id);
            let member = self.members.get_mut(&id).expect("listed above");
            member.is_new = false;
            if let Some(token) = member.awaiting_join.take() {
                step.join(token, response);
            }
            self.renew_session(step, &id);
        }
    }

    /// Removes dynamic members that have not joined again. Static members stay until their sessions
    /// expire.
    fn drop_absent_members(&mut self, step: &mut Step<'_>) {
        let absent: Vec<MemberId> = self
            .members
            .values()
            .filter(|member| member.awaiting_join.is_none() && member.instance_id.is_none())
            .map(|member| member.id.clone())
            .collect();
        for id in absent {
            self.remove_member(step, &id);
        }
    }

    fn become_empty(&mut self, step: &mut Step<'_>) {
        self.generation = self.next_generation();
        self.protocol_name = None;
        self.subscribed = self.compute_subscribed(&step.context.image);
        self.transition(State::Empty, step.now);
        let group = self.id.clone();
        let generation = self.generation;
        step.event(GroupEvent::GroupEmptied { group: group.clone(), generation });
        let record = self.empty_record();
        step.append(Pending::Emptied { group, generation }, vec![record]);
    }

    fn next_generation(&self) -> i32 {
        // After `i32::MAX`, generations restart at 1. Kafka's counter would overflow.
        self.generation.checked_add(1).unwrap_or(1).max(self.generation_floor)
    }

    fn is_reserved(&self, generation: i32) -> bool {
        self.persisted_generation.is_some_and(|persisted| {
            i64::from(generation) < i64::from(persisted) + i64::from(GENERATION_STRIDE)
        })
    }

    /// Stores the group before it assigns a generation that could be assigned again after a reload.
    /// This also writes the first record of a new group.
    fn reserve_generation(&mut self, step: &mut Step<'_>) {
        let next = self.next_generation();
        let State::PreparingRebalance(phase) = &mut self.state else { return };
        phase.deadline = None;
        if std::mem::replace(&mut phase.reserving, true) {
            return;
        }
        let generation = next - 1;
        let mut record = self.empty_record();
        if let crate::groups::records::CoordinatorRecord::GroupMetadata {
            value: Some(value), ..
        } = &mut record
        {
            value.generation = generation;
        }
        step.append(Pending::Reserve { group: self.id.clone(), generation }, vec![record]);
    }

    /// The reservation is durable, or has failed.
    pub(crate) fn on_reserved(
        &mut self,
        step: &mut Step<'_>,
        generation: i32,
        result: Result<(), ErrorCode>,
    ) {
        if result.is_ok() {
            self.persisted_generation = self.persisted_generation.max(Some(generation));
        }
        let State::PreparingRebalance(phase) = &mut self.state else { return };
        if !std::mem::replace(&mut phase.reserving, false) {
            return;
        }
        match result {
            Ok(()) => self.complete_join(step),
            Err(error) => self.fail_join(step, metadata_error(error)),
        }
    }

    /// Returns the error to all members that wait for the join phase, and removes the new ones.
    fn fail_join(&mut self, step: &mut Step<'_>, error: ErrorCode) {
        let waiting: Vec<(MemberId, bool)> = self
            .members
            .values()
            .filter(|member| member.awaiting_join.is_some())
            .map(|member| (member.id.clone(), member.is_new))
            .collect();
        for (id, is_new) in waiting {
            let member = self.members.get_mut(&id).expect("listed above");
            if let Some(token) = member.awaiting_join.take() {
                let id = if is_new { "" } else { &id };
                step.join(token, JoinResponse::error(error, id));
            }
            if is_new {
                self.take_member(&id);
            } else {
                self.renew_session(step, &id);
            }
        }
        if self.members.is_empty() {
            self.protocol_name = None;
            self.subscribed = self.compute_subscribed(&step.context.image);
            self.transition(State::Empty, step.now);
        } else {
            self.repeat_join_phase(step);
        }
    }

    /// Handles a static member that rejoins without its member id. It gets a new id, and the old
    /// one is fenced. If nothing else has changed, the group does not rebalance (KIP-345).
    fn replace_static(
        &mut self,
        step: &mut Step<'_>,
        join: Join,
        old_id: &str,
        new_id: MemberId,
        token: Token,
    ) {
        let old_leader = self.leader.as_deref().unwrap_or_default().to_owned();
        let old_protocol = self.protocol_name.clone();
        let old = self.rename_static(step, old_id, &new_id);
        let topics_change = self.topics_change(&old, &join.protocols, &step.context.image);
        let reason = format!(
            "static member {new_id} replaced {old_id}{}",
            reason_suffix(join.reason.as_deref())
        );
        self.update_member(
            &new_id,
            join.protocols,
            join.rebalance_timeout_ms,
            join.session_timeout_ms,
        );
        self.renew_session(step, &new_id);
        self.await_join(step, &new_id, token);
        match self.state {
            State::Stable(_) if !topics_change && self.choose_protocol() == old_protocol => {
                let assignments: BTreeMap<MemberId, Bytes> = self
                    .members
                    .values()
                    .map(|member| (member.id.clone(), member.assignment.clone()))
                    .collect();
                let record = self.metadata_record(&assignments, &step.context.image);
                let replacement = Replacement {
                    group: self.id.clone(),
                    generation: self.generation,
                    old,
                    new_id,
                    token,
                    old_leader,
                    supports_skipping_assignment: join.supports_skipping_assignment,
                };
                step.append(Pending::Replacement(Box::new(replacement)), vec![record]);
            }
            // In the middle of a rebalance the leader may already know the old id.
            State::CompletingRebalance { .. } | State::Stable(_) => {
                self.prepare_rebalance(step, RebalanceCause::Replaced, &reason);
            }
            State::PreparingRebalance(_) => self.maybe_complete_join(step),
            State::Empty => unreachable!("an empty group has no members"),
        }
    }

    /// Whether a returning static member subscribes to other topics than before. Kafka looks only
    /// at the protocol's name and leaves such a member with its old partitions.
    fn topics_change(&self, old: &Member, protocols: &[Protocol], image: &MetadataImage) -> bool {
        if self.protocol_type.as_deref() != Some(PROTOCOL_TYPE) {
            return false;
        }
        let Some(name) = self.protocol_name.as_deref() else { return false };
        let Some(new) = protocols.iter().find(|protocol| protocol.name == name) else {
            return true;
        };
        let old = [old.metadata(name)];
        let before = subscription::subscribed_topics(&old, image);
        let after = subscription::subscribed_topics(std::slice::from_ref(&new.metadata), image);
        before.is_some() && after.is_some() && before != after
    }

    /// Moves a static member to a new id, and fences the requests that wait under the old one.
    /// Returns the previous state of the member, without its waiting requests.
    fn rename_static(&mut self, step: &mut Step<'_>, old_id: &str, new_id: &MemberId) -> Member {
        let was_leader = self.is_leader(old_id);
        let mut old = self.take_member(old_id).expect("a static id names a member");
        if let Some(token) = old.awaiting_join.take() {
            step.join(token, JoinResponse::error(ErrorCode::FencedInstanceId, old_id));
        }
        if let Some(token) = old.awaiting_sync.take() {
            step.sync(
                token,
                crate::groups::effect::SyncResponse::error(ErrorCode::FencedInstanceId),
            );
        }
        let mut renamed = old.clone();
        renamed.id = new_id.clone();
        renamed.session = MemberSession::default();
        self.add_member(renamed);
        if was_leader {
            self.leader = Some(new_id.clone());
        }
        if let State::CompletingRebalance { sync, .. } | State::Stable(sync) = &mut self.state
            && sync.unsynced.remove(old_id)
        {
            sync.unsynced.insert(new_id.clone());
        }
        old
    }

    /// The replacement of a static member is durable, or has failed.
    pub(crate) fn on_replaced(
        &mut self,
        step: &mut Step<'_>,
        replacement: Replacement,
        result: Result<(), ErrorCode>,
    ) {
        let Replacement { generation, old, new_id, token, old_leader, .. } = replacement;
        let is_waiting =
            self.members.get(&new_id).is_some_and(|member| member.awaiting_join == Some(token));
        // A rebalance has started in the meantime, and will respond to the request.
        if !matches!(self.state, State::Stable(_)) || self.generation != generation || !is_waiting {
            return;
        }
        let member = self.members.get_mut(&new_id).expect("found above");
        member.awaiting_join = None;
        match result {
            Ok(()) => {
                let is_leader = self.is_leader(&new_id);
                let mut response = self.join_response(&new_id);
                if replacement.supports_skipping_assignment {
                    response.skip_assignment = is_leader;
                } else {
                    response.members = Vec::new();
                    response.leader = old_leader;
                }
                step.join(token, response);
            }
            Err(error) => {
                let mut response = JoinResponse::error(metadata_error(error), "");
                response.generation = self.generation;
                response.leader = old_leader;
                step.join(token, response);
                let old_id = old.id.clone();
                self.rename_static(step, &new_id, &old_id);
                let rebalance_ms = old.rebalance_timeout_ms;
                let session_ms = old.session_timeout_ms;
                self.update_member(&old_id, old.protocols, rebalance_ms, session_ms);
                self.renew_session(step, &old_id);
            }
        }
    }
}

fn reason_suffix(reason: Option<&str>) -> String {
    match reason {
        Some(reason) if !reason.is_empty() => format!(" ({reason})"),
        _ => String::new(),
    }
}
