//! The requests of members to their coordinators, and the responses.

use varve_protocol::ErrorCode;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_test::coverage::Branch;
use varve_test::group_messages::{GroupRequest, GroupRequestKind, GroupResponse};
use varve_test::invariants::{CheckResult, Invariants};

use super::Member;
use super::{MemberState, PATIENCE_US, Request};
use crate::world::workloads::administrator::partition_for;
use crate::world::workloads::clients::ClientEvent;
use crate::world::{Event, World};

impl World {
    pub(crate) fn begin_members(&mut self) {
        for member in 0..self.members.members.len() {
            let delay_us = 1_000_000 + self.random.below(1_000_000);
            self.after(delay_us, Event::Client(ClientEvent::Act(member)));
        }
    }

    /// A member takes its next action.
    pub(crate) fn act(&mut self, index: usize) {
        let delay_us = self.random.skewed(self.profile.act_every_us);
        // After the faults have ended, a member sends a heartbeat before its session expires.
        let in_time_us = 333 * u64::from(self.members.session_ms.unsigned_abs());
        let delay_us_max = if self.is_healed { in_time_us } else { u64::MAX };
        let delay_us = delay_us.min(delay_us_max).min(self.profile.act_every_us_max);
        self.after(delay_us, Event::Client(ClientEvent::Act(index)));
        let now_us = self.now_us;
        let member = &self.members.members[index];
        if member.paused_until_us > now_us
            || member.request.is_some()
            || self.members.is_stopped
            || self.clients.administrator.group_partitions.is_empty()
        {
            return;
        }
        if !self.is_healed && self.random.one_in(60) {
            let pause_us = self.random.skewed(self.profile.member_pause_us);
            let session_ms = self.members.session_ms;
            let member = &mut self.members.members[index];
            member.paused_until_us = now_us + pause_us;
            member.is_zombie = pause_us > 1_000 * u64::from(session_ms.unsigned_abs());
            return;
        }
        let kind = match self.members.members[index].state.clone() {
            MemberState::NotJoined => GroupRequestKind::Join,
            MemberState::Joined(members) => self.sync(members),
            MemberState::Assigned(partitions) => GroupRequestKind::FetchOffsets(partitions),
            MemberState::Stable => self.stable(index),
            MemberState::Leaving => self.commit(index),
        };
        let Member { group, id, generation, .. } = &self.members.members[index];
        let (group, member, generation) = (group.clone(), id.clone(), *generation);
        self.ask(index, GroupRequest { group, member, generation, kind });
    }

    /// The leader distributes the partitions in turn.
    fn sync(&self, members: Vec<String>) -> GroupRequestKind {
        let count = members.len();
        let dealt = |at: usize| {
            let own = (0..self.clients.tps().len()).filter(|part| part % count == at);
            own.map(|part| part.to_string()).collect::<Vec<_>>().join(",")
        };
        GroupRequestKind::Sync(members.into_iter().zip((0..).map(dealt)).collect())
    }

    /// The member commits, sends a heartbeat, or leaves.
    fn stable(&mut self, index: usize) -> GroupRequestKind {
        let member = &mut self.members.members[index];
        let is_zombie = std::mem::take(&mut member.is_zombie);
        if is_zombie {
            self.coverage.hit(Branch::ZombieMember);
        }
        match self.random.below(40) {
            0 if !self.is_healed => GroupRequestKind::Leave,
            draw if !member.offsets.is_empty() && (draw >= 20 || is_zombie) => self.commit(index),
            _ => GroupRequestKind::Heartbeat,
        }
    }

    fn commit(&mut self, index: usize) -> GroupRequestKind {
        let member = &mut self.members.members[index];
        let next = member.offsets.iter().map(|(partition, offset)| (*partition, offset + 1));
        GroupRequestKind::Commit(member.uncommitted.get_or_insert_with(|| next.collect()).clone())
    }

    fn ask(&mut self, index: usize, body: GroupRequest) {
        let tp = self.group_tp(&self.members.members[index].group);
        let known = self.members.members[index].coordinator;
        let machine = known.unwrap_or_else(|| self.look_up(tp));
        let number = self.members.next_request;
        self.members.next_request += 1;
        let member = &mut self.members.members[index];
        member.coordinator = Some(machine);
        member.request = Some(number);
        let was_deposed = self.invariants.is_deposed(tp, self.machines[machine].id);
        let asked = self.invariants.groups.on_group_request(&member.group, tp, was_deposed);
        let is_join = matches!(body.kind, GroupRequestKind::Join);
        let line = format_args!("member {index} asks {number} of {}: {body:?}", machine + 1);
        self.trace.line(self.now_us, line);
        let request = Request { member: index, body, made_us: self.now_us, asked };
        self.members.requests.insert(number, request);
        let at_us = self.now_us + self.random.skewed(self.profile.latency_us);
        let order = self.members.request_order.entry((index, machine)).or_default();
        let at_us = order.next_arrival_us(at_us);
        self.at(at_us, Event::Client(ClientEvent::GroupRequest { machine, number }));
        let patience_us = if is_join { self.profile.join_patience_us } else { PATIENCE_US };
        self.after(
            patience_us,
            Event::Client(ClientEvent::GroupResponse { number, response: None }),
        );
    }

    fn group_tp(&self, group: &str) -> TopicIdPartition {
        partition_for(&self.clients.administrator.group_partitions, group)
    }

    /// Handles the response of a coordinator.
    pub(crate) fn on_coordinated(
        &mut self,
        index: usize,
        number: u64,
        response: Option<GroupResponse>,
    ) -> CheckResult {
        let id = self.machines[index].id;
        self.trace
            .line(self.now_us, format_args!("  {id} responds to member's {number}: {response:?}"));
        self.trace.note(&[number, index as u64]);
        // A broker waits for its log longer than the member waits for the broker.
        if matches!(response, Some(GroupResponse::Failed(ErrorCode::CoordinatorLoadInProgress))) {
            self.coverage.hit(Branch::CoordinatorLoading);
        }
        let coordinators = self.machines[index].broker.as_ref().map(|broker| broker.coordinators());
        for coordinator in coordinators.unwrap_or_default() {
            if self.invariants.has_history(coordinator.partition) {
                self.invariants.groups.on_coordinator(id, &coordinator, &self.invariants.newest)?;
            }
        }
        if let (Some(request), Some(response)) = (self.members.requests.get(&number), &response)
            && self.invariants.has_history(self.group_tp(&request.body.group))
        {
            let Invariants { groups, newest, .. } = &mut self.invariants;
            groups.on_response(
                id,
                &request.body,
                &request.asked,
                response,
                newest,
                &mut self.coverage,
            )?;
        }
        let delay_us = self.random.skewed(self.profile.latency_us);
        let event = ClientEvent::GroupResponse { number, response };
        self.after(delay_us, Event::Client(event));
        Ok(())
    }

    /// A member receives a response, or its request times out.
    pub(crate) fn on_group_response(&mut self, number: u64, response: Option<GroupResponse>) {
        let Some(request) = self.members.requests.remove(&number) else { return };
        let Request { member: index, body, made_us, .. } = request;
        let member = &mut self.members.members[index];
        member.request = None;
        let was_leaving = member.state == MemberState::Leaving;
        match (response, body.kind) {
            (None, _) => member.coordinator = None,
            (Some(GroupResponse::Joined(response)), _) => member.on_joined(response),
            (Some(GroupResponse::Assigned(text)), _) => {
                let partitions = text.split(',').filter_map(|part| part.parse().ok());
                member.state = MemberState::Assigned(partitions.collect());
            }
            (Some(GroupResponse::Offsets(offsets)), _) => {
                (member.state, member.offsets, member.uncommitted) =
                    (MemberState::Stable, offsets, None);
            }
            (Some(GroupResponse::Done), GroupRequestKind::Commit(offsets)) => {
                (member.last_success_us, member.committed_us) = (Some(made_us), Some(made_us));
                (member.offsets, member.uncommitted) = (offsets, None);
            }
            (Some(GroupResponse::Done), GroupRequestKind::Leave) => {
                member.state = MemberState::NotJoined;
                member.id.clear();
            }
            (Some(GroupResponse::Done), _) => member.last_success_us = Some(made_us),
            (Some(GroupResponse::Failed(error)), _) => member.on_error(error),
        }
        if was_leaving {
            member.state = MemberState::NotJoined;
        }
    }
}
