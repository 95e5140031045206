//! Committing offsets to the group's coordinator.

use super::ConsumerInner;
use super::state::{Committable, Membership, State};
use crate::admin::is_target_unavailable;
use crate::clock::{self, Instant};
use crate::config::CommitPolicy;
use crate::error::{CommitError, ErrorContext, RequestError};
use crate::net::Target;
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse,
    offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
};

/// The result of a commit, for each partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommitReport {
    /// Each partition with its committed offset, or the error.
    pub partitions: Vec<(TopicPartition, Result<i64, ErrorCode>)>,
}

impl CommitReport {
    /// Whether every partition was committed.
    pub fn is_complete(&self) -> bool {
        self.partitions.iter().all(|(_, result)| result.is_ok())
    }

    /// The offset committed for a partition, if it was.
    pub fn offset(&self, at: &TopicPartition) -> Option<i64> {
        self.partitions.iter().find(|(other, _)| other == at).and_then(|(_, result)| result.ok())
    }
}

/// Commits now, at the caller's request.
pub(super) async fn commit_now(shared: &ConsumerInner) -> Result<CommitReport, CommitError> {
    if shared.is_closing() {
        return Err(CommitError::Closed);
    }
    let policy = shared.config.commit;
    commit(shared, |state| state.processed(policy, true)).await
}

/// Commits once according to the policy, and stores the result for `close`. Ends at the close deadline
/// at the latest.
pub(super) async fn commit_at_last(shared: &ConsumerInner) {
    let policy = shared.config.commit;
    if policy == CommitPolicy::Manual || shared.group.is_none() {
        return;
    }
    let choose = |state: &State| due_offsets(shared, state, false);
    let committed = commit_until(shared, shared.close_deadline(), choose).await;
    let outcome = match committed {
        Ok(report) => partition_errors(shared, &report).next().map_or(Ok(()), Err),
        Err(error) => Err(error),
    };
    if let Err(error) = &outcome {
        tracing::warn!(group = ?shared.group, %error, "failed to commit offsets on close");
    }
    *shared.last_commit.lock() = Some(outcome);
}

/// The offsets that the consumer commits according to its policy, or that a transaction commits.
///
/// Brokers keep the offsets of a topic while a member of the group subscribes to it. All other
/// offsets expire some time after their last commit (KIP-211). A consumer with assigned partitions
/// therefore also commits offsets that have not changed.
pub(super) fn due_offsets(
    shared: &ConsumerInner,
    state: &State,
    is_asked: bool,
) -> Vec<Committable> {
    let policy = shared.config.commit;
    if shared.is_subscribed() {
        state.committable(policy, is_asked, None)
    } else {
        state.processed(policy, is_asked)
    }
}

/// The errors of single partitions.
pub(super) fn partition_errors(
    shared: &ConsumerInner,
    report: &CommitReport,
) -> impl Iterator<Item = CommitError> {
    report.partitions.iter().filter_map(move |(at, result)| {
        let code = result.err()?;
        let mut context = ErrorContext::partition(&at.topic, at.partition);
        context.group.clone_from(&shared.group);
        Some(CommitError::Rejected { code, context: Box::new(context) })
    })
}

/// The error of a commit that did not complete in time.
pub(super) fn timeout_error(timeout: Duration) -> RequestError {
    RequestError::TimedOut {
        address: "the group coordinator".to_owned(),
        api: "OffsetCommit".to_owned(),
        timeout,
    }
}

/// Commits the offsets that `choose` returns, within `api_timeout`.
pub(super) async fn commit(
    shared: &ConsumerInner,
    choose: impl FnOnce(&State) -> Vec<Committable>,
) -> Result<CommitReport, CommitError> {
    let deadline = clock::now() + shared.cluster.config().api_timeout;
    commit_until(shared, deadline, choose).await
}

/// Commits run one at a time, so that an older one never overwrites a newer one. An attempt uses a
/// later generation than the first one only if this member has kept the partitions: otherwise another
/// member may own them.
async fn commit_until(
    shared: &ConsumerInner,
    deadline: Instant,
    choose: impl FnOnce(&State) -> Vec<Committable>,
) -> Result<CommitReport, CommitError> {
    let Some(group) = &shared.group else { return Err(CommitError::NoGroup) };
    let start = clock::now();
    let context = |attempts| {
        let mut context = ErrorContext::group(group);
        context.attempts = attempts;
        context.elapsed = clock::now() - start;
        Box::new(context)
    };
    let Ok(_turn) = tokio::time::timeout_at(deadline, shared.committing.lock()).await else {
        // The commit before this one still waits for the coordinator.
        let source = Arc::new(timeout_error(deadline - start));
        return Err(CommitError::Transport { source, context: context(0) });
    };
    shared.check_topic_ids();
    let (offsets, assignments, mut membership) = {
        let state = shared.state.lock();
        let offsets = choose(&state);
        let assignments = state.assignments(&offsets);
        (offsets, assignments, state.membership.clone())
    };
    if offsets.is_empty() {
        return Ok(CommitReport::default());
    }
    let has_kept =
        |state: &State| assignments.is_some() && state.assignments(&offsets) == assignments;
    let config = shared.cluster.config();
    let mut backoff = config.backoff();
    let mut attempts = 0;
    loop {
        attempts += 1;
        {
            let state = shared.state.lock();
            if state.membership != membership && !has_kept(&state) {
                return Err(CommitError::Rebalancing { context: context(attempts) });
            }
            membership.clone_from(&state.membership);
        }
        let request = commit_request(shared, group, &membership, &offsets);
        let target = Target::GroupCoordinator(group);
        let error = match shared.cluster.ask(target, |_| request.clone(), deadline).await {
            Ok((response, _, _)) => match read_response(response, &offsets) {
                CommitOutcome::Done(report) => {
                    on_committed(shared, &report, has_kept);
                    return Ok(report);
                }
                CommitOutcome::Retry(code) => {
                    shared.cluster.forget_coordinator(group);
                    CommitError::Rejected { code, context: context(attempts) }
                }
                // The next generation has begun, and this member has not received its assignment yet.
                CommitOutcome::Rebalancing if assignments.is_some() => {
                    CommitError::Rebalancing { context: context(attempts) }
                }
                CommitOutcome::Rebalancing => {
                    return Err(CommitError::Rebalancing { context: context(attempts) });
                }
                CommitOutcome::Fenced(code) => {
                    return Err(CommitError::Fenced { code, context: context(attempts) });
                }
                CommitOutcome::Rejected(code) => {
                    return Err(CommitError::Rejected { code, context: context(attempts) });
                }
            },
            Err(error) => {
                shared.cluster.forget_coordinator(group);
                CommitError::Transport { source: Arc::new(error), context: context(attempts) }
            }
        };
        let wait = backoff.next(shared.cluster.jitter());
        if !error.is_retriable() || clock::now() + wait >= deadline {
            return Err(error);
        }
        tokio::time::sleep(wait).await;
    }
}

fn on_committed(shared: &ConsumerInner, report: &CommitReport, has_kept: impl Fn(&State) -> bool) {
    let mut state = shared.state.lock();
    // After a seek, the records below the committed offset may have to be processed again.
    let is_processed = has_kept(&state);
    for (at, result) in &report.partitions {
        if let Ok(offset) = result {
            state.on_committed(at, *offset);
            if is_processed {
                state.on_processed(at, *offset);
            }
        }
    }
    drop(state);
    // A revocation may wait for these offsets.
    shared.bump();
}

fn commit_request(
    shared: &ConsumerInner,
    group: &str,
    membership: &Membership,
    offsets: &[Committable],
) -> OffsetCommitRequest {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for committable in offsets {
        topics.entry(&committable.at.topic).or_default().push(OffsetCommitRequestPartition {
            partition_index: committable.at.partition,
            committed_offset: committable.offset,
            committed_leader_epoch: committable.leader_epoch,
            committed_metadata: Some(String::new()),
            ..Default::default()
        });
    }
    OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: membership.generation,
        member_id: membership.member_id.clone(),
        group_instance_id: shared
            .config
            .group_instance_id
            .clone()
            .filter(|_| shared.is_subscribed()),
        topics: topics
            .into_iter()
            .map(|(name, partitions)| OffsetCommitRequestTopic {
                name: name.to_owned(),
                partitions,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

/// The result of one attempt to commit.
enum CommitOutcome {
    Done(CommitReport),
    Retry(ErrorCode),
    Fenced(ErrorCode),
    Rebalancing,
    Rejected(ErrorCode),
}

fn read_response(response: OffsetCommitResponse, offsets: &[Committable]) -> CommitOutcome {
    let requested: BTreeMap<&TopicPartition, i64> =
        offsets.iter().map(|one| (&one.at, one.offset)).collect();
    let mut report = CommitReport::default();
    for topic in response.topics {
        for partition in topic.partitions {
            let code = ErrorCode::from_code(partition.error_code);
            let at = TopicPartition::new(topic.name.as_str(), partition.partition_index);
            match code {
                ErrorCode::None => {
                    let offset = requested.get(&at).copied().unwrap_or(-1);
                    report.partitions.push((at, Ok(offset)));
                }
                ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => {
                    return CommitOutcome::Fenced(code);
                }
                // The member is still part of the group. Only its generation is outdated.
                ErrorCode::RebalanceInProgress
                | ErrorCode::IllegalGeneration
                | ErrorCode::StaleMemberEpoch => {
                    return CommitOutcome::Rebalancing;
                }
                ErrorCode::GroupAuthorizationFailed | ErrorCode::InvalidGroupId => {
                    return CommitOutcome::Rejected(code);
                }
                code if is_target_unavailable(partition.error_code)
                    || code == ErrorCode::RequestTimedOut =>
                {
                    return CommitOutcome::Retry(code);
                }
                code => report.partitions.push((at, Err(code))),
            }
        }
    }
    CommitOutcome::Done(report)
}
