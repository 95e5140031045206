//! Membership in a group: join, receive partitions, send heartbeats, revoke partitions.
//!
//! With the protocol of KIP-848, heartbeats do all of that (`reconciling`). The classic one has phases:
//!
//! ```text
//!         ┌────────────────────── rebalance ─────────────────────┐
//!         v                                                      │
//! (revoke) ─────> join ──> assign, if leader ─────> sync ──> stable: heartbeats
//!                  ^                                             │
//!                  └── lost: fenced, or recv was not called ─────┘
//! ```
//!
//! Eager strategies revoke all partitions before joining. The cooperative one revokes only
//! partitions that move (KIP-429).
//!
//! Before a member gives up partitions, it returns no more of their records and waits, at most
//! `rebalance_grace`, until the returned ones are processed: with `Marked` until they are marked,
//! with `Polled` until `recv` is called again, with `Manual` until the application has committed
//! them. It joins only after that, so the coordinator accepts commits of the old generation during
//! the wait. Handlers of `Consumer::run` that are still running then get up to `max_poll_interval`.

use super::events::Event;
use super::state::State;
use super::{ConsumerInner, committer};
use crate::admin::is_target_unavailable;
use crate::clock::{self, Instant};
use crate::config::{AssignmentStrategy, CommitPolicy};
use crate::error::{ConsumeError, ErrorContext, FenceReason, RequestError};
use crate::net::{Connection, Lane, Target};
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::LeaveGroupRequest;
use varve_protocol::messages::leave_group::MemberIdentity;
use varve_protocol::wire::Request;

mod joining;
mod reconciling;
mod stable;

/// How long after the rebalance timeout a broker may respond to a join.
const JOIN_GRACE: Duration = Duration::from_secs(5);
/// The wait between two requests for the coordinator after it has moved.
const COORDINATOR_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The timeout for leaving the group while the consumer is not being closed.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The membership of one consumer in its group.
pub(super) struct GroupMember<'a> {
    shared: &'a Arc<ConsumerInner>,
    group: &'a str,
    member_id: String,
    generation: i32,
    /// The last known partitions of this member, for sticky strategies.
    previous: Vec<TopicPartition>,
    /// Number of partitions of all the group's topics when this member assigned them; `None` if it is not the leader.
    assignment_snapshot: Option<BTreeMap<Arc<str>, i32>>,
    backoff: Backoff,
    /// The ID of this member while it uses the protocol of KIP-848. It stays after a fencing, so that
    /// the coordinator does not wait for an earlier self.
    own_id: Option<String>,
    /// The time until the next heartbeat.
    heartbeat_interval: Duration,
}

/// The broker that coordinates the group.
struct Coordinator {
    broker: i32,
    connection: Arc<Connection>,
}

/// Why a stable generation ended, or an attempt to join failed.
enum Step {
    /// Join again at once, as this member.
    Rejoin,
    /// Join again after a wait.
    Retry,
    /// The coordinator has moved or does not respond.
    Lost(RequestError),
    /// This member is not part of the group any more.
    Fenced(ErrorCode),
    /// `recv` was not called for too long, after this many calls.
    PollTimeout { since: Duration, polls: u64 },
    /// No retry can succeed.
    Fatal(ConsumeError),
}

impl<'a> GroupMember<'a> {
    pub(super) fn new(shared: &'a Arc<ConsumerInner>, group: &'a str) -> Self {
        let config = shared.cluster.config();
        GroupMember {
            shared,
            group,
            member_id: String::new(),
            generation: -1,
            previous: Vec::new(),
            assignment_snapshot: None,
            backoff: config.backoff(),
            own_id: shared
                .config
                .prefers_consumer_protocol()
                .then(|| shared.cluster.new_member_id()),
            heartbeat_interval: shared.config.heartbeat_interval,
        }
    }

    /// Runs until the consumer is closed. Then commits and leaves, both within `close_timeout`.
    pub(super) async fn run(mut self) {
        let shared = self.shared;
        let committing = async {
            shared.closed().await;
            committer::commit_at_last(shared).await;
        };
        // The last commit needs a valid generation, so the member takes part in rebalances until then.
        tokio::select! {
            biased;
            () = committing => {}
            () = self.participate() => return,
        }
        // Static members come back under the same name and keep their partitions (KIP-345).
        if shared.config.group_instance_id.is_none() || self.own_id.is_some() {
            self.leave("the consumer was closed", shared.close_deadline()).await;
        }
    }

    /// Joins the group again and again. Returns after an error that no retry can solve.
    async fn participate(&mut self) {
        loop {
            let step = match self.own_id.clone() {
                Some(id) => self.reconcile(id).await,
                None => match self.join().await {
                    Ok(()) => self.stay().await,
                    Err(step) => step,
                },
            };
            match step {
                Step::Rejoin => {}
                Step::Retry => self.wait().await,
                Step::Lost(error) => {
                    tracing::debug!(group = self.group, %error, "lost group coordinator");
                    self.shared.cluster.forget_coordinator(self.group);
                    self.shared.report_transport_error(error, ErrorContext::group(self.group));
                    self.wait().await;
                }
                Step::Fenced(code) => self.on_partitions_lost(FenceReason::Coordinator(code)),
                Step::PollTimeout { since, polls } => {
                    {
                        // Other members may own the partitions before the response arrives.
                        let mut state = self.shared.state.lock();
                        let owned = state.assigned();
                        state.close_handlers(&owned);
                    }
                    let deadline = clock::now() + LEAVE_TIMEOUT;
                    self.leave("recv was not called within max_poll_interval", deadline).await;
                    let limit = self.shared.config.max_poll_interval;
                    self.on_partitions_lost(FenceReason::PollInterval { since, limit });
                    self.wait_until(|state| state.polls != polls).await;
                }
                Step::Fatal(error) => {
                    let lost = self.shared.state.lock().assigned();
                    self.drop_partitions(lost);
                    self.shared.report_error(error);
                    // Otherwise its partitions have no owner until the session timeout.
                    if self.shared.config.group_instance_id.is_none() {
                        self.leave("the consumer failed", clock::now() + LEAVE_TIMEOUT).await;
                    }
                    return;
                }
            }
        }
    }

    async fn wait(&mut self) {
        tokio::time::sleep(self.backoff.next(self.shared.cluster.jitter())).await;
    }

    /// The coordinator has accepted a request of this member that was sent at `sent_at`.
    fn renew_session(&self, sent_at: Instant) {
        let ends_at = sent_at + self.shared.config.session_timeout;
        let was_awaited = self.shared.state.lock().renew_session(ends_at, clock::now());
        if was_awaited {
            self.shared.bump();
        }
    }

    /// Connects to the group's coordinator.
    async fn connect(&self) -> Result<Coordinator, RequestError> {
        let cluster = &self.shared.cluster;
        let broker = cluster.coordinator(self.group).await?;
        let lane = Lane::Group(self.shared.lane);
        let connecting =
            async { cluster.connection(broker, lane).await.map_err(RequestError::from) };
        let target = Target::GroupCoordinator(self.group);
        let connection = cluster.response_unless_moved(target, broker, connecting).await?;
        Ok(Coordinator { broker, connection })
    }

    /// Sends a request whose response may wait for other members. Fails as soon as another broker
    /// coordinates the group.
    async fn request<R: Request>(
        &self,
        coordinator: &Coordinator,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Step> {
        let Coordinator { broker, connection } = coordinator;
        let responding = connection.request(version, request, timeout);
        let target = Target::GroupCoordinator(self.group);
        let response = self.shared.cluster.response_unless_moved(target, *broker, responding).await;
        response.map_err(|error| {
            // All later responses would wait for the missing one.
            connection.close("a group request failed");
            Step::Lost(error)
        })
    }

    fn is_cooperative(&self) -> bool {
        let strategies = &self.shared.config.assignment_strategies;
        strategies.iter().all(|strategy| *strategy == AssignmentStrategy::CooperativeSticky)
    }

    /// Revokes partitions: returns no more of their records, waits until the returned ones are
    /// processed, and commits.
    async fn release_partitions(&self, partitions: Vec<TopicPartition>) {
        if partitions.is_empty() {
            return;
        }
        self.shared.state.lock().mark_pending_revocation(&partitions);
        let mut is_lost = tokio::select! {
            biased;
            () = self.wait_until_settled(&partitions) => false,
            () = self.keep_session() => true,
        };
        let policy = self.shared.config.commit;
        if !is_lost && policy != CommitPolicy::Manual {
            let choose = |state: &State| state.committable(policy, false, Some(&partitions));
            match committer::commit(self.shared, choose).await {
                Ok(report) => {
                    for error in committer::partition_errors(self.shared, &report) {
                        self.shared.events.emit(Event::CommitFailed(error));
                    }
                }
                Err(error) => {
                    is_lost = true;
                    self.shared.events.emit(Event::CommitFailed(error));
                }
            }
        }
        self.shared.state.lock().remove(&partitions);
        let event = if is_lost { Event::Lost(partitions) } else { Event::Revoked(partitions) };
        self.shared.events.emit(event);
        self.shared.bump();
    }

    async fn wait_until_settled(&self, partitions: &[TopicPartition]) {
        let config = &self.shared.config;
        let settling = self.wait_until(|state| state.is_settled(partitions, config.commit));
        let _ = tokio::time::timeout(config.rebalance_grace, settling).await;
        self.shared.state.lock().close_handlers(partitions);
        // The next owner would process the same key at the same time as a running handler. The
        // coordinator waits for this member for `max_poll_interval`.
        let ending = self.wait_until(|state| !state.has_running_handlers(partitions));
        let _ = tokio::time::timeout(config.max_poll_interval, ending).await;
    }

    async fn wait_until(&self, is_reached: impl Fn(&State) -> bool) {
        let mut changes = self.shared.changes.subscribe();
        while !is_reached(&self.shared.state.lock()) {
            let _ = changes.changed().await;
        }
    }

    /// The partitions were lost without a commit. Reports this to the caller.
    fn on_partitions_lost(&mut self, reason: FenceReason) {
        self.member_id.clear();
        self.generation = -1;
        let lost = self.shared.state.lock().assigned();
        self.drop_partitions(lost);
        let context = Box::new(ErrorContext::group(self.group));
        self.shared.report_error(ConsumeError::Fenced { reason, context });
    }

    fn drop_partitions(&self, lost: Vec<TopicPartition>) {
        let mut state = self.shared.state.lock();
        state.remove(&lost);
        state.membership.member_id.clear();
        state.membership.generation = -1;
        drop(state);
        if !lost.is_empty() {
            self.shared.events.emit(Event::Lost(lost));
        }
        self.shared.bump();
    }

    /// Leaves the group if the coordinator responds until `deadline`. Otherwise the coordinator removes the member
    /// after the session timeout.
    async fn leave(&mut self, reason: &str, deadline: Instant) {
        if self.member_id.is_empty() {
            return;
        }
        let cluster = &self.shared.cluster;
        let target = Target::GroupCoordinator(self.group);
        let mut backoff = COORDINATOR_BACKOFF;
        loop {
            let code = match self.own_id {
                Some(_) => cluster
                    .ask(target, |_| self.last_heartbeat(), deadline)
                    .await
                    .map(|response| response.0.error_code),
                None => {
                    let request = |version| self.leave_request(reason, version);
                    cluster
                        .ask(target, request, deadline)
                        .await
                        .map(|response| response.0.error_code)
                }
            };
            let may_succeed = match code {
                Ok(code) => is_target_unavailable(code),
                Err(error) => {
                    tracing::debug!(group = self.group, %error, "failed to leave group");
                    matches!(error, RequestError::Moved { .. } | RequestError::Disconnected { .. })
                }
            };
            if !may_succeed || clock::now() >= deadline {
                break;
            }
            cluster.forget_coordinator(self.group);
            tokio::time::sleep(backoff.next(cluster.jitter())).await;
        }
        self.member_id.clear();
        self.generation = -1;
    }

    fn leave_request(&self, reason: &str, version: i16) -> LeaveGroupRequest {
        let group_id = self.group.to_owned();
        let member_id = self.member_id.clone();
        if version < 3 {
            return LeaveGroupRequest { group_id, member_id, ..Default::default() };
        }
        let member = MemberIdentity {
            member_id,
            group_instance_id: self.shared.config.group_instance_id.clone(),
            reason: (version >= 5).then(|| reason.to_owned()),
            ..Default::default()
        };
        LeaveGroupRequest { group_id, members: vec![member], ..Default::default() }
    }
}
