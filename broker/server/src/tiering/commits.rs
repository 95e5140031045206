//! Moves the pointers of partitions that this broker leads.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_controller::CommitRemoteLogs;
use varve_partition::shard::PartitionHandle;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::commit_remote_logs::{CompletedUpload, RemoteCommit, RemoteLog};
use varve_protocol::messages::{CommitRemoteLogsRequest, CommitRemoteLogsResponse};
use varve_protocol::vocabulary::{BrokerId, Offset};

use crate::broker::Broker;
use crate::metadata_log::MetadataHandle;

/// How long a commit waits until this broker has applied it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// On the controller.
pub(crate) async fn decide_commits(
    metadata: &MetadataHandle,
    leader: BrokerId,
    request: CommitRemoteLogsRequest,
) -> CommitRemoteLogsResponse {
    if request.commits.is_empty() && metadata.is_controller() {
        return CommitRemoteLogsResponse::default();
    }
    let change = CommitRemoteLogs { leader, epoch: request.broker_epoch, commits: request.commits };
    let results = match metadata.is_controller() {
        true => metadata.submit(change).await.map_err(|error| error.code()),
        false => Err(ErrorCode::NotController),
    };
    match results {
        Ok(results) => CommitRemoteLogsResponse {
            error_code: 0,
            applied_index: metadata.applied_index(),
            results: results
                .into_iter()
                .map(|result| result.err().map_or(0, ErrorCode::code))
                .collect(),
        },
        Err(code) => CommitRemoteLogsResponse { error_code: code.code(), ..Default::default() },
    }
}

/// Returns one result for each commit. After an error, a commit may still have taken effect.
pub(super) async fn commit(
    broker: &Broker,
    commits: &[RemoteCommit],
) -> Vec<Result<(), ErrorCode>> {
    let mut names = BTreeSet::new();
    for RemoteCommit { topic_id, partition, log, .. } in commits {
        assert!(names.insert((topic_id, partition)), "a request moves each pointer once");
        // The controller would ignore the records, and still report success.
        assert!(log.manifest.version > 0 || !log.has_records(), "records need a manifest");
    }
    let metadata = &broker.metadata;
    let own = broker.metadata.broker_id();
    let broker_epoch = match &broker.forwarder {
        Some(forwarder) => forwarder.peers().epoch(),
        None => metadata.load().broker(own).map(|broker| broker.epoch),
    };
    let request =
        CommitRemoteLogsRequest { broker_epoch, commits: commits.to_vec(), ..Default::default() };
    let response = match broker.forwarder.as_ref().filter(|_| !metadata.is_controller()) {
        Some(forwarder) => forwarder
            .send_until_done(&request, |response| {
                response.error_code != ErrorCode::NotController.code()
            })
            .await
            .ok(),
        None => Some(decide_commits(metadata, own, request).await),
    };
    let Some(response) = response.filter(|response| response.results.len() == commits.len()) else {
        return vec![Err(ErrorCode::RequestTimedOut); commits.len()];
    };
    if tokio::time::timeout(APPLY_TIMEOUT, metadata.wait_applied(response.applied_index))
        .await
        .is_err()
    {
        return vec![Err(ErrorCode::RequestTimedOut); commits.len()];
    }
    response
        .results
        .into_iter()
        .map(|code| if code == 0 { Ok(()) } else { Err(ErrorCode::from_code(code)) })
        .collect()
}

/// Returns the uploads that the controller has received.
pub(super) async fn report_uploads(
    broker: &Broker,
    completed: Vec<CompletedUpload>,
) -> Vec<CompletedUpload> {
    let Some(forwarder) = broker.forwarder.as_ref().filter(|_| !broker.metadata.is_controller())
    else {
        broker.remote.cuts.on_completed(&completed);
        return completed;
    };
    let request = CommitRemoteLogsRequest { completed, ..Default::default() };
    let is_done = |response: &CommitRemoteLogsResponse| {
        response.error_code != ErrorCode::NotController.code()
    };
    match forwarder.send_until_done(&request, is_done).await {
        Ok(response) if response.error_code == 0 => request.completed,
        _ => Vec::new(),
    }
}

/// Deletes the records below an offset from the bucket, if the topic is tiered. That needs only the controller.
///
/// Call it again after all in-sync replicas have deleted them. If the topic becomes tiered later, no upload has them.
pub(crate) async fn commit_start(
    broker: &Broker,
    handle: &PartitionHandle,
    before: Offset,
) -> Result<(), ErrorCode> {
    let at = handle.remote();
    let is_tiered = broker
        .metadata
        .committed()
        .stored_topic(at.name.topic_id)
        .is_some_and(|topic| topic.is_tiered());
    if !is_tiered || before <= at.log.log_start {
        return Ok(());
    }
    let log = RemoteLog::default().starting_at(before);
    commit(broker, &[at.commit(log)]).await.remove(0).map_err(|code| match code {
        ErrorCode::RequestTimedOut => code,
        _ => ErrorCode::NotLeaderOrFollower,
    })
}
