//! Joins the group and receives the assigned partitions.

use super::super::assignor::{Group, Member};
use super::super::events::Event;
use super::super::state::Membership;
use super::super::{assignor, sticky_data};
use super::{Coordinator, GroupMember, JOIN_GRACE, Step};
use crate::admin::is_target_unavailable;
use crate::clock;
use crate::config::AssignmentStrategy;
use crate::error::{ConsumeError, ErrorContext};
use crate::record::TopicPartition;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::consumer_protocol::{Assignment, Subscription, VERSION};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::sync_group::SyncGroupRequestAssignment;
use varve_protocol::messages::{JoinGroupRequest, JoinGroupResponse, SyncGroupRequest};

impl GroupMember<'_> {
    /// Joins the group, assigns the partitions if this member is the leader, and adopts its own
    /// assignment.
    pub(super) async fn join(&mut self) -> Result<(), Step> {
        if !self.is_cooperative() {
            let owned = self.shared.state.lock().assigned();
            self.release_partitions(owned).await;
        }
        self.ensure_topic_metadata().await?;
        let coordinator = match self.connect().await {
            Ok(coordinator) => coordinator,
            Err(error) if error.code() == Some(ErrorCode::GroupAuthorizationFailed) => {
                let code = ErrorCode::GroupAuthorizationFailed;
                let context = Box::new(ErrorContext::group(self.group));
                return Err(Step::Fatal(ConsumeError::Unauthorised { code, context }));
            }
            Err(error) => return Err(Step::Lost(error)),
        };
        let joined = self.send_join_group(&coordinator).await?;
        self.backoff.reset();
        let sent_at = clock::now();
        let (assignment, strategy) = self.sync(&coordinator, joined).await?;
        self.renew_session(sent_at);
        self.adopt_assignment(assignment, strategy).await
    }

    /// Fetches the partitions of the subscribed topics. Topics that do not exist have none: the group assigns them
    /// once they exist.
    pub(super) async fn ensure_topic_metadata(&self) -> Result<(), Step> {
        let topics = self.shared.subscription();
        let names: BTreeSet<&str> = topics.iter().map(|name| &**name).collect();
        let allow = self.shared.config.allow_auto_create_topics;
        let known = self.shared.cluster.refresh(Some(&names), allow).await.map_err(Step::Lost)?;
        for name in &topics {
            let code = known.topic(name).and_then(|topic| topic.error);
            if let Some(code @ ErrorCode::TopicAuthorizationFailed) = code {
                let context = Box::new(ErrorContext::topic(name));
                return Err(Step::Fatal(ConsumeError::Unauthorised { code, context }));
            }
        }
        Ok(())
    }

    async fn send_join_group(
        &mut self,
        coordinator: &Coordinator,
    ) -> Result<JoinGroupResponse, Step> {
        let config = &self.shared.config;
        let version = coordinator.connection.version::<JoinGroupRequest>().map_err(Step::Lost)?;
        let owned = self.shared.state.lock().assigned();
        let protocols = config
            .assignment_strategies
            .iter()
            .map(|strategy| JoinGroupRequestProtocol {
                name: strategy.wire().to_owned(),
                metadata: self.subscription_bytes(*strategy, &owned),
                ..Default::default()
            })
            .collect();
        let request = JoinGroupRequest {
            group_id: self.group.to_owned(),
            session_timeout_ms: millis(config.session_timeout),
            rebalance_timeout_ms: millis(config.max_poll_interval),
            member_id: self.member_id.clone(),
            group_instance_id: config.group_instance_id.clone().filter(|_| version >= 5),
            protocol_type: "consumer".to_owned(),
            protocols,
            reason: None,
            ..Default::default()
        };
        let timeout = config.max_poll_interval + JOIN_GRACE;
        let response = self.request(coordinator, version, &request, timeout).await?;
        let code = ErrorCode::from_code(response.error_code);
        let context = || Box::new(ErrorContext::group(self.group));
        match code {
            ErrorCode::None => {
                self.member_id.clone_from(&response.member_id);
                self.generation = response.generation_id;
                // The coordinator rejects commits of the previous generation from here on.
                let member_id = self.member_id.clone();
                let generation = self.generation;
                let mut state = self.shared.state.lock();
                state.membership = Membership { member_id, generation };
                state.counts.rebalances += 1;
                Ok(response)
            }
            ErrorCode::MemberIdRequired => {
                self.member_id = response.member_id;
                Err(Step::Rejoin)
            }
            ErrorCode::UnknownMemberId if self.generation < 0 => {
                self.member_id.clear();
                Err(Step::Rejoin)
            }
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration => Err(Step::Fenced(code)),
            ErrorCode::FencedInstanceId => {
                Err(Step::Fatal(ConsumeError::InstanceFenced { context: context() }))
            }
            ErrorCode::RebalanceInProgress => Err(Step::Retry),
            ErrorCode::GroupAuthorizationFailed => {
                Err(Step::Fatal(ConsumeError::Unauthorised { code, context: context() }))
            }
            code if is_target_unavailable(response.error_code) => {
                self.shared.cluster.forget_coordinator(self.group);
                tracing::debug!(group = self.group, error = %code, "rejoining group");
                Err(Step::Retry)
            }
            code if code.is_retriable() => Err(Step::Retry),
            code => {
                Err(Step::Fatal(ConsumeError::Group { code, message: None, context: context() }))
            }
        }
    }

    fn subscription_bytes(&self, strategy: AssignmentStrategy, owned: &[TopicPartition]) -> Bytes {
        let topics = self.shared.subscription();
        let user_data = match strategy {
            AssignmentStrategy::Sticky => {
                Some(sticky_data::encode(&self.previous, self.generation))
            }
            AssignmentStrategy::CooperativeSticky => {
                Some(sticky_data::encode_generation(self.generation))
            }
            AssignmentStrategy::Range | AssignmentStrategy::RoundRobin => None,
        };
        let subscription = Subscription {
            topics: topics.iter().map(ToString::to_string).collect(),
            user_data,
            owned: owned.to_vec(),
            generation: self.generation,
            rack: self.shared.config.client_rack.clone(),
        };
        subscription.encode()
    }

    /// Sends all assignments if this member is the leader, and waits for its own.
    async fn sync(
        &mut self,
        coordinator: &Coordinator,
        joined: JoinGroupResponse,
    ) -> Result<(Vec<TopicPartition>, AssignmentStrategy), Step> {
        let name = joined.protocol_name.clone().unwrap_or_default();
        let context = || Box::new(ErrorContext::group(self.group));
        let Some(strategy) = AssignmentStrategy::from_wire(&name) else {
            let code = ErrorCode::InconsistentGroupProtocol;
            let message = Some(format!(
                "the group chose the assignor `{name}`, which this member does not support"
            ));
            return Err(Step::Fatal(ConsumeError::Group { code, message, context: context() }));
        };
        let is_leader = joined.leader == joined.member_id;
        self.assignment_snapshot = None;
        let assignments =
            if is_leader { self.compute_assignment(&joined, strategy).await? } else { Vec::new() };
        let version = coordinator.connection.version::<SyncGroupRequest>().map_err(Step::Lost)?;
        let request = SyncGroupRequest {
            group_id: self.group.to_owned(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: self
                .shared
                .config
                .group_instance_id
                .clone()
                .filter(|_| version >= 3),
            protocol_type: joined.protocol_type.clone().filter(|_| version >= 5),
            protocol_name: (version >= 5).then_some(name),
            assignments,
            ..Default::default()
        };
        let timeout = self.shared.config.max_poll_interval + JOIN_GRACE;
        let response = self.request(coordinator, version, &request, timeout).await?;
        let code = ErrorCode::from_code(response.error_code);
        match code {
            ErrorCode::None => {
                let assignment = Assignment::decode(response.assignment).map_err(|error| {
                    let message =
                        Some(format!("failed to decode the leader's assignment: {error}"));
                    let code = ErrorCode::InconsistentGroupProtocol;
                    Step::Fatal(ConsumeError::Group { code, message, context: context() })
                })?;
                Ok((assignment.partitions, strategy))
            }
            ErrorCode::RebalanceInProgress => Err(Step::Rejoin),
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration => Err(Step::Fenced(code)),
            ErrorCode::FencedInstanceId => {
                Err(Step::Fatal(ConsumeError::InstanceFenced { context: context() }))
            }
            ErrorCode::GroupAuthorizationFailed => {
                Err(Step::Fatal(ConsumeError::Unauthorised { code, context: context() }))
            }
            _ => {
                self.shared.cluster.forget_coordinator(self.group);
                Err(Step::Retry)
            }
        }
    }

    /// Assigns the partitions of the group, as its leader.
    async fn compute_assignment(
        &mut self,
        joined: &JoinGroupResponse,
        strategy: AssignmentStrategy,
    ) -> Result<Vec<SyncGroupRequestAssignment>, Step> {
        let mut group = Group::default();
        for member in &joined.members {
            let subscription =
                Subscription::decode(member.metadata.clone()).unwrap_or_else(|error| {
                    tracing::warn!(
                        group = self.group, member = member.member_id, %error,
                        "failed to decode member subscription"
                    );
                    Subscription { generation: -1, ..Subscription::default() }
                });
            let mut owned = subscription.owned;
            let mut generation = subscription.generation;
            if strategy == AssignmentStrategy::Sticky
                && let Some((previous, reported)) =
                    subscription.user_data.and_then(sticky_data::decode)
            {
                owned = previous;
                generation = reported;
            }
            let one = Member {
                topics: subscription.topics.iter().map(|topic| Arc::from(topic.as_str())).collect(),
                instance_id: member.group_instance_id.clone(),
                owned,
                generation,
            };
            group.members.insert(member.member_id.clone(), one);
        }
        let topics: BTreeSet<Arc<str>> =
            group.members.values().flat_map(|m| m.topics.clone()).collect();
        let names: BTreeSet<&str> = topics.iter().map(|name| &**name).collect();
        let allow = self.shared.config.allow_auto_create_topics;
        let metadata =
            self.shared.cluster.refresh(Some(&names), allow).await.map_err(Step::Lost)?;
        for topic in &topics {
            let count = metadata.topic(topic).map_or(0, |known| known.partition_count());
            group.partition_counts.insert(Arc::clone(topic), count);
        }
        self.shared.state.lock().topics.extend(topics);
        self.assignment_snapshot = Some(group.partition_counts.clone());
        if joined.skip_assignment {
            return Ok(Vec::new());
        }
        let shares = assignor::assign(strategy, &group);
        Ok(shares
            .into_iter()
            .map(|(member_id, partitions)| SyncGroupRequestAssignment {
                member_id,
                assignment: Assignment { partitions, user_data: None }.encode(VERSION),
                ..Default::default()
            })
            .collect())
    }

    /// Adopts this member's assignment: revokes partitions that are not in it, and adds new ones.
    async fn adopt_assignment(
        &mut self,
        share: Vec<TopicPartition>,
        strategy: AssignmentStrategy,
    ) -> Result<(), Step> {
        let owned: BTreeSet<TopicPartition> =
            self.shared.state.lock().assigned().into_iter().collect();
        let share: BTreeSet<TopicPartition> = share.into_iter().collect();
        let leaving: Vec<TopicPartition> = owned.difference(&share).cloned().collect();
        let coming: Vec<TopicPartition> = share.difference(&owned).cloned().collect();
        let must_rejoin = !leaving.is_empty() && strategy == AssignmentStrategy::CooperativeSticky;
        if !leaving.is_empty() {
            self.release_partitions(leaving).await;
        }
        self.previous = share.into_iter().collect();
        self.shared.state.lock().add(&coming, clock::now());
        tracing::debug!(
            group = self.group,
            generation = self.generation,
            partitions = self.previous.len(),
            "joined group"
        );
        self.shared.events.emit(Event::Assigned(coming));
        self.shared.bump();
        if must_rejoin { Err(Step::Rejoin) } else { Ok(()) }
    }
}

pub(super) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
