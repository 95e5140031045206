//! Handles to one partition and to all partitions of this broker, for use outside the shards.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::RwLock;
use tokio::sync::mpsc;
use varve_budget::Owner;
use varve_metadata::topic_config::PartitionConfig;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::mirror::MirrorState;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, LeaderEpoch, MonotonicMs, Offset, Tiering, TopicIdPartition,
};
use varve_replication::{
    Copies, CopyRequest, Decision, FollowerPosition, Mirrored, Positions, Proposal, ReplicaRole,
    ReplicateError, RoleView,
};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::metrics::{Metrics, TopicMetrics};
use varve_runtime::{Executor, clock};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::config::LogConfig;
use varve_storage::{AnyDisk, LogSetError, ProducerSummary, ReadError, shard_of};
use varve_tier::RemotePartition;

use super::bucket_requests::BucketRequests;
use super::command::{Command, FollowerLag, NewLog, Outcome, ProduceError};
use super::former_leaderships::FormerLeaderships;
use super::message::{Message, PendingResponse, Responder};
use super::outboxes::Outboxes;
use super::replica::{
    BucketResponse, FollowerProgress, Outbox, PartitionRole, ReplicaAppend, ReplicaEvents,
};
use super::typed_response::TypedResponse;
use super::watch::{Waiter, Watch, WatchGuard};
use crate::failed_reads::{FailedReads, ReadPosition};
use crate::shard::{HostError, HostFuture, HostResults, HostedLog, PartitionHost};

const NEVER_MS: i64 = i64::MIN;

/// A partition that has a replica on this broker. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PartitionHandle {
    shared: Arc<PartitionShared>,
}

#[derive(Debug)]
struct PartitionShared {
    partition: TopicIdPartition,
    role: ArcSwap<RoleView>,
    high_watermark: AtomicI64,
    last_stable: AtomicI64,
    /// The high watermark again, stored after its last stable offset.
    published_end: AtomicI64,
    /// When the queue last had no room for a rejection, or [`NEVER_MS`].
    rejection_lost_at_ms: AtomicI64,
    config: ArcSwapOption<PartitionConfig>,
    reader: varve_storage::LogReader<AnyDisk>,
    watch: Watch,
    outboxes: Outboxes,
    queue: mpsc::Sender<Message>,
    queue_capacity: FairSemaphore,
    /// The index of the shard.
    shard: usize,
    metrics: OnceLock<Arc<TopicMetrics>>,
    failed_reads: Arc<FailedReads>,
}

impl Wake for PartitionShared {
    fn wake(self: Arc<Self>) {
        self.watch.wake();
    }
}

/// The way to the shard that owns a partition.
pub(super) struct ShardQueue {
    pub(super) queue: mpsc::Sender<Message>,
    /// A permit for each record byte from clients in `queue` (`memory.shard_queue_bytes_max`).
    /// Appends by the broker itself have other limits, and take none.
    pub(super) queue_capacity: FairSemaphore,
    pub(super) shard: usize,
    pub(super) failed_reads: Arc<FailedReads>,
}

impl PartitionHandle {
    pub(super) fn new(
        reader: varve_storage::LogReader<AnyDisk>,
        role: RoleView,
        positions: &Positions,
        config: Option<PartitionConfig>,
        ShardQueue { queue, queue_capacity, shard, failed_reads }: ShardQueue,
    ) -> Self {
        let shared = PartitionShared {
            partition: reader.partition(),
            role: ArcSwap::from_pointee(role),
            high_watermark: AtomicI64::new(positions.high_watermark.0),
            last_stable: AtomicI64::new(positions.last_stable.0),
            published_end: AtomicI64::new(positions.high_watermark.0),
            rejection_lost_at_ms: AtomicI64::new(NEVER_MS),
            config: ArcSwapOption::from_pointee(config),
            reader,
            watch: Watch::default(),
            outboxes: Outboxes::default(),
            queue,
            queue_capacity,
            shard,
            metrics: OnceLock::new(),
            failed_reads,
        };
        Self { shared: Arc::new(shared) }
    }

    #[must_use]
    pub fn partition(&self) -> TopicIdPartition {
        self.shared.partition
    }

    /// The role of this broker, and the current leader.
    #[must_use]
    pub fn role(&self) -> Arc<RoleView> {
        self.shared.role.load_full()
    }

    /// Whether this broker leads the partition.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.shared.role.load().name == ReplicaRole::Leader
    }

    fn is_elected(&self) -> bool {
        matches!(self.shared.role.load().name, ReplicaRole::Leader | ReplicaRole::Loading)
    }

    /// The leader, as far as this broker knows it.
    #[must_use]
    pub fn leader(&self) -> Option<BrokerId> {
        self.shared.role.load().leader
    }

    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.shared.role.load().leader_epoch
    }

    /// The log end offset, which the next record gets.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.shared.reader.log_end()
    }

    /// The end offset of the records that are on this broker's disk.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.shared.reader.durable_end()
    }

    /// The index of the shard that owns the partition.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.shared.shard
    }

    /// Whether both handles refer to the same open log.
    pub(crate) fn is_same(&self, other: &PartitionHandle) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Marks `outbox` at `slot` whenever the log grows or the role changes, until the result is
    /// dropped.
    #[must_use]
    pub fn attach_outbox(&self, outbox: Arc<dyn Outbox>, slot: u32) -> AttachedOutbox {
        let key = self.shared.outboxes.add(outbox, slot);
        AttachedOutbox { shared: Arc::clone(&self.shared), key }
    }

    /// The high watermark. Consumers can read records below this offset.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        Offset(self.shared.high_watermark.load(Ordering::SeqCst))
    }

    /// Whether the high watermark includes everything that earlier leaders committed (KIP-207).
    /// This is so once it reaches the start of this leader's epoch. The result applies to a high
    /// watermark or a last stable offset that is read afterwards.
    #[must_use]
    pub fn is_high_watermark_current(&self) -> bool {
        Offset(self.shared.published_end.load(Ordering::Acquire))
            >= self.shared.role.load().epoch_start
    }

    /// The last stable offset: the high watermark, or the start of the oldest transaction that has
    /// not ended below it. `read_committed` consumers can read records below this offset.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.stored_stable_offset().max(self.hidden_end().min(self.high_watermark()))
    }

    /// The last stable offset of the stored records. An open transaction counts even if it is hidden.
    #[must_use]
    pub fn stored_stable_offset(&self) -> Offset {
        // Retention also deletes records of open transactions.
        Offset(self.shared.last_stable.load(Ordering::SeqCst)).max(self.log_start())
    }

    /// The first offset that can be read, from any tier.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        let local_start = self.log_start();
        let role = self.shared.role.load();
        role.pointer.served().first_offset(local_start).max(role.hidden_end)
    }

    /// Clients cannot read below this offset, although a tier may keep those records for an undo.
    #[must_use]
    pub fn hidden_end(&self) -> Offset {
        self.shared.role.load().hidden_end
    }

    /// The part of the partition that is read from the bucket.
    #[must_use]
    pub fn remote(&self) -> RemotePartition {
        let at = self.pointer();
        RemotePartition { log: at.log.served(), ..at }
    }

    /// What the bucket has of the partition, also if that is only a copy.
    #[must_use]
    pub fn pointer(&self) -> RemotePartition {
        let role = self.shared.role.load();
        RemotePartition {
            name: self.partition(),
            leader_epoch: role.leader_epoch,
            log: role.pointer,
        }
    }

    /// Wakes the tasks that [watch](Self::watch) the partition.
    #[must_use]
    pub fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.shared))
    }

    /// Gives the replica what it has requested from the bucket. Its requests are current on return.
    ///
    /// # Errors
    /// [`ReplicateError::RoleChanged`] if it no longer needs that. After other errors, the log may
    /// have some of the batches.
    pub async fn apply(&self, content: BucketResponse) -> Result<(), ReplicateError> {
        let (response, responded) = PendingResponse::channel();
        let command = Command::BucketResponse {
            partition: self.partition(),
            content: Box::new(content),
            response,
        };
        // If the shard has stopped, the command is dropped, and the response channel closes.
        let _ = self.shared.queue.send(Message::Command(command)).await;
        responded.receive().await.unwrap_or(Err(ReplicateError::RoleChanged))
    }

    /// Whether the next offsets of the partition are those of a source.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.mirror().is_some_and(|mirror| mirror.cut_offset().is_none())
    }

    /// The end of a leader epoch that a client has from the source of a mirror. `None` for other epochs.
    ///
    /// Until the promotion, a consumer continues where it is, even if the mirror is behind.
    ///
    /// # Errors
    /// A retriable code while the cut is unknown.
    pub fn end_of_source_epoch(&self, epoch: LeaderEpoch) -> Result<Option<Offset>, ErrorCode> {
        let Some(mirror) = self.mirror().filter(|mirror| mirror.is_source_epoch(epoch)) else {
            return Ok(None);
        };
        match mirror.cut.filter(|_| !sabotage::is_on(Sabotage::IgnoreCutForEpochs)) {
            Some(cut) => cut.offset.map(Some).ok_or(ErrorCode::LeaderNotAvailable),
            None => Ok(Some(Offset(i64::MAX))),
        }
    }

    /// The state of the partition, if it is a mirror or a promoted one.
    #[must_use]
    pub fn mirror(&self) -> Option<MirrorState> {
        self.shared.role.load().mirror
    }

    /// Appends the batches of a mirror's source. They are not yet durable on return.
    ///
    /// # Errors
    /// Those of [`Replica::on_mirrored`](varve_replication::Replica::on_mirrored).
    pub async fn append_mirrored(&self, mirrored: Mirrored) -> Result<(), ReplicateError> {
        let (response, responded) = PendingResponse::channel();
        let command = Command::Mirror { partition: self.partition(), mirrored, response };
        // If the shard has stopped, the command is dropped, and the response channel closes.
        let _ = self.shared.queue.send(Message::Command(command)).await;
        responded.receive().await.unwrap_or(Err(ReplicateError::RoleChanged))
    }

    /// The first offset on this broker's disk.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.shared.reader.log_start()
    }

    /// A reader of the log that works without the shard.
    #[must_use]
    pub fn reader(&self) -> &varve_storage::LogReader<AnyDisk> {
        &self.shared.reader
    }

    /// Reports corruption that a read found to the shard. Every reader must call this after an
    /// error. It never waits: if the queue is full, the next read that fails reports it again.
    pub fn report(&self, error: &ReadError) {
        if let ReadError::Corrupt(corruption) = error {
            let command = Command::ReportCorruption { corruption: corruption.clone() };
            // The send fails if the queue is full, or if the broker is shutting down.
            let _ = self.shared.queue.try_send(Message::Command(command));
        }
    }

    /// Lets the broker repeat a read until it succeeds. Clients of a follower turn to the leader, so
    /// only the reads of a leader count.
    pub fn note_failed_read(&self, offset: Offset) {
        if self.is_leader() && !sabotage::is_on(Sabotage::ForgetFailedReads) {
            let position = ReadPosition { partition: self.partition(), offset };
            self.shared.failed_reads.add(position, clock::monotonic());
        }
    }

    /// Reports to the shard that a client's batch was rejected with a retriable error before it was
    /// queued. Call this before later batches of the producer are queued. It never waits: if the
    /// queue is full, later appends report that a rejection is missing.
    pub fn note_rejection(&self, header: BatchHeader, owner: Owner, error: ProduceError) {
        if header.has_producer() {
            let command =
                Command::NoteRejection { partition: self.partition(), header, owner, error };
            if self.shared.queue.try_send(Message::Command(command)).is_err() {
                self.shared.rejection_lost_at_ms.fetch_max(clock::monotonic().0, Ordering::Release);
            }
        }
    }

    pub(super) fn rejection_lost_at(&self) -> Option<MonotonicMs> {
        let lost_at_ms = self.shared.rejection_lost_at_ms.load(Ordering::Acquire);
        (lost_at_ms != NEVER_MS).then_some(MonotonicMs(lost_at_ms))
    }

    /// The settings of the log. `None` while the broker is starting and has not applied them yet.
    #[must_use]
    pub fn config(&self) -> Option<Arc<LogConfig>> {
        self.shared.config.load().as_ref().map(|config| Arc::clone(&config.log))
    }

    /// How the partition uses the bucket. It is off until the settings are known.
    #[must_use]
    pub fn tiering(&self) -> Tiering {
        self.shared.config.load().as_ref().map_or(Tiering::Off, |config| config.tiering)
    }

    /// The metrics of the partition's topic. The caller provides the name of the topic.
    #[must_use]
    pub fn metrics(&self, metrics: &Metrics, topic: &str) -> &TopicMetrics {
        self.shared.metrics.get_or_init(|| metrics.topics.topic(topic))
    }

    /// Like [`Self::metrics`], but looks up the name of the topic only if necessary. `None` if the
    /// topic was deleted.
    pub fn known_metrics(
        &self,
        metrics: &Metrics,
        topic: impl FnOnce() -> Option<Arc<str>>,
    ) -> Option<&TopicMetrics> {
        if let Some(known) = self.shared.metrics.get() {
            return Some(known);
        }
        Some(self.metrics(metrics, &topic()?))
    }

    /// The first offset that the log is known to be unable to read.
    pub async fn first_unreadable(&self) -> Option<Offset> {
        let (response, responded) = PendingResponse::channel();
        let command = Command::FindUnreadable { partition: self.shared.partition, response };
        self.shared.queue.send(Message::Command(command)).await.ok()?;
        responded.receive().await.flatten()
    }

    /// Returns the state of the log's idempotent producers. `None` if the log was deleted, or if
    /// the broker is shutting down.
    pub async fn producers(&self) -> Option<Vec<ProducerSummary>> {
        let (response, responded) = PendingResponse::channel();
        let command = Command::DescribeProducers { partition: self.shared.partition, response };
        self.shared.queue.send(Message::Command(command)).await.ok()?;
        responded.receive().await.flatten()
    }

    /// Reports `slot` to `waiter` at the next change of the high watermark, the log start or the
    /// role. Dropping the result cancels this.
    #[must_use]
    pub fn watch(&self, waiter: &Arc<Waiter>, slot: u64) -> WatchGuard {
        self.shared.watch.add(waiter, slot)
    }

    /// The queue of the shard.
    pub(super) fn queue(&self) -> &mpsc::Sender<Message> {
        &self.shared.queue
    }

    /// The capacity for records in the queue of the shard.
    pub(super) fn queue_capacity(&self) -> &FairSemaphore {
        &self.shared.queue_capacity
    }

    /// Publishes the high watermark first, so that a reader that loads it last never finds it below
    /// the last stable offset while both advance.
    pub(super) fn publish_high_watermark(&self, high_watermark: Offset, last_stable: Offset) {
        self.shared.high_watermark.store(high_watermark.0, Ordering::SeqCst);
        self.shared.last_stable.store(last_stable.0, Ordering::SeqCst);
        self.shared.published_end.store(high_watermark.0, Ordering::Release);
    }

    pub(super) fn publish_config(&self, config: PartitionConfig) {
        self.shared.config.store(Some(Arc::new(config)));
    }

    pub(super) fn publish_role(&self, role: RoleView) {
        self.shared.role.store(Arc::new(role));
    }

    /// The replica is removed. Whoever still holds this handle must not take it for a leader.
    pub(super) fn end_role(&self) {
        self.publish_role(RoleView {
            name: ReplicaRole::Leaderless,
            ..RoleView::clone(&self.role())
        });
    }

    /// Whether a task may wait for changes.
    pub(super) fn is_watched(&self) -> bool {
        self.shared.watch.is_used()
    }

    pub(super) fn wake(&self) {
        self.shared.watch.wake();
    }

    pub(super) fn mark_outboxes(&self) {
        self.shared.outboxes.mark();
    }
}

/// An outbox that is attached to a partition. Dropping this value detaches it.
#[derive(Debug)]
pub struct AttachedOutbox {
    shared: Arc<PartitionShared>,
    key: u64,
}

impl Drop for AttachedOutbox {
    fn drop(&mut self) {
        self.shared.outboxes.remove(self.key);
    }
}

/// The partitions of this broker. Cheap to clone; all clones share the same state.
#[derive(Clone, Debug)]
pub struct Partitions {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Guards the map. Held for a lookup, or while a partition opens or closes.
    handles: RwLock<HashMap<TopicIdPartition, PartitionHandle>>,
    /// Indexed by shard.
    queues: Vec<mpsc::Sender<Message>>,
    /// The executors of the threads of the shards. Indexed by shard.
    shard_executors: Vec<Arc<dyn Executor>>,
    /// Receives replication events. Not set in a cluster of one broker.
    events: OnceLock<Weak<dyn ReplicaEvents>>,
    /// Indexed by shard. Held for a copy.
    stalled_followers: RwLock<Vec<Vec<BrokerId>>>,
    /// Held for one lookup or change.
    former_leaderships: RwLock<FormerLeaderships>,
    bucket_requests: BucketRequests,
    failed_reads: Arc<FailedReads>,
}

impl Partitions {
    pub(super) fn new(
        queues: Vec<mpsc::Sender<Message>>,
        shard_executors: Vec<Arc<dyn Executor>>,
    ) -> Self {
        let handles = RwLock::default();
        let events = OnceLock::new();
        let stalled_followers = RwLock::new(vec![Vec::new(); queues.len()]);
        Self {
            inner: Arc::new(Inner {
                handles,
                queues,
                shard_executors,
                events,
                stalled_followers,
                former_leaderships: RwLock::default(),
                bucket_requests: BucketRequests::default(),
                failed_reads: Arc::default(),
            }),
        }
    }

    /// See [`varve_replication::LeaderReplica::stalled_followers`]. A broker can occur once for each shard.
    #[must_use]
    pub fn stalled_followers(&self) -> Vec<BrokerId> {
        self.inner.stalled_followers.read().concat()
    }

    pub(super) fn publish_stalled_followers(&self, shard: usize, followers: Vec<BrokerId>) {
        self.inner.stalled_followers.write()[shard] = followers;
    }

    /// Returns a partition, if this broker has a replica of it.
    #[must_use]
    pub fn get(&self, partition: &TopicIdPartition) -> Option<PartitionHandle> {
        self.inner.handles.read().get(partition).cloned()
    }

    /// Whether this broker is the elected leader of a partition, or this process has recently been.
    #[must_use]
    pub fn has_led(&self, partition: &TopicIdPartition) -> bool {
        self.get(partition).is_some_and(|handle| handle.is_elected())
            || self.inner.former_leaderships.read().contains(partition, clock::monotonic())
    }

    /// Call this before the handle gets another role, or is removed.
    pub(super) fn remember_leadership(&self, handle: &PartitionHandle) {
        if handle.is_elected() {
            self.inner.former_leaderships.write().on_ended(handle.partition(), clock::monotonic());
        }
    }

    /// Returns all partitions, sorted by their IDs.
    #[must_use]
    pub fn all(&self) -> Vec<PartitionHandle> {
        let mut all: Vec<_> = self.inner.handles.read().values().cloned().collect();
        all.sort_unstable_by_key(PartitionHandle::partition);
        all
    }

    /// Returns the sorted IDs of all partitions.
    #[must_use]
    pub fn list(&self) -> Vec<TopicIdPartition> {
        self.all().iter().map(PartitionHandle::partition).collect()
    }

    /// The number of partitions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.inner.handles.read().len()
    }

    /// Creates logs. A log that exists already is not an error. The logs are ready for use on
    /// return.
    pub async fn create(&self, logs: Vec<HostedLog>) -> Vec<Result<(), LogSetError>> {
        let new =
            logs.into_iter().map(|log| NewLog { partition: log.partition, config: log.config });
        self.change(
            new.collect(),
            |log| log.partition,
            |logs, response| Command::Create { logs, response },
        )
        .await
    }

    /// Changes the settings of logs.
    pub(crate) async fn set_config(
        &self,
        configs: Vec<(TopicIdPartition, PartitionConfig)>,
    ) -> Vec<Result<(), LogSetError>> {
        self.change(
            configs,
            |(name, _)| *name,
            |configs, response| Command::SetConfig { configs, response },
        )
        .await
    }

    /// Sets the receiver of replication events. Call this once, before the first `set_roles`.
    pub fn set_events(&self, events: Weak<dyn ReplicaEvents>) {
        let first = self.inner.events.set(events).is_ok();
        assert!(first, "replication is carried by one");
    }

    pub(super) fn events(&self) -> Option<Arc<dyn ReplicaEvents>> {
        self.inner.events.get()?.upgrade()
    }

    /// The executor for the replication tasks of a shard. It runs on the thread of the shard, so
    /// other tasks must not use it.
    pub fn shard_executor(&self, shard: usize) -> &Arc<dyn Executor> {
        &self.inner.shard_executors[shard]
    }

    #[must_use]
    pub fn shard_count(&self) -> usize {
        self.inner.queues.len()
    }

    /// The index of the shard that owns a partition. This broker does not need to have a replica of
    /// it.
    #[must_use]
    pub fn shard_of(&self, partition: &TopicIdPartition) -> usize {
        let count = u32::try_from(self.inner.queues.len());
        shard_of(partition, count.expect("the configuration bounds shards")).0 as usize
    }

    /// Applies the roles that the metadata assigns to partitions on this broker. They are in effect
    /// on return.
    pub async fn set_roles(&self, roles: Vec<PartitionRole>) -> Vec<Result<(), LogSetError>> {
        self.change(
            roles,
            |role| role.partition,
            |roles, response| Command::SetRoles { roles, response },
        )
        .await
    }

    /// Passes the responses of leaders to a shard. Returns where to fetch next, in the order of
    /// `appends`. The shard must own all the partitions. The records are appended on return, but
    /// not yet durable.
    pub(crate) async fn replica_append(
        &self,
        shard: usize,
        appends: Vec<ReplicaAppend>,
    ) -> Vec<Result<FollowerPosition, ReplicateError>> {
        let count = appends.len();
        let (response, responded) = PendingResponse::channel();
        let command = Command::ReplicaAppend { appends, response };
        // If the shard has stopped, the command is dropped, and the response channel closes.
        let _ = self.inner.queues[shard].send(Message::Command(command)).await;
        let results = responded.receive().await;
        results.unwrap_or_else(|| vec![Err(ReplicateError::RoleChanged); count])
    }

    /// Passes a follower's progress report to the shards. It never waits: if a queue is full, the
    /// result is `false`. Close the connection then, so that the follower repeats all reports.
    #[must_use]
    pub fn follower_progress(
        &self,
        follower: BrokerId,
        broker_epoch: BrokerEpoch,
        progress: Vec<FollowerProgress>,
    ) -> bool {
        self.by_shard(progress, |progress| progress.partition).into_iter().all(
            |(queue, progress)| {
                let command = Command::FollowerProgress { follower, broker_epoch, progress };
                !matches!(
                    queue.try_send(Message::Command(command)),
                    Err(mpsc::error::TrySendError::Full(_))
                )
            },
        )
    }

    /// Returns the lag of every follower of the partitions that this broker leads.
    pub async fn follower_lags(&self) -> Vec<FollowerLag> {
        self.ask_all(|response| Command::DescribeFollowers { response }).await
    }

    /// See [`varve_storage::LogShard::erase_log`]. Returns the logs whose erasure is not complete.
    pub async fn erase_logs(&self, ends: Vec<(TopicIdPartition, Offset)>) -> Vec<TopicIdPartition> {
        let mut unerased = Vec::new();
        for (queue, ends) in Vec::from_iter(self.by_shard(ends, |(name, _)| *name)) {
            let names: Vec<_> = ends.iter().map(|(name, _)| *name).collect();
            let (response, responded) = PendingResponse::<Vec<bool>>::channel();
            // If the shard has stopped, the command is dropped, and the response channel closes.
            let _ = queue.send(Message::Command(Command::EraseLogs { ends, response })).await;
            let mut results = responded.receive().await.into_iter().flatten();
            unerased.extend(names.into_iter().filter(|_| results.next() != Some(true)));
        }
        unerased
    }

    /// Whether all journals have lost the entries that they had at the last call that `begins`.
    pub async fn erase_journals(&self, begins: bool) -> bool {
        let results: Vec<bool> =
            self.ask_all(|response| Command::EraseJournal { begins, response }).await;
        results == vec![true; self.shard_count()]
    }

    #[must_use]
    pub fn bucket_requests(&self) -> &BucketRequests {
        &self.inner.bucket_requests
    }

    #[must_use]
    pub fn failed_reads(&self) -> &Arc<FailedReads> {
        &self.inner.failed_reads
    }

    /// Passes the response of another replica to a repair.
    pub(crate) async fn add_copies(
        &self,
        partition: TopicIdPartition,
        request: CopyRequest,
        copies: Option<Copies>,
    ) {
        let command = Command::Copies { partition, request, copies };
        // The send fails only if the broker is shutting down.
        let _ = self.inner.queues[self.shard_of(&partition)].send(Message::Command(command)).await;
    }

    async fn ask_all<T>(&self, command: impl Fn(Responder) -> Command<Responder>) -> Vec<T>
    where
        Vec<T>: TypedResponse<Outcome>,
    {
        let mut all = Vec::new();
        for queue in &self.inner.queues {
            let (response, responded) = PendingResponse::<Vec<T>>::channel();
            // If the shard has stopped, the command is dropped, and the response channel closes.
            let _ = queue.send(Message::Command(command(response))).await;
            all.extend(responded.receive().await.into_iter().flatten());
        }
        all
    }

    /// Passes the results of ISR proposals to the shards.
    pub(crate) async fn complete_proposals(
        &self,
        decisions: Vec<(TopicIdPartition, Proposal, Decision)>,
    ) {
        for (queue, decisions) in self.by_shard(decisions, |(partition, ..)| *partition) {
            let command = Command::Decisions(decisions);
            // The send fails only if the broker is shutting down.
            let _ = queue.send(Message::Command(command)).await;
        }
    }

    /// Groups items by the shard that owns them. Shards without items are left out.
    fn by_shard<T>(
        &self,
        items: Vec<T>,
        partition_of: impl Fn(&T) -> TopicIdPartition,
    ) -> impl Iterator<Item = (&mpsc::Sender<Message>, Vec<T>)> {
        let mut parts: Vec<Vec<T>> =
            std::iter::repeat_with(Vec::new).take(self.inner.queues.len()).collect();
        for item in items {
            parts[self.shard_of(&partition_of(&item))].push(item);
        }
        self.inner.queues.iter().zip(parts).filter(|(_, part)| !part.is_empty())
    }

    pub(super) fn insert(&self, handle: PartitionHandle) {
        self.inner.handles.write().insert(handle.partition(), handle);
    }

    pub(super) fn remove(&self, partition: &TopicIdPartition) {
        self.inner.handles.write().remove(partition);
    }

    /// Sends each shard its part of `items`, and returns the results in the order of the items.
    async fn change<T>(
        &self,
        items: Vec<T>,
        partition_of: impl Fn(&T) -> TopicIdPartition,
        command: impl Fn(Vec<T>, Responder) -> Command<Responder>,
    ) -> Vec<Result<(), LogSetError>> {
        let queues = &self.inner.queues;
        let shard_count = u32::try_from(queues.len()).expect("the configuration bounds shards");
        let mut by_shard: Vec<(Vec<T>, Vec<usize>)> =
            std::iter::repeat_with(Default::default).take(queues.len()).collect();
        let count = items.len();
        for (index, item) in items.into_iter().enumerate() {
            let shard = shard_of(&partition_of(&item), shard_count).0 as usize;
            by_shard[shard].0.push(item);
            by_shard[shard].1.push(index);
        }
        let mut parts = Vec::new();
        for (queue, (items, indexes)) in queues.iter().zip(by_shard) {
            if !items.is_empty() {
                let (response, responded) =
                    PendingResponse::<Vec<Result<(), LogSetError>>>::channel();
                // If the shard has stopped, the command is dropped, and the response channel
                // closes.
                let _ = queue.send(Message::Command(command(items, response))).await;
                parts.push((responded, indexes));
            }
        }
        let mut results = vec![Err(LogSetError::Unknown); count];
        for (responded, indexes) in parts {
            if let Some(changed) = responded.receive().await {
                for (index, result) in indexes.into_iter().zip(changed) {
                    results[index] = result;
                }
            }
        }
        results
    }
}

impl PartitionHost for Partitions {
    fn create(&self, logs: Vec<HostedLog>) -> HostResults<'_> {
        Box::pin(async move { host_errors(Partitions::create(self, logs).await) })
    }

    fn delete(&self, replicas: Vec<super::RemovedReplica>) -> HostResults<'_> {
        let command = |replicas, response| Command::Delete { replicas, response };
        Box::pin(async move {
            host_errors(self.change(replicas, |replica| replica.partition, command).await)
        })
    }

    fn report_missing(&self, partitions: Vec<TopicIdPartition>) -> HostResults<'_> {
        let command = |partitions, response| Command::ReportMissing { partitions, response };
        Box::pin(async move { host_errors(self.change(partitions, |name| *name, command).await) })
    }

    fn report_complete(&self) -> HostFuture<'_, ()> {
        Box::pin(async move {
            for queue in &self.inner.queues {
                // The send fails only if the broker is shutting down.
                let _ = queue.send(Message::Command(Command::ReportComplete)).await;
            }
        })
    }

    fn set_config(&self, configs: Vec<(TopicIdPartition, PartitionConfig)>) -> HostResults<'_> {
        Box::pin(async move { host_errors(Partitions::set_config(self, configs).await) })
    }

    fn set_roles(&self, roles: Vec<PartitionRole>) -> HostResults<'_> {
        Box::pin(async move { host_errors(Partitions::set_roles(self, roles).await) })
    }

    fn list(&self) -> Vec<TopicIdPartition> {
        Partitions::list(self)
    }
}

fn host_errors(results: Vec<Result<(), LogSetError>>) -> Vec<Result<(), HostError>> {
    let to_host =
        |result: Result<(), LogSetError>| result.map_err(|error| HostError(error.to_string()));
    results.into_iter().map(to_host).collect()
}
