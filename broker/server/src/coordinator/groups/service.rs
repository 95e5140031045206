//! The consumer groups of this broker, for request handlers and metrics.

use std::sync::Arc;

use varve_config::BrokerConfig;
use varve_coordinator::TransactionMarker;
use varve_coordinator::groups::{
    Commit, Coordinator, GroupSettings, Join, JoinResponse, Response, Sync, SyncResponse,
    TEXT_BYTES_MAX, TransactionalCommit,
};
use varve_partition::shard::Partitions;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{LeaderEpoch, Now, PartitionIndex, TopicId, TopicIdPartition};
use varve_runtime::metrics::Metrics;
use varve_storage::TransactionCheck;

use super::kind::ConsumerGroups;
use crate::coordinator::runtime::CoordinatorRuntime;
use crate::coordinator::shard::is_live;
use crate::metadata_log::MetadataHandle;

/// The groups of this broker. Clones share the same state.
#[derive(Clone, Debug)]
pub struct GroupCoordinator {
    runtime: CoordinatorRuntime<ConsumerGroups>,
    /// Longest text that may be committed with an offset.
    offset_metadata_bytes_max: usize,
}

fn settings_of(config: &BrokerConfig) -> GroupSettings {
    let groups = &config.groups;
    let ms = |duration: varve_config::DurationMs| i32::try_from(duration.0).unwrap_or(i32::MAX);
    GroupSettings {
        initial_rebalance_delay_ms: i64::from(ms(groups.initial_rebalance_delay_ms)),
        session_timeout_ms_min: ms(groups.session_timeout_min_ms),
        session_timeout_ms_max: ms(groups.session_timeout_max_ms),
        members_max: usize::try_from(groups.members_max).unwrap_or(usize::MAX).max(1),
        groups_max: usize::try_from(groups.groups_max).unwrap_or(usize::MAX),
        bytes_max: config.memory.group_bytes_max.as_usize(),
        ..GroupSettings::default()
    }
}

/// The result of a commit or a deletion.
fn error_of(response: Response) -> ErrorCode {
    match response {
        Response::Commit(error) | Response::Delete(error) => error,
        other => unreachable!("{other:?} belongs to another request"),
    }
}

impl GroupCoordinator {
    /// Starts the coordinators of the partitions that this broker leads, and follows the metadata
    /// until [`GroupCoordinator::close`].
    #[must_use]
    pub fn start(
        config: &BrokerConfig,
        metadata: MetadataHandle,
        partitions: Partitions,
        metrics: Arc<Metrics>,
    ) -> Self {
        let groups = ConsumerGroups::new(settings_of(config), metrics);
        let offset_metadata_bytes_max =
            config.groups.offset_metadata_bytes_max.as_usize().min(TEXT_BYTES_MAX);
        let runtime = CoordinatorRuntime::start(groups, metadata, partitions);
        Self { runtime, offset_metadata_bytes_max }
    }

    /// Longest text that may be committed with an offset, in bytes.
    #[must_use]
    pub fn offset_metadata_bytes_max(&self) -> usize {
        self.offset_metadata_bytes_max
    }

    /// Creates the offsets topic if it does not exist. Returns its number of partitions.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE when the topic cannot be created now.
    pub async fn ensure(&self) -> Result<i32, ErrorCode> {
        self.runtime.ensure().await
    }

    /// Calls the group's coordinator with a request that has an immediate response.
    ///
    /// # Errors
    /// When this broker does not coordinate the group.
    pub(crate) async fn step<T>(
        &self,
        group_id: &str,
        input: impl FnOnce(&mut Coordinator, Now) -> T,
    ) -> Result<T, ErrorCode> {
        self.runtime.step(group_id, input).await
    }

    /// JoinGroup: returns when the join phase ends, or when the group rejects the member.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub(crate) async fn join(&self, join: Join) -> Result<JoinResponse, ErrorCode> {
        let group_id = join.group_id.clone();
        let asked = self.runtime.ask(&group_id, |core, now, token| core.on_join(now, join, token));
        match asked.await? {
            Response::Join(response) => Ok(response),
            other => unreachable!("{other:?} belongs to another request"),
        }
    }

    /// SyncGroup: returns when the assignment is durable, or when the group rejects the member.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub(crate) async fn sync(&self, sync: Sync) -> Result<SyncResponse, ErrorCode> {
        let group_id = sync.group_id.clone();
        let asked = self.runtime.ask(&group_id, |core, now, token| core.on_sync(now, sync, token));
        match asked.await? {
            Response::Sync(response) => Ok(response),
            other => unreachable!("{other:?} belongs to another request"),
        }
    }

    /// OffsetCommit: stores offsets. They are durable on return. All offsets share the result.
    ///
    /// # Errors
    /// Those of OffsetCommit.
    pub(crate) async fn commit(&self, commit: Commit) -> Result<(), ErrorCode> {
        let group_id = commit.group_id.clone();
        let asked =
            self.runtime.ask(&group_id, |core, now, token| core.on_commit(now, commit, token));
        into_result(error_of(asked.await?))
    }

    /// DeleteGroups: deletes an empty group and its offsets. Returns the group's error code.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub(crate) async fn delete_group(&self, group_id: &str) -> Result<ErrorCode, ErrorCode> {
        self.runtime
            .ask(group_id, |core, now, token| core.on_delete_group(now, group_id, token))
            .await
            .map(error_of)
    }

    /// OffsetDelete: deletes the offsets of these topics and partitions. All share the result.
    ///
    /// # Errors
    /// Those of OffsetDelete.
    pub(crate) async fn delete_offsets(
        &self,
        group_id: &str,
        partitions: Vec<(String, i32)>,
    ) -> Result<(), ErrorCode> {
        let asked = self.runtime.ask(group_id, |core, now, token| {
            core.on_delete_offsets(now, group_id, partitions, token);
        });
        into_result(error_of(asked.await?))
    }

    /// TxnOffsetCommit: stores offsets that become visible when the transaction commits. They are
    /// durable on return. All offsets share the result.
    ///
    /// # Errors
    /// Those of OffsetCommit; INVALID_PRODUCER_EPOCH for an epoch that a newer one has replaced;
    /// INVALID_TXN_STATE if the producer has a marker that `check` does not cover.
    pub async fn commit_in_transaction(
        &self,
        commit: TransactionalCommit,
        check: TransactionCheck,
    ) -> Result<(), ErrorCode> {
        let group_id = commit.commit.group_id.clone();
        let asked = self.runtime.ask(&group_id, |core, now, token| {
            core.on_transactional_commit(now, commit, check, token);
        });
        into_result(error_of(asked.await?))
    }

    /// Appends a marker to a partition of the offsets topic, and commits or drops the offsets of its
    /// transaction. The result is durable on return.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR: the caller must
    /// repeat the call, at the leader of the partition. INVALID_PRODUCER_EPOCH and
    /// TRANSACTION_COORDINATOR_FENCED for a late marker.
    pub async fn complete_transaction(
        &self,
        partition: i32,
        marker: TransactionMarker,
    ) -> Result<(), ErrorCode> {
        let asked = self.runtime.ask_partition(PartitionIndex(partition), |core, now, token| {
            core.on_marker(now, marker, token);
        });
        into_result(error_of(asked.await?))
    }

    /// Calls `read` for every coordinator of this broker. Errors are those of coordinators that are
    /// not ready.
    pub(crate) fn each<T>(&self, read: impl FnMut(&Coordinator) -> T) -> Vec<Result<T, ErrorCode>> {
        self.runtime.each(read)
    }

    /// Calls `read` for every coordinator that is ready, with its partition and leader epoch.
    pub fn each_active(&self, read: impl FnMut(TopicIdPartition, LeaderEpoch, &Coordinator)) {
        self.runtime.each_active(read);
    }

    /// Whether a committed offset still belongs to the topic with this name.
    pub(crate) fn is_live(&self, topic: &str, id: TopicId) -> bool {
        is_live(&self.runtime.metadata().committed(), topic, id)
    }

    /// Stops all coordinators. Pending requests receive NOT_COORDINATOR; running commits may or may
    /// not be stored.
    pub fn close(&self) {
        self.runtime.close();
    }
}

fn into_result(code: ErrorCode) -> Result<(), ErrorCode> {
    match code {
        ErrorCode::None => Ok(()),
        error => Err(error),
    }
}
