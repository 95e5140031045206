//! Sends the heartbeats of a share consumer, and runs one task for each leader of its partitions.

use super::leader;
use super::shared::Shared;
use crate::clock;
use crate::error::{ConsumeError, ErrorContext, RequestError};
use crate::net::{Lane, Target};
use crate::spawn::spawn_in;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two metadata requests while a partition has no known leader.
const LEADER_SEARCH_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(shared: Arc<Shared>) {
    let mut leaders = JoinSet::new();
    tokio::select! {
        biased;
        () = shared.until(&shared.work, |state| state.is_closing.then_some(())) => {}
        _ = async { tokio::join!(send_heartbeats(&shared), follow_leaders(&shared, &mut leaders)) } => {}
    }
    let closing = async {
        while leaders.join_next().await.is_some() {}
        // Otherwise the coordinator removes this member after its connection has closed.
        let _ = send(&shared, -1, false).await;
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    shared
        .cluster
        .close_lanes(|lane| [Lane::Fetch(shared.lane), Lane::Group(shared.lane)].contains(&lane));
    shared.state.lock().ledger = <_>::default();
}

/// Returns after an error that no retry can solve.
async fn send_heartbeats(shared: &Shared) {
    let mut epoch = 0;
    let mut is_full = true;
    let mut backoff = shared.cluster.config().backoff();
    let context = || Box::new(ErrorContext::group(&shared.group));
    loop {
        let response = send(shared, epoch, std::mem::replace(&mut is_full, true)).await;
        let (code, message) = match &response {
            Ok(response) => {
                (ErrorCode::from_code(response.error_code), response.error_message.clone())
            }
            Err(error) if error.is_retriable() => {
                (ErrorCode::NetworkException, Some(error.to_string()))
            }
            Err(error) => {
                (error.code().unwrap_or(ErrorCode::UnsupportedVersion), Some(error.to_string()))
            }
        };
        match (code, response) {
            (ErrorCode::None, Ok(response)) => {
                epoch = response.member_epoch;
                is_full = false;
                backoff.reset();
                if let Some(assignment) = response.assignment {
                    let partitions = assignment.topic_partitions.iter().flat_map(|topic| {
                        topic.partitions.iter().map(|partition| TopicIdPartition {
                            topic_id: topic.topic_id,
                            partition: PartitionIndex(*partition),
                        })
                    });
                    shared.update(|state| state.assignment = partitions.collect());
                }
                tokio::time::sleep(Duration::from_millis(
                    response.heartbeat_interval_ms.max(1).unsigned_abs().into(),
                ))
                .await;
                continue;
            }
            // Its locks do not depend on its membership, so it keeps working.
            (
                ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::GroupIdNotFound,
                _,
            ) if epoch > 0 => epoch = 0,
            (ErrorCode::GroupAuthorizationFailed | ErrorCode::TopicAuthorizationFailed, _) => {
                return shared.fail(ConsumeError::Unauthorised { code, context: context() });
            }
            _ if code.is_retriable() => shared.cluster.forget_coordinator(&shared.group),
            _ => return shared.fail(ConsumeError::Group { code, message, context: context() }),
        }
        tracing::debug!(group = shared.group, ?code, message, "failed to send heartbeat");
        tokio::time::sleep(backoff.next(shared.cluster.jitter())).await;
    }
}

async fn send(
    shared: &Shared,
    member_epoch: i32,
    is_full: bool,
) -> Result<ShareGroupHeartbeatResponse, RequestError> {
    let request = ShareGroupHeartbeatRequest {
        group_id: shared.group.clone(),
        member_id: shared.member_id.clone(),
        member_epoch,
        rack_id: None,
        subscribed_topic_names: is_full.then(|| shared.topics.iter().cloned().collect()),
    };
    let cluster = &shared.cluster;
    let target = Target::GroupCoordinator(&shared.group);
    let broker = cluster.coordinator(&shared.group).await?;
    let sending = async {
        let connection = cluster.connection(broker, Lane::Group(shared.lane)).await?;
        let version = connection.version::<ShareGroupHeartbeatRequest>()?;
        connection.request(version, &request, connection.request_timeout()).await
    };
    cluster.response_unless_moved(target, broker, sending).await
}

/// Starts a task for each broker that leads an assigned partition, and looks for missing leaders.
async fn follow_leaders(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) {
    let mut started = BTreeSet::new();
    let mut metadata = shared.cluster.watch();
    let mut searched_at = None;
    loop {
        metadata.mark_seen();
        let assignment = shared.state.lock().assignment.clone();
        let known = shared.cluster.metadata();
        let leaders: BTreeSet<_> =
            assignment.iter().map(|partition| leader::of(&known, *partition)).collect();
        for broker in leaders.iter().flatten().filter(|broker| started.insert(**broker)) {
            spawn_in(tasks, leader::run(Arc::clone(shared), *broker));
        }
        shared.work.notify_waiters();
        if leaders.contains(&None) {
            let due_at = searched_at.map_or_else(clock::now, |at| at + LEADER_SEARCH_INTERVAL);
            tokio::time::sleep_until(due_at).await;
            searched_at = Some(clock::now());
            // The next round tries again.
            let _ = shared.cluster.refresh(Some(&shared.topic_names()), false).await;
            continue;
        }
        tokio::select! {
            biased;
            () = shared.until(&shared.work, |state| (state.assignment != assignment).then_some(())) => {}
            _ = metadata.changed() => {}
        }
    }
}
