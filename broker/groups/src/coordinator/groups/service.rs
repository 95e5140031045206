//! The consumer groups of this broker, for request handlers and metrics.

use std::sync::Arc;

use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_coordinator::groups::{
    Commit, Coordinator, Disconnect, Group, GroupSettings, HeartbeatResponse, Join, JoinResponse,
    MemberHeartbeat, Response, Sync, SyncResponse, TEXT_BYTES_MAX, TransactionalCommit,
};
use varve_coordinator::{StateMachine, TransactionMarker};
use varve_partition::shard::Partitions;
use varve_protocol::codec::Text;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::OffsetChanges;
use varve_protocol::messages::copy_offsets::{CopiedGroup, CopyOffsetsRequest, OwnOffsets};
use varve_protocol::messages::store_windows::{StoredWindow, WindowUpdate};
use varve_protocol::vocabulary::{
    BrokerId, LeaderEpoch, Now, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_runtime::metrics::Metrics;
use varve_storage::TransactionCheck;

use super::kind::ConsumerGroups;
use crate::budgets::StateBudgets;
use crate::coordinator::limit_warning::LimitWarning;
use crate::coordinator::runtime::CoordinatorRuntime;

/// The groups of this broker. Clones share the same state.
#[derive(Clone, Debug)]
pub struct GroupCoordinator {
    runtime: CoordinatorRuntime<ConsumerGroups>,
    /// Longest text that may be committed with an offset.
    offset_metadata_bytes_max: usize,
    limit_warning: LimitWarning,
}

fn settings_of(config: &BrokerConfig, budgets: &StateBudgets) -> GroupSettings {
    let groups = &config.groups;
    let ms = |duration: varve_config::DurationMs| i32::try_from(duration.0).unwrap_or(i32::MAX);
    GroupSettings {
        initial_rebalance_delay_ms: i64::from(ms(groups.initial_rebalance_delay_ms)),
        session_timeout_ms_min: ms(groups.session_timeout_min_ms),
        session_timeout_ms_max: ms(groups.session_timeout_max_ms),
        members_max: usize::try_from(groups.members_max).unwrap_or(usize::MAX).max(1),
        count: budgets.group_count.clone(),
        bytes: budgets.groups.clone(),
        ..GroupSettings::default()
    }
}

/// The owner of a group, or `sender` if the group does not exist.
fn owner_of(core: &Coordinator, group_id: &str, sender: &Owner) -> Owner {
    core.group(group_id).ok().flatten().map_or(sender, Group::owner).clone()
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
        budgets: &StateBudgets,
        metadata: MetadataHandle,
        partitions: Partitions,
        metrics: Arc<Metrics>,
    ) -> Self {
        let groups = ConsumerGroups::new(settings_of(config, budgets), metrics);
        let offset_metadata_bytes_max =
            config.groups.offset_metadata_bytes_max.as_usize().min(TEXT_BYTES_MAX);
        let runtime = CoordinatorRuntime::start(groups, metadata, partitions);
        let limit_warning = LimitWarning::new(
            "run `varve group delete --owner OWNER --dry-run`, or raise groups.groups_max and memory.group_bytes_max",
            budgets.groups.clone(),
            budgets.group_count.clone(),
        );
        Self { runtime, offset_metadata_bytes_max, limit_warning }
    }

    /// Longest text that may be committed with an offset, in bytes.
    #[must_use]
    pub fn offset_metadata_bytes_max(&self) -> usize {
        self.offset_metadata_bytes_max
    }

    /// The partitions whose coordinators have failed to load their logs, and why.
    pub fn failed_loads(&self) -> Vec<(TopicIdPartition, Text)> {
        self.runtime.failed_loads()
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
    pub async fn step<T>(
        &self,
        group_id: &str,
        input: impl FnOnce(&mut Coordinator, Now) -> T,
    ) -> Result<T, ErrorCode> {
        self.runtime.step(group_id, input).await
    }

    /// Waits while too much has been written for the group's owner, or for the sender if it has none.
    async fn wait_to_write(&self, group_id: &str, sender: &Owner) {
        self.runtime.wait_to_write(group_id, |core| owner_of(core, group_id, sender)).await;
    }

    /// JoinGroup: returns when the join phase ends, or when the group rejects the member. Calls `on_consumed`
    /// once the group is charged for all that remains of `join`.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub async fn join(
        &self,
        join: Join,
        on_consumed: impl FnOnce(),
    ) -> Result<JoinResponse, ErrorCode> {
        let group_id = join.group_id.clone();
        self.wait_to_write(&group_id, &join.owner).await;
        let asked = self.runtime.ask(&group_id, |core, now, token| {
            core.on_join(now, join, token);
            on_consumed();
        });
        match asked.await? {
            Response::Join(response) => {
                self.limit_warning.on_error(&group_id, response.error);
                Ok(response)
            }
            other => unreachable!("{other:?} belongs to another request"),
        }
    }

    /// SyncGroup: returns when the assignment is durable, or when the group rejects the member. Calls
    /// `on_consumed` once the group is charged for all that remains of `sync`.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub async fn sync(
        &self,
        sync: Sync,
        on_consumed: impl FnOnce(),
    ) -> Result<SyncResponse, ErrorCode> {
        let group_id = sync.group_id.clone();
        self.wait_to_write(&group_id, &Owner::Unknown).await;
        let asked = self.runtime.ask(&group_id, |core, now, token| {
            core.on_sync(now, sync, token);
            on_consumed();
        });
        match asked.await? {
            Response::Sync(response) => Ok(response),
            other => unreachable!("{other:?} belongs to another request"),
        }
    }

    /// ConsumerGroupHeartbeat and ShareGroupHeartbeat: returns when the member's state is durable.
    pub async fn heartbeat(&self, beat: MemberHeartbeat) -> HeartbeatResponse {
        let group_id = beat.group_id.clone();
        if !beat.adds_nothing() {
            self.wait_to_write(&group_id, &beat.owner).await;
        }
        match self
            .runtime
            .ask(&group_id, |core, now, token| core.on_member_heartbeat(now, beat, token))
            .await
        {
            Ok(Response::Heartbeat(response)) => response,
            Ok(other) => unreachable!("{other:?} belongs to another request"),
            Err(error) => error.into(),
        }
    }

    /// A connection has closed that has carried the heartbeats of these groups and members.
    pub fn on_disconnected(&self, members: Vec<(String, String)>, disconnect: Disconnect) {
        self.runtime.step_by_partition(
            members,
            |(group_id, _)| group_id,
            |core, members| {
                for (group_id, member_id) in members {
                    core.on_disconnected(
                        self.runtime.metadata().now(),
                        &group_id,
                        &member_id,
                        disconnect,
                    );
                }
            },
        );
    }

    /// Reads a group, and returns once no failover can take back what was read.
    ///
    /// # Errors
    /// Those of `read`, and when this broker does not coordinate the group or stops doing so.
    pub async fn read_durable<T>(
        &self,
        group_id: &str,
        read: impl FnOnce(&Coordinator) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let mut found = Err(ErrorCode::NotCoordinator);
        let asked = self.runtime.ask(group_id, |core, now, token| {
            found = read(core);
            core.on_wait_until_stored(now, group_id, token);
        });
        let stored = into_result(error_of(asked.await?));
        found.and_then(|found| stored.map(|()| found))
    }

    /// The broker that coordinates a group, if that is known.
    pub fn coordinator_of(&self, group_id: &str) -> Option<BrokerId> {
        self.runtime.leader_of(group_id)
    }

    /// Opens or writes the window of a share group. The result is durable on return.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH and FENCED_STATE_EPOCH if the window has another owner, GROUP_ID_NOT_FOUND and
    /// UNKNOWN_TOPIC_OR_PARTITION if it does not exist, and those of a coordinator.
    /// THROTTLING_QUOTA_EXCEEDED while too much has been written for the group's owner. An update
    /// must not wait here, because it shares a request with the updates of other owners.
    pub async fn update_window(&self, update: WindowUpdate) -> Result<StoredWindow, ErrorCode> {
        let group_id = update.group_id.clone();
        let owner = |core: &Coordinator| owner_of(core, &group_id, &Owner::Unknown);
        if self.runtime.write_wait_ms(&group_id, owner).await > 0 {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        match self
            .runtime
            .ask(&group_id, |core, now, token| core.on_window_update(now, update, token))
            .await?
        {
            Response::Window(result) => result,
            other => unreachable!("{other:?} belongs to another request"),
        }
    }

    /// AlterShareGroupOffsets.
    ///
    /// # Errors
    /// Those of the request.
    pub async fn reset_windows(
        &self,
        sender: &Owner,
        group_id: &str,
        starts: &[(TopicIdPartition, i64)],
    ) -> Result<(), ErrorCode> {
        self.wait_to_write(group_id, sender).await;
        let asked = self.runtime.ask(group_id, |core, now, token| {
            core.on_reset_windows(now, sender, group_id, starts, token)
        });
        into_result(error_of(asked.await?))
    }

    /// DeleteShareGroupOffsets.
    ///
    /// # Errors
    /// Those of the request.
    pub async fn delete_windows(
        &self,
        group_id: &str,
        topics: &[TopicId],
    ) -> Result<(), ErrorCode> {
        let asked = self
            .runtime
            .ask(group_id, |core, now, token| core.on_delete_windows(now, group_id, topics, token));
        into_result(error_of(asked.await?))
    }

    /// OffsetCommit: stores offsets. They are durable on return. All offsets share the result.
    ///
    /// # Errors
    /// Those of OffsetCommit.
    pub async fn commit(&self, commit: Commit) -> Result<(), ErrorCode> {
        let group_id = commit.group_id.clone();
        self.wait_to_write(&group_id, &commit.owner).await;
        let asked =
            self.runtime.ask(&group_id, |core, now, token| core.on_commit(now, commit, token));
        let error = error_of(asked.await?);
        self.limit_warning.on_error(&group_id, error);
        into_result(error)
    }

    /// DeleteGroups: deletes an empty group and its offsets. Returns the group's error code.
    ///
    /// # Errors
    /// When this broker does not coordinate the group, or stops doing so.
    pub async fn delete_group(&self, group_id: &str) -> Result<ErrorCode, ErrorCode> {
        self.runtime
            .ask(group_id, |core, now, token| core.on_delete_group(now, group_id, token))
            .await
            .map(error_of)
    }

    /// The groups of `owner` that nobody has used for `idle_ms`, from each coordinator.
    pub fn idle(&self, owner: &Owner, idle_ms: i64) -> Vec<Result<Vec<String>, ErrorCode>> {
        let now = self.runtime.metadata().now();
        self.runtime.each(|core| {
            let own = core.groups().filter(|group| group.owner() == owner);
            let idle = own.filter(|group| group.is_idle(now, idle_ms));
            idle.map(|group| group.id().to_owned()).collect()
        })
    }

    /// Deletes a group, if [`Self::idle`] still lists it.
    ///
    /// # Errors
    /// Those of DeleteGroups.
    pub async fn delete_idle(
        &self,
        group_id: &str,
        owner: &Owner,
        idle_ms: i64,
    ) -> Result<(), ErrorCode> {
        let asked = self.runtime.ask(group_id, |core, now, token| {
            core.on_delete_idle_group(now, group_id, owner, idle_ms, token);
        });
        into_result(error_of(asked.await?))
    }

    /// OffsetDelete: deletes the offsets of these topics and partitions. All share the result.
    ///
    /// # Errors
    /// Those of OffsetDelete.
    pub async fn delete_offsets(
        &self,
        group_id: &str,
        partitions: Vec<(String, i32)>,
    ) -> Result<(), ErrorCode> {
        let asked = self.runtime.ask(group_id, |core, now, token| {
            core.on_delete_offsets(now, group_id, partitions, token);
        });
        into_result(error_of(asked.await?))
    }

    /// Brings back the offsets from before an operation. They are durable on return.
    ///
    /// # Errors
    /// Those of [`Coordinator::plan_restore`] and of a commit.
    pub async fn restore(&self, owner: &Owner, changes: &OffsetChanges) -> Result<(), ErrorCode> {
        let asked = self.runtime.ask(&changes.group, |core, now, token| {
            core.on_restore(now, owner, changes, token);
        });
        into_result(error_of(asked.await?))
    }

    /// Stores the offsets that a group had at the source of mirrors. They are durable on return.
    ///
    /// # Errors
    /// Those of a commit, and GROUP_ID_NOT_FOUND if the group has another type here.
    pub async fn copy(
        &self,
        request: &CopyOffsetsRequest,
        copied: &CopiedGroup,
    ) -> Result<OwnOffsets, ErrorCode> {
        let mut own_offsets = OwnOffsets::Equal;
        let asked = self.runtime.ask(&copied.id, |core, now, token| {
            core.on_metadata(&self.runtime.metadata().committed());
            own_offsets = core.on_copied_offsets(now, request, copied, token);
        });
        into_result(error_of(asked.await?)).map(|()| own_offsets)
    }

    /// Like [`Self::step`], for a coordinator that has the newest metadata.
    pub async fn plan<T>(
        &self,
        group_id: &str,
        plan: impl FnOnce(&Coordinator, Now) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let planned = self.step(group_id, |core, now| {
            core.on_metadata(&self.runtime.metadata().committed());
            plan(core, now)
        });
        planned.await?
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
        self.wait_to_write(&group_id, &commit.commit.owner).await;
        let asked = self.runtime.ask(&group_id, |core, now, token| {
            core.on_transactional_commit(now, commit, check, token);
        });
        let error = error_of(asked.await?);
        self.limit_warning.on_error(&group_id, error);
        into_result(error)
    }

    /// Appends a marker to a partition of the offsets topic, and commits or drops the offsets of its
    /// transaction. The result is durable on return.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR: the caller must
    /// repeat the call, at the leader of the partition. INVALID_PRODUCER_EPOCH and
    /// TRANSACTION_COORDINATOR_FENCED for a late marker.
    pub(crate) async fn complete_transaction(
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
    pub fn each<T>(&self, read: impl FnMut(&Coordinator) -> T) -> Vec<Result<T, ErrorCode>> {
        self.runtime.each(read)
    }

    /// Calls `read` for every coordinator that is ready, with its partition and leader epoch.
    pub fn each_active(&self, read: impl FnMut(TopicIdPartition, LeaderEpoch, &Coordinator)) {
        self.runtime.each_active(read);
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

#[cfg(test)]
mod tests {
    use varve_cluster::metadata_log::testing::{MemoryHost, MemoryLog, with_metadata};
    use varve_protocol::release::ClusterVersion;
    use varve_protocol::vocabulary::Offset;
    use varve_runtime::clock;
    use varve_storage::DataDir;

    use super::*;
    use crate::coordinator::tests::running::{ID, host, start_shards};
    use crate::coordinator::write_debt::QueuedWrite;

    /// Regression: each small acknowledgement stored a window of up to 160 KB, at any rate.
    #[test]
    fn a_window_is_not_stored_above_the_write_rate() {
        let folder = tempfile::tempdir().unwrap();
        let log = MemoryLog::default();
        let memory_host = Arc::new(MemoryHost::default());
        with_metadata(&log, &memory_host, async |metadata| {
            let data_dir = DataDir::lock(folder.path(), 1, ClusterVersion::NEWEST).unwrap();
            let (shards, partitions) = start_shards(&data_dir).await;
            let (partition, _) = host(&metadata, &partitions).await;
            let config = BrokerConfig::default();
            let budgets = StateBudgets::new(&config);
            let metrics = Arc::new(Metrics::new());
            let groups = GroupCoordinator::start(&config, &budgets, metadata, partitions, metrics);
            let update = WindowUpdate { group_id: ID.to_owned(), ..WindowUpdate::default() };
            let write =
                QueuedWrite { partition, log_end: Offset(0), bytes: 1 << 30, record_count: 1 };
            let exceed_rate = |owner| {
                groups.runtime.writes().lock().on_written(owner, write, 1e6, clock::monotonic());
            };

            exceed_rate(Owner::parse("User:other"));
            let error = groups.update_window(update.clone()).await.err();
            assert_ne!(error, Some(ErrorCode::ThrottlingQuotaExceeded));

            exceed_rate(Owner::Unknown);
            let error = groups.update_window(update).await.err();
            assert_eq!(error, Some(ErrorCode::ThrottlingQuotaExceeded));
            groups.close();
            shards.close().await;
        });
    }
}
