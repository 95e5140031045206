//! The consumer groups of this broker, for request handlers, metrics and the command line.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_config::BrokerConfig;
use varve_coordinator::TransactionMarker;
use varve_coordinator::groups::{
    Commit, Coordinator, GroupSettings, Join, JoinResponse, RebalanceCause, Response, StateName,
    Sync, SyncResponse, TEXT_BYTES_MAX, TransactionalCommit,
};
use varve_metadata::MetadataImage;
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, Now, Offset, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_runtime::clock;
use varve_runtime::metrics::Metrics;
use varve_storage::TransactionCheck;

use super::batch_times::BatchTimes;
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
    batch_times: Arc<Mutex<BatchTimes>>,
}

/// A group as metrics and the command line see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSnapshot {
    pub group_id: String,
    pub state: StateName,
    /// The kind of group; empty when it only holds offsets.
    pub protocol_type: String,
    pub generation: i32,
    /// How many members it has.
    pub members: usize,
    /// How many rebalances began while this broker coordinated it, by their cause.
    pub rebalances: BTreeMap<RebalanceCause, u64>,
    pub offsets: Vec<OffsetSnapshot>,
}

/// A committed offset and how far it is behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetSnapshot {
    pub topic: String,
    pub partition: i32,
    /// The next offset to read.
    pub offset: Offset,
    /// Records that the group has not consumed; `None` if the partition is not on this broker.
    pub lag: Option<i64>,
    /// The age of the first batch that was not completely consumed, in milliseconds; 0 without lag,
    /// `None` if it is unknown.
    pub behind_ms: Option<u64>,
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
        Self { runtime, offset_metadata_bytes_max, batch_times: Arc::default() }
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

    /// All groups of this broker's coordinators, with their lag. May wait for the disk.
    #[must_use]
    pub fn snapshot(&self) -> Vec<GroupSnapshot> {
        let image = self.runtime.metadata().image();
        let groups = self.each(|core| {
            core.groups()
                .map(|group| GroupSnapshot {
                    group_id: group.id().to_owned(),
                    state: group.state(),
                    protocol_type: group.protocol_type().unwrap_or_default().to_owned(),
                    generation: group.generation(),
                    members: group.members().len(),
                    rebalances: group.rebalances().clone(),
                    offsets: group
                        .offsets()
                        .iter()
                        .filter(|(topic, _, committed)| is_live(&image, topic, committed.topic_id))
                        .map(|(topic, partition, committed)| OffsetSnapshot {
                            topic: topic.to_owned(),
                            partition,
                            offset: committed.offset,
                            lag: None,
                            behind_ms: None,
                        })
                        .collect(),
                })
                .collect::<Vec<_>>()
        });
        let mut groups: Vec<GroupSnapshot> = groups.into_iter().flatten().flatten().collect();
        let now = clock::both();
        // Not locked while it is used. A snapshot that is taken at the same time reads by itself.
        let mut batch_times = std::mem::take(&mut *self.batch_times.lock()).next_snapshot();
        for offset in groups.iter_mut().flat_map(|group| &mut group.offsets) {
            let Some(handle) = self.handle(&image, offset) else { continue };
            let (next, lag) =
                unconsumed(offset.offset, handle.log_start(), handle.high_watermark());
            offset.lag = Some(lag);
            offset.behind_ms = match lag {
                0 => Some(0),
                _ => age_ms(&handle, next, now, &mut batch_times),
            };
        }
        *self.batch_times.lock() = batch_times;
        groups
    }

    fn handle(&self, image: &MetadataImage, offset: &OffsetSnapshot) -> Option<PartitionHandle> {
        let topic_id = image.topic_id(&offset.topic)?;
        let partition = PartitionIndex(offset.partition);
        self.runtime.partitions().get(&TopicIdPartition { topic_id, partition })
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

/// The offset of the first record that a group has not consumed, and the number of these records.
/// Records that were deleted before the group consumed them do not count.
fn unconsumed(committed: Offset, log_start: Offset, high_watermark: Offset) -> (Offset, i64) {
    let next = committed.max(log_start);
    (next, (high_watermark - next).max(0))
}

/// The age of the batch at an offset, by its own timestamps. May wait for the disk.
fn age_ms(
    handle: &PartitionHandle,
    offset: Offset,
    now: Now,
    batch_times: &mut BatchTimes,
) -> Option<u64> {
    let read = || handle.reader().batch_timestamp(offset).ok().flatten();
    let timestamp = batch_times.find((handle.partition(), offset), now.monotonic, read)?;
    Some(u64::try_from(now.wall.0 - timestamp.0).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    #[track_caller]
    fn check(committed: i64, readable: Range<i64>, expected: (i64, i64)) {
        let (next, lag) =
            unconsumed(Offset(committed), Offset(readable.start), Offset(readable.end));
        assert_eq!((next.0, lag), expected);
    }

    #[test]
    fn deleted_records_are_no_lag() {
        check(15, 10..20, (15, 5));
        check(5, 10..20, (10, 10));
        check(5, 20..20, (20, 0));
        check(25, 10..20, (25, 0));
    }
}
