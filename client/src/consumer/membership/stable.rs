//! Sends heartbeats during a stable generation, and detects its end.

use super::{COORDINATOR_BACKOFF, GroupMember, Step};
use crate::clock::{self, Instant};
use crate::error::{ConsumeError, ErrorContext};
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::HeartbeatRequest;

/// The longest wait before the second heartbeat to a new coordinator. Members that waited to join at the old one
/// arrive at the new one within this time, and only a heartbeat shows that they wait for this member.
const MOVED_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

impl GroupMember<'_> {
    /// Sends heartbeats until the generation ends.
    pub(super) async fn stay(&self) -> Step {
        let config = &self.shared.config;
        let mut search = COORDINATOR_BACKOFF;
        let mut metadata = self.shared.cluster.watch();
        let mut last_heartbeat_at = clock::now();
        let mut next_heartbeat_at = last_heartbeat_at + config.heartbeat_interval;
        let mut has_failed = false;
        loop {
            metadata.mark_seen();
            if self.has_partition_count_changed() {
                return Step::Rejoin;
            }
            let now = clock::now();
            let overdue_at = match self.next_poll_check(now) {
                Ok(at) => at,
                Err(step) => return step,
            };
            if next_heartbeat_at > now {
                let wake_at = overdue_at.min(next_heartbeat_at);
                let _ = tokio::time::timeout_at(wake_at, metadata.changed()).await;
                continue;
            }
            next_heartbeat_at = now + config.heartbeat_interval;
            match self.send_heartbeat().await {
                Ok(()) => {
                    last_heartbeat_at = clock::now();
                    if std::mem::take(&mut has_failed) {
                        let wait = config.heartbeat_interval.min(MOVED_HEARTBEAT_INTERVAL);
                        next_heartbeat_at = last_heartbeat_at + wait;
                    }
                    search.reset();
                }
                Err(Step::Lost(error))
                    if clock::now() < last_heartbeat_at + config.session_timeout =>
                {
                    // Within the session the coordinator may have moved without forgetting this member.
                    tracing::debug!(group = self.group, %error, "failed to send heartbeat");
                    self.shared.cluster.forget_coordinator(self.group);
                    tokio::time::sleep(search.next(self.shared.cluster.jitter())).await;
                    next_heartbeat_at = clock::now();
                    has_failed = true;
                }
                Err(step) => return step,
            }
        }
    }

    /// Keeps the session while this member waits before it gives up partitions. Returns if the
    /// coordinator has removed the member.
    pub(super) async fn keep_session(&self) {
        loop {
            tokio::time::sleep(self.heartbeat_interval).await;
            let sent = match self.own_id {
                Some(_) => self.send_short_heartbeat().await,
                None => self.send_heartbeat().await,
            };
            match sent {
                Err(Step::Fenced(_) | Step::Fatal(_)) => return,
                Err(Step::Lost(_)) => self.shared.cluster.forget_coordinator(self.group),
                // During a rebalance, the coordinator responds that this member has to join again.
                _ => {}
            }
        }
    }

    /// When `recv` can next be overdue. The error says that it is overdue now.
    pub(super) fn next_poll_check(&self, now: Instant) -> Result<Instant, Step> {
        let state = self.shared.state.lock();
        let limit = self.shared.config.max_poll_interval;
        match state.poll_due_at(limit) {
            Some(at) if at <= now => {
                Err(Step::PollTimeout { since: now - (at - limit), polls: state.polls })
            }
            Some(at) => Ok(at),
            // `recv` is waiting. After it returns, the next call is not due before this.
            None => Ok(now + limit),
        }
    }

    /// Whether the number of partitions of a topic has changed since this member assigned them.
    fn has_partition_count_changed(&self) -> bool {
        let Some(assignment_snapshot) = &self.assignment_snapshot else { return false };
        let metadata = self.shared.cluster.metadata();
        assignment_snapshot.iter().any(|(name, count)| {
            metadata
                .topic(name)
                .is_some_and(|topic| topic.is_ready() && topic.partition_count() != *count)
        })
    }

    async fn send_heartbeat(&self) -> Result<(), Step> {
        let coordinator = self.connect().await.map_err(Step::Lost)?;
        let connection = &coordinator.connection;
        let version = connection.version::<HeartbeatRequest>().map_err(Step::Lost)?;
        let instance = self.shared.config.group_instance_id.clone().filter(|_| version >= 3);
        let request = HeartbeatRequest {
            group_id: self.group.to_owned(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: instance,
            ..Default::default()
        };
        // A coordinator that is reachable responds to heartbeats at once.
        let timeout = connection.request_timeout().min(self.shared.config.heartbeat_interval);
        let sent_at = clock::now();
        let response = self.request(&coordinator, version, &request, timeout).await?;
        let code = ErrorCode::from_code(response.error_code);
        if matches!(code, ErrorCode::None | ErrorCode::RebalanceInProgress) {
            self.renew_session(sent_at);
        }
        match code {
            ErrorCode::None => Ok(()),
            ErrorCode::RebalanceInProgress => Err(Step::Rejoin),
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration => Err(Step::Fenced(code)),
            ErrorCode::FencedInstanceId => {
                let context = Box::new(ErrorContext::group(self.group));
                Err(Step::Fatal(ConsumeError::InstanceFenced { context }))
            }
            ErrorCode::GroupAuthorizationFailed => {
                let context = Box::new(ErrorContext::group(self.group));
                Err(Step::Fatal(ConsumeError::Unauthorised { code, context }))
            }
            _ => {
                let rejected = crate::error::ConnectError::Rejected {
                    what: "the heartbeat",
                    code,
                    message: None,
                };
                Err(Step::Lost(rejected.into()))
            }
        }
    }
}
