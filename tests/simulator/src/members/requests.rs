//! The requests of members to their coordinators, and the responses.

use bytes::Bytes;
use varve_broker::coordinator::groups::{Commit, CommitOffset, Join, Protocol, Sync, SyncResponse};
use varve_broker::simulation::{GroupRequest, GroupResponse};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::TopicIdPartition;

use super::{MemberState, PATIENCE_US, Request};
use crate::administrator::{TOPIC, partition_for};
use crate::clients::ClientEvent;
use crate::coverage::Branch;
use crate::invariants::{CheckResult, Violation};
use crate::world::{Event, World};

const REBALANCE_MS: i32 = 1_500;

impl World {
    pub(crate) fn begin_members(&mut self) {
        for member in 0..self.members.members.len() {
            let delay_us = 1_000_000 + self.random.below(1_000_000);
            self.after(delay_us, Event::Client(ClientEvent::Act(member)));
        }
    }

    /// A member takes its next action.
    pub(crate) fn act(&mut self, index: usize) -> CheckResult {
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
            || self.clients.administrator.group_tips.is_empty()
        {
            return Ok(());
        }
        if !self.is_healed && self.random.one_in(60) {
            let pause_us = self.random.skewed(self.profile.member_pause_us);
            let session_ms = self.members.session_ms;
            let member = &mut self.members.members[index];
            member.paused_until_us = now_us + pause_us;
            member.is_zombie = pause_us > 1_000 * u64::from(session_ms.unsigned_abs());
            return Ok(());
        }
        let request = match self.members.members[index].state.clone() {
            MemberState::NotJoined => self.join(index),
            MemberState::Joined(members) => self.sync(index, &members),
            MemberState::Assigned(partitions) => {
                let group = self.members.members[index].group.clone();
                GroupRequest::Fetch { group, topic: TOPIC.to_owned(), partitions }
            }
            MemberState::Stable => self.stable(index)?,
            MemberState::Leaving => self.commit(index)?,
        };
        self.ask(index, request);
        Ok(())
    }

    fn join(&mut self, index: usize) -> GroupRequest {
        let number = self.members.next_id;
        self.members.next_id += 1;
        let member = &self.members.members[index];
        GroupRequest::Join(Join {
            group_id: member.group.clone(),
            member_id: member.id.clone(),
            new_member_id: format!("member-{index}-{number}"),
            instance_id: None,
            protocol_type: "simulated".to_owned(),
            protocols: vec![Protocol { name: "turns".to_owned(), metadata: Bytes::new() }],
            session_timeout_ms: self.members.session_ms,
            rebalance_timeout_ms: REBALANCE_MS.max(self.members.session_ms),
            client_id: format!("client-{index}"),
            client_host: "/simulated".to_owned(),
            requires_known_member_id: true,
            supports_skipping_assignment: false,
            reason: None,
        })
    }

    /// The leader distributes the partitions in turn.
    fn sync(&self, index: usize, members: &[String]) -> GroupRequest {
        let member = &self.members.members[index];
        let dealt = |at: usize| {
            let own = (0..self.clients.tps().len()).filter(|part| part % members.len() == at);
            own.map(|part| part.to_string()).collect::<Vec<_>>().join(",")
        };
        let assignments = members.iter().enumerate();
        let assignments = assignments.map(|(at, id)| (id.clone(), Bytes::from(dealt(at))));
        GroupRequest::Sync(Sync {
            group_id: member.group.clone(),
            member_id: member.id.clone(),
            instance_id: None,
            generation: member.generation,
            protocol_type: None,
            protocol_name: None,
            assignments: assignments.collect(),
        })
    }

    /// The member reads, and then commits or sends a heartbeat.
    fn stable(&mut self, index: usize) -> Result<GroupRequest, Violation> {
        self.consume(index)?;
        let now_us = self.now_us;
        let member = &mut self.members.members[index];
        let is_zombie = std::mem::take(&mut member.is_zombie);
        if is_zombie {
            self.coverage.hit(Branch::ZombieMember);
        }
        let consumer = &member.application.consumer;
        if consumer.has_committed_all() && !consumer.share().is_empty() {
            member.committed_us = Some(now_us);
        }
        let has_offsets_to_commit = !consumer.committable().is_empty();
        let (group, id, generation) = (member.group.clone(), member.id.clone(), member.generation);
        let draw = self.random.below(40);
        if draw == 0 && !self.is_healed {
            return Ok(GroupRequest::Leave { group, member: id });
        }
        if has_offsets_to_commit && (draw >= 20 || is_zombie) {
            return self.commit(index);
        }
        Ok(GroupRequest::Heartbeat { group, member: id, generation })
    }

    /// The member commits what it has processed.
    fn commit(&mut self, index: usize) -> Result<GroupRequest, Violation> {
        let member = &self.members.members[index];
        let topic_id = self.clients.tps()[0].topic_id;
        let mut offsets = Vec::new();
        for (partition, offset, leader_epoch) in member.application.consumer.committable() {
            self.invariants.consumed.on_commit((index, partition), offset)?;
            offsets.push(CommitOffset {
                topic: TOPIC.to_owned(),
                topic_id,
                partition,
                offset,
                leader_epoch,
                metadata: String::new(),
            });
        }
        Ok(GroupRequest::Commit(Commit {
            group_id: member.group.clone(),
            member_id: member.id.clone(),
            instance_id: None,
            generation: member.generation,
            offsets,
            retention_ms: None,
            knows_group_id_not_found: true,
        }))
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
        let asked = self.invariants.groups.on_asked(&member.group, tp);
        let is_join = matches!(body, GroupRequest::Join(_));
        let line = format_args!("member {index} asks {number} of {}: {body:?}", machine + 1);
        self.trace.line(self.now_us, line);
        let request = Request { member: index, body, made_us: self.now_us, asked };
        self.members.requests.insert(number, request);
        let at_us = self.now_us + self.random.skewed(self.profile.latency_us);
        let order = self.members.request_order.entry((index, machine)).or_default();
        let at_us = order.next_arrival_us(at_us);
        self.at(at_us, Event::Client(ClientEvent::Ask { machine, number }));
        let patience_us = if is_join { self.profile.join_patience_us } else { PATIENCE_US };
        self.after(patience_us, Event::Client(ClientEvent::GroupResponse { number, answer: None }));
    }

    fn group_tp(&self, group: &str) -> TopicIdPartition {
        partition_for(&self.clients.administrator.group_tips, group)
    }

    /// A request arrives at a broker.
    pub(crate) fn on_asked(&mut self, machine: usize, number: u64) -> CheckResult {
        let Some(request) = self.members.requests.get(&number) else { return Ok(()) };
        let body = request.body.clone();
        let run = self.machines[machine].run;
        if self.machines[machine].broker.is_none() {
            let event = ClientEvent::GroupResponse { number, answer: None };
            self.refuse_connection(machine, Event::Client(event));
            return Ok(());
        }
        self.step(machine, run, "group", |broker| broker.coordinate_group(number, body))
    }

    /// Handles the response of a coordinator.
    pub(crate) fn on_coordinated(
        &mut self,
        index: usize,
        number: u64,
        answer: GroupResponse,
    ) -> CheckResult {
        let id = self.machines[index].id;
        self.trace.line(self.now_us, format_args!("  {id} answers member's {number}: {answer:?}"));
        self.trace.note(&[number, index as u64]);
        let coordinators = self.machines[index].broker.as_ref().map(|broker| broker.coordinators());
        for coordinator in coordinators.unwrap_or_default() {
            self.invariants.groups.on_coordinator(id, &coordinator, &self.invariants.newest)?;
        }
        if let Some(request) = self.members.requests.get(&number) {
            let (body, asked) = (&request.body, &request.asked);
            let known = (&self.invariants.newest, &mut self.coverage);
            self.invariants.groups.on_answer(id, (body, asked), &answer, known)?;
        }
        let delay_us = self.random.skewed(self.profile.latency_us);
        let event = ClientEvent::GroupResponse { number, answer: Some(answer) };
        self.after(delay_us, Event::Client(event));
        Ok(())
    }

    /// A member receives a response, or its request times out.
    pub(crate) fn on_group_response(
        &mut self,
        number: u64,
        answer: Option<GroupResponse>,
    ) -> CheckResult {
        let Some(request) = self.members.requests.remove(&number) else { return Ok(()) };
        let Request { member: index, body, made_us, .. } = request;
        let now_us = self.now_us;
        let member = &mut self.members.members[index];
        if member.request != Some(number) {
            return Ok(());
        }
        member.request = None;
        let was_leaving = member.state == MemberState::Leaving;
        match answer {
            None => member.coordinator = None,
            Some(GroupResponse::Join(answer)) => member.on_joined(answer),
            Some(GroupResponse::Sync(answer)) if answer.error == ErrorCode::None => {
                let text = String::from_utf8_lossy(&answer.assignment).into_owned();
                let partitions: Vec<i32> =
                    text.split(',').filter_map(|part| part.parse().ok()).collect();
                member.application.consumer.adopt_assignment(&partitions, now_us);
                member.state = MemberState::Assigned(partitions);
            }
            Some(GroupResponse::Offsets(Ok(offsets))) => {
                member.state = MemberState::Stable;
                self.on_committed_found(index, &offsets)?;
            }
            Some(GroupResponse::Heartbeat(ErrorCode::None)) => {
                member.last_success_us = Some(made_us)
            }
            Some(GroupResponse::Commit(ErrorCode::None)) => {
                member.last_success_us = Some(made_us);
                member.committed_us = Some(made_us);
                if let GroupRequest::Commit(commit) = body {
                    for done in commit.offsets {
                        member.application.consumer.on_committed(done.partition, done.offset);
                    }
                }
                if was_leaving {
                    self.coverage.hit(Branch::ShareHandedBack);
                }
            }
            Some(GroupResponse::Left(ErrorCode::None)) => {
                member.state = MemberState::NotJoined;
                member.id.clear();
            }
            Some(
                GroupResponse::Sync(SyncResponse { error, .. })
                | GroupResponse::Offsets(Err(error))
                | GroupResponse::Heartbeat(error)
                | GroupResponse::Commit(error)
                | GroupResponse::Left(error),
            ) => member.on_error(error),
        }
        let member = &mut self.members.members[index];
        if was_leaving {
            member.state = MemberState::NotJoined;
        }
        if member.state == MemberState::NotJoined {
            self.revoke_assignment(index);
        }
        Ok(())
    }
}
