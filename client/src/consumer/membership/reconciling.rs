//! The protocol of KIP-848: each heartbeat reports the partitions that this member reads, and its
//! response names those that it is to read.

use super::super::events::Event;
use super::super::state::Membership;
use super::joining::millis;
use super::{COORDINATOR_BACKOFF, GroupMember, Step};
use crate::clock;
use crate::config::GroupProtocol;
use crate::error::{ConnectError, ConsumeError, ErrorContext, RequestError};
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::consumer_group_heartbeat::ConsumerTopicPartitions;
use varve_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use varve_protocol::vocabulary::TopicId;

/// The partitions that this member reads, each with the ID under which it was assigned.
type Owned = BTreeMap<TopicPartition, TopicId>;

impl GroupMember<'_> {
    /// Joins, and follows the coordinator's assignments until this member loses its partitions.
    pub(super) async fn reconcile(&mut self, id: String) -> Step {
        if let Err(step) = self.ensure_topic_metadata().await {
            return step;
        }
        self.member_id = id;
        self.generation = 0;
        // `None` until the first assignment.
        let mut owned: Option<Owned> = None;
        let mut search = COORDINATOR_BACKOFF;
        let mut is_confirmed = false;
        let mut heard_at = clock::now();
        loop {
            let request = if is_confirmed {
                self.short_heartbeat()
            } else {
                self.full_heartbeat(owned.as_ref())
            };
            let wait = match self.send(&request).await {
                Ok(response) => {
                    heard_at = clock::now();
                    is_confirmed = true;
                    search.reset();
                    self.on_response(&response);
                    match response.assignment {
                        Some(assignment) => {
                            match self.adopt(&mut owned, &assignment.topic_partitions).await {
                                Adoption::Unchanged => self.heartbeat_interval,
                                adoption => {
                                    is_confirmed = false;
                                    if adoption == Adoption::Changed {
                                        Duration::ZERO
                                    } else {
                                        search.initial() * 5
                                    }
                                }
                            }
                        }
                        None => self.heartbeat_interval,
                    }
                }
                Err(Step::Lost(error)) if owned.is_some() => {
                    tracing::debug!(group = self.group, %error, "failed to send heartbeat");
                    self.shared.cluster.forget_coordinator(self.group);
                    if clock::now() >= heard_at + self.shared.config.session_timeout {
                        heard_at = clock::now();
                        self.shared.report_transport_error(error, ErrorContext::group(self.group));
                    }
                    is_confirmed = false;
                    search.next(self.shared.cluster.jitter())
                }
                Err(Step::Rejoin) => {
                    self.own_id = None;
                    self.generation = -1;
                    self.member_id.clear();
                    return Step::Rejoin;
                }
                Err(step) => return step,
            };
            if let Err(step) = self.wait_for_heartbeat(wait).await {
                return step;
            }
        }
    }

    async fn wait_for_heartbeat(&self, wait: Duration) -> Result<(), Step> {
        let due_at = clock::now() + wait;
        loop {
            let check_at = self.next_poll_check(clock::now())?;
            tokio::time::sleep_until(check_at.min(due_at)).await;
            if due_at <= check_at {
                return Ok(());
            }
        }
    }

    fn on_response(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        self.backoff.reset();
        self.heartbeat_interval =
            Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into());
        if std::mem::replace(&mut self.generation, response.member_epoch) != response.member_epoch {
            let mut state = self.shared.state.lock();
            state.membership =
                Membership { member_id: self.member_id.clone(), generation: self.generation };
            state.counts.rebalances += 1;
        }
    }

    /// Revokes what is not assigned any more, and then adds what is new.
    async fn adopt(
        &self,
        owned: &mut Option<Owned>,
        assignment: &[ConsumerTopicPartitions],
    ) -> Adoption {
        let knows_all = || {
            assignment
                .iter()
                .all(|topic| self.shared.cluster.metadata().topic_name(topic.topic_id).is_some())
        };
        if !knows_all() {
            // A topic that is still unknown afterwards is added with a later heartbeat.
            let _ = self.ensure_topic_metadata().await;
        }
        let metadata = self.shared.cluster.metadata();
        let is_complete = knows_all();
        let is_first = owned.is_none();
        let owned = owned.get_or_insert_default();
        let known: BTreeMap<_, _> = owned.iter().map(|(at, id)| (*id, at.topic.clone())).collect();
        let mut wanted = Owned::new();
        for ConsumerTopicPartitions { topic_id, partitions } in assignment {
            let Some(topic) = known.get(topic_id).or(metadata.topic_name(*topic_id)) else {
                continue;
            };
            wanted.extend(partitions.iter().map(|partition| {
                (TopicPartition { topic: topic.clone(), partition: *partition }, *topic_id)
            }));
        }
        let without = |all: &Owned, others: &Owned| -> Vec<_> {
            all.iter()
                .filter(|(at, id)| others.get(*at) != Some(id))
                .map(|(at, _)| at.clone())
                .collect()
        };
        let leaving = without(owned, &wanted);
        let coming = without(&wanted, owned);
        let has_changed = !leaving.is_empty() || !coming.is_empty();
        self.release_partitions(leaving).await;
        *owned = wanted;
        if is_first || !coming.is_empty() {
            let mut state = self.shared.state.lock();
            state.add(&coming, clock::now());
            let recreated: Vec<_> =
                coming.iter().filter(|at| state.bind(at, owned[*at])).cloned().collect();
            drop(state);
            if !recreated.is_empty() {
                self.shared.events.emit(Event::TopicRecreated(recreated));
            }
            self.shared.events.emit(Event::Assigned(coming));
            self.shared.bump();
        }
        match (has_changed, is_complete) {
            (true, _) => Adoption::Changed,
            (false, true) => Adoption::Unchanged,
            (false, false) => Adoption::Incomplete,
        }
    }

    /// Keeps the session during a revocation. The epoch cannot change then, and the next full
    /// heartbeat returns the assignment again.
    pub(super) async fn send_short_heartbeat(&self) -> Result<(), Step> {
        self.send(&self.short_heartbeat()).await.map(drop)
    }

    /// [`Step::Rejoin`] means that this member has to use the classic protocol.
    async fn send(
        &self,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse, Step> {
        let context = || Box::new(ErrorContext::group(self.group));
        let unauthorised =
            |code| Step::Fatal(ConsumeError::Unauthorised { code, context: context() });
        let coordinator =
            self.connect().await.map_err(|error: RequestError| match error.code() {
                Some(code @ ErrorCode::GroupAuthorizationFailed) => unauthorised(code),
                _ => Step::Lost(error),
            })?;
        let sent_at = clock::now();
        let response = match coordinator.connection.version::<ConsumerGroupHeartbeatRequest>() {
            Ok(version) => {
                let timeout = coordinator
                    .connection
                    .request_timeout()
                    .min(self.shared.config.heartbeat_interval);
                self.request(&coordinator, version, request, timeout).await?
            }
            Err(error) => ConsumerGroupHeartbeatResponse {
                error_code: ErrorCode::UnsupportedVersion.code(),
                error_message: Some(error.to_string()),
                ..Default::default()
            },
        };
        let code = ErrorCode::from_code(response.error_code);
        let message = response.error_message.clone();
        let may_fall_back = self.shared.config.group_protocol == GroupProtocol::Auto;
        match code {
            ErrorCode::None => {
                self.renew_session(sent_at);
                Ok(response)
            }
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => Err(Step::Fenced(code)),
            ErrorCode::UnsupportedVersion | ErrorCode::GroupIdNotFound
                if request.member_epoch > 0 =>
            {
                Err(Step::Fenced(code))
            }
            ErrorCode::UnsupportedVersion | ErrorCode::GroupIdNotFound if may_fall_back => {
                Err(Step::Rejoin)
            }
            ErrorCode::FencedInstanceId => {
                Err(Step::Fatal(ConsumeError::InstanceFenced { context: context() }))
            }
            ErrorCode::GroupAuthorizationFailed | ErrorCode::TopicAuthorizationFailed => {
                Err(unauthorised(code))
            }
            // The earlier process with this instance ID may have crashed. Its session ends soon.
            _ if code.is_retriable() || code == ErrorCode::UnreleasedInstanceId => Err(Step::Lost(
                ConnectError::Rejected { what: "the heartbeat", code, message }.into(),
            )),
            _ => Err(Step::Fatal(ConsumeError::Group { code, message, context: context() })),
        }
    }

    fn short_heartbeat(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: self.group.to_owned(),
            member_id: self.member_id.clone(),
            member_epoch: self.generation,
            instance_id: self.shared.config.group_instance_id.clone(),
            ..Default::default()
        }
    }

    fn full_heartbeat(&self, owned: Option<&Owned>) -> ConsumerGroupHeartbeatRequest {
        let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        for (at, id) in owned.into_iter().flatten() {
            topics.entry(*id).or_default().push(at.partition);
        }
        let topics = topics
            .into_iter()
            .map(|(topic_id, partitions)| ConsumerTopicPartitions { topic_id, partitions });
        let config = &self.shared.config;
        ConsumerGroupHeartbeatRequest {
            rack_id: config.client_rack.clone(),
            // A revocation waits for records, and then for handlers.
            rebalance_timeout_ms: millis(
                config.max_poll_interval.saturating_add(config.rebalance_grace),
            ),
            subscribed_topic_names: Some(
                self.shared.subscription().iter().map(ToString::to_string).collect(),
            ),
            server_assignor: config.remote_assignor.clone(),
            topic_partitions: Some(topics.collect()),
            ..self.short_heartbeat()
        }
    }

    /// A static member that is closed keeps its partitions for its next process.
    pub(super) fn last_heartbeat(&self) -> ConsumerGroupHeartbeatRequest {
        let restarts = self.shared.config.group_instance_id.is_some() && self.shared.is_closing();
        ConsumerGroupHeartbeatRequest {
            member_epoch: if restarts { -2 } else { -1 },
            ..self.short_heartbeat()
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Adoption {
    Unchanged,
    /// The coordinator waits for the confirmation.
    Changed,
    /// The metadata lacks an assigned topic.
    Incomplete,
}
