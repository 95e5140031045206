//! Moves the pointers of partitions that this broker leads.

use std::collections::BTreeSet;

use varve_cluster::controller_client::ControllerClient;
use varve_cluster::metadata_log::MetadataHandle;
use varve_partition::shard::PartitionHandle;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::CommitRemoteLogsRequest;
use varve_protocol::messages::commit_remote_logs::{CompletedUpload, RemoteCommit, RemoteLog};
use varve_protocol::vocabulary::Offset;

use super::scope::Tiering;

/// Returns one result for each commit. After an error, a commit may still have taken effect.
pub(super) async fn commit(
    controller: &ControllerClient,
    commits: &[RemoteCommit],
) -> Vec<Result<(), ErrorCode>> {
    let mut names = BTreeSet::new();
    for RemoteCommit { topic_id, partition, log, .. } in commits {
        assert!(names.insert((topic_id, partition)), "a request moves each pointer once");
        // The controller would ignore the records, and still report success.
        assert!(log.manifest.version > 0 || !log.has_records(), "records need a manifest");
    }
    controller.commit_pointers(commits.to_vec()).await
}

/// Returns the uploads that the controller has received.
pub(super) async fn report_uploads(
    tiering: &Tiering,
    completed: Vec<CompletedUpload>,
) -> Vec<CompletedUpload> {
    // This broker may be the controller. Otherwise it has no cut, and ignores them.
    tiering.on_uploads_completed(&completed);
    let request = CommitRemoteLogsRequest { completed: completed.clone(), ..Default::default() };
    tiering.controller.send(request).await.map(|_| completed).unwrap_or_default()
}

/// Deletes the records below an offset from the bucket, if the topic is tiered. That needs only the controller.
///
/// Call it again after all in-sync replicas have deleted them. If the topic becomes tiered later, no upload has them.
pub async fn commit_start(
    metadata: &MetadataHandle,
    controller: &ControllerClient,
    handle: &PartitionHandle,
    before: Offset,
) -> Result<(), ErrorCode> {
    let at = handle.remote();
    let is_tiered =
        metadata.committed().stored_topic(at.name.topic_id).is_some_and(|topic| topic.is_tiered());
    if !is_tiered || before <= at.log.log_start {
        return Ok(());
    }
    let log = RemoteLog::default().starting_at(before);
    commit(controller, &[at.commit(log)]).await.remove(0).map_err(|code| match code {
        ErrorCode::RequestTimedOut => code,
        _ => ErrorCode::NotLeaderOrFollower,
    })
}
