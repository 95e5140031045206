//! The threads of a log shard: one steps the core, the other syncs the disk.
//!
//! The shard thread takes all queued messages as one batch, steps the core, and starts the next
//! flush. Only then does it publish state and send responses. While the flush runs on the sync
//! thread, the shard thread continues to append. The next flush covers those appends. While the
//! load is low and the disk is fast, the shard thread runs small flushes itself.
//!
//! The shard thread also runs the tasks that fetch records for this shard from other brokers, and
//! those that send its records to followers, unless the brokers use QUIC. One thread then
//! receives, appends, syncs and sends a record, without waking another one.
//!
//! Maintenance runs on the blocking threads of the runtime. Compaction runs on a low-priority
//! thread that all shards share.
//!
//! A panic in either thread ends the process, because the state of the logs is unknown after it.
//! Recovery at the next start determines that state. A panic in compaction only fails its round.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use varve_protocol::vocabulary::{MonotonicMs, Now, TopicIdPartition};
use varve_replication::{FollowerPosition, LogError, ReplicaRole, ReplicateError};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::metrics::{CrcSource, Metrics};
use varve_runtime::vitals::Vitals;
use varve_runtime::{Executor, clock, spawn};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{
    AnyDisk, DirectoryFailed, FlushDone, FlushJob, MaintenanceDone, MaintenanceJob,
    MaintenanceTally,
};

use super::command::{Command, Effect, Outcome};
use super::core::ShardCore;
use super::flush_history::{FlushHistory, FlushTime};
use super::handle::{PartitionHandle, Partitions, ShardQueue};
use super::message::{Message, Responder};
use super::observer::{Replicas, ShardObserver};
use super::responses::{Response, Responses};
use super::stamps::AppendStamps;
use crate::cluster_clock::ClusterClock;
use crate::metadata_lease::MetadataLease;

/// The maximum number of messages in one step.
const BATCH_MAX: usize = 512;
/// The interval between two checks of deadlines.
const TICK: Duration = Duration::from_millis(100);
/// The interval between two rounds of maintenance.
const MAINTENANCE_MS: i64 = 1_000;

/// The state of the shard thread.
pub(super) struct ShardThread {
    pub(super) number: usize,
    pub(super) core: ShardCore<AnyDisk, Responder>,
    pub(super) queue: mpsc::Receiver<Message>,
    /// Cloned for the threads that send results to this shard.
    pub(super) own_queue: mpsc::Sender<Message>,
    pub(super) queue_capacity: FairSemaphore,
    pub(super) partitions: Partitions,
    pub(super) clock: Arc<ClusterClock>,
    pub(super) metadata_lease: Arc<MetadataLease>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) vitals: Arc<Vitals>,
    /// Its blocking threads run maintenance.
    pub(super) workers: Arc<dyn Executor>,
    pub(super) observer: Option<Arc<dyn ShardObserver>>,
    /// `None` while the shard closes. The thread then delivers its responses itself, because the
    /// runtime may end soon.
    pub(super) responses: Option<Responses>,
    pub(super) sync: mpsc::Sender<FlushJob<AnyDisk>>,
    pub(super) flush_history: FlushHistory,
    pub(super) compaction: mpsc::UnboundedSender<SentJob>,
    pub(super) handles: HashMap<TopicIdPartition, PartitionHandle>,
    /// The number of maintenance jobs that are running.
    pub(super) maintenance_jobs: usize,
    /// What this shard has reported to `vitals`.
    pub(super) unreadable_logs: Vec<TopicIdPartition>,
    pub(super) failed_compactions: u64,
    pub(super) maintained_at: MonotonicMs,
    pub(super) has_failed: bool,
    pub(super) has_warned_of_segments: bool,
}

impl ShardThread {
    /// Steps the core until a `Close` message arrives.
    pub(super) async fn run(mut self) {
        let mut ticks = interval_at(Instant::from(clock::now() + TICK), TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut batch = Vec::with_capacity(BATCH_MAX);
        let mut moved = Vec::new();
        self.deliver(&mut moved);
        loop {
            self.observe();
            if !self.queue.is_empty() {
                // Without this, the other tasks would wait until the queue is empty.
                tokio::task::yield_now().await;
            }
            let received = tokio::select! {
                biased;
                _ = ticks.tick() => None,
                count = self.queue.recv_many(&mut batch, BATCH_MAX) => Some(count),
            };

            let now = self.now();
            let mut close = None;
            let has_only_replica_appends = !batch.is_empty() && batch.iter().all(is_replica_append);
            for message in batch.drain(..) {
                match message {
                    Message::Command(command) => self.on_command(command, now),
                    Message::Append(command, stamps, _queued) => {
                        self.on_append(command, &stamps, now);
                    }
                    Message::Flushed(done, time) => self.on_flushed(done, time),
                    Message::Maintained(done) => self.on_maintained(*done),
                    Message::Close(closed) => close = Some(closed),
                }
            }
            if received.is_none() {
                self.on_tick(now);
            }
            self.flush(has_only_replica_appends, &mut moved).await;
            self.deliver(&mut moved);
            if let Some(job) = self.core.poll_prompt_job() {
                self.start(job);
            }
            if self.core.is_maintenance_due() {
                self.maintain();
            }
            if let Some(closed) = close {
                return self.close(closed).await;
            }
        }
    }

    fn now(&self) -> Now {
        self.clock.correct(clock::both())
    }

    fn observe(&self) {
        if let Some(observer) = &self.observer {
            observer.on_step(self.number, Replicas(&self.core));
        }
    }

    fn on_command(&mut self, command: Command<Responder>, now: Now) {
        if matches!(command, Command::ReportComplete) {
            self.core.on_command(command, now);
            // The next checkpoint ends the doubt of the shard. New logs may have to wait for it.
            return self.maintain();
        }
        if let (Some(observer), Command::SetRoles { roles, .. }) = (&self.observer, &command) {
            let partitions: Vec<_> = roles.iter().map(|role| role.partition).collect();
            observer.on_roles(self.number, Replicas(&self.core), &partitions);
            self.core.on_command(command, now);
            return observer.on_roles(self.number, Replicas(&self.core), &partitions);
        }
        if let (Some(observer), Command::Delete { replicas, .. }) = (&self.observer, &command) {
            let partitions: Vec<_> = replicas.iter().map(|replica| replica.partition).collect();
            observer.on_roles(self.number, Replicas(&self.core), &partitions);
        }
        if !matches!(command, Command::ReplicaAppend { .. }) {
            return self.core.on_command(command, now);
        }
        let began = clock::now();
        self.vitals.on_appended(command.record_bytes());
        self.core.on_command(command, now);
        self.metrics.storage.append_duration.observe(clock::since(began));
    }

    fn on_append(&mut self, command: Command<Responder>, stamps: &AppendStamps, now: Now) {
        let taken = clock::now();
        self.vitals.on_appended(command.record_bytes());
        self.core.on_command(command, now);
        let appended = clock::now();
        self.metrics.storage.append_duration.observe(appended - taken);
        stamps.note(taken, appended);
    }

    /// Runs the next flush, or starts it on the sync thread. If the current step has only replica
    /// appends, their responses are sent after a flush on this thread, so that the fetcher wakes
    /// only once.
    async fn flush(&mut self, has_only_replica_appends: bool, moved: &mut Vec<PartitionHandle>) {
        while let Some(job) = self.core.poll_flush() {
            if !self.may_run_here(&job) {
                return self.start_flush(job);
            }
            self.observe();
            if !has_only_replica_appends {
                // Followers copy the records during the flush. Their connections are tasks of this
                // thread, and send the records now.
                self.deliver(moved);
                tokio::task::yield_now().await;
            }
            let (done, time) = run_flush(job, &self.metrics, &self.vitals).await;
            self.on_flushed(done, time);
        }
    }

    /// Whether this thread may wait for the flush. Nothing else waits for this thread then.
    fn may_run_here(&self, job: &FlushJob<AnyDisk>) -> bool {
        job.synced_segment_count() == 0
            && self.queue.is_empty()
            && self.flush_history.allows_blocking(clock::now())
    }

    fn start_flush(&self, job: FlushJob<AnyDisk>) {
        // Only one flush runs at a time, so the channel has room. The sync thread stops after
        // this one.
        assert!(self.sync.try_send(job).is_ok(), "the sync thread waits for a flush");
    }

    fn on_flushed(&mut self, done: FlushDone, time: Option<FlushTime>) {
        if let Some(time) = time {
            self.flush_history.add(time);
        }
        self.core.on_flushed(done);
        if let Some(failed) = self.core.failure() {
            self.note_failure(&failed);
        }
    }

    fn on_maintained(&mut self, done: MaintenanceDone<AnyDisk>) {
        self.maintenance_jobs -= 1;
        let MaintenanceTally { segments_deleted, compaction_runs, bytes_reclaimed } = done.tally();
        let storage = &self.metrics.storage;
        storage.segments_deleted.add(segments_deleted);
        storage.compaction_runs.add(compaction_runs);
        storage.compaction_bytes_reclaimed.add(bytes_reclaimed);
        if let Some((partition, error)) = done.compaction_failure() {
            tracing::warn!(%partition, %error, "failed to compact a log, trying again in a minute");
        }
        if let Err(failed) = self.core.on_maintained(done, self.now()) {
            self.note_failure(&failed);
        }
    }

    fn note_failure(&mut self, failed: &DirectoryFailed) {
        if !self.has_failed {
            self.has_failed = true;
            tracing::error!(
                shard = self.number, error = %failed,
                "log directory failed, rejecting writes; other brokers take over if there are any. \
                 Check the disk and restart the broker"
            );
        }
    }

    fn on_tick(&mut self, now: Now) {
        self.vitals.syncs.on_shard_tick(self.number);
        self.core.set_space_low(self.vitals.is_space_low());
        self.core.on_tick(now);
        // An append can fail the directory too.
        if let Some(failed) = self.core.failure() {
            self.note_failure(&failed);
        }
        if now.monotonic - self.maintained_at >= MAINTENANCE_MS {
            self.maintain();
        }
    }

    fn maintain(&mut self) {
        // The time of the step can be from before a long flush.
        let now = clock::both();
        self.maintained_at = now.monotonic;
        self.core.set_clock_trusted(self.clock.is_trusted(now), now);
        self.core.set_configs_current(self.metadata_lease.holds(now.monotonic));
        for job in self.core.poll_maintenance(self.clock.correct(now)) {
            self.start(job);
        }
        self.vitals.on_unreadable_logs(&mut self.unreadable_logs, self.core.unreadable_logs());
        for handle in self.unreadable_logs.iter().filter_map(|log| self.handles.get(log)) {
            let from = handle.hidden_end().max(handle.log_start());
            if let Some(offset) = self.core.first_unreadable(&handle.partition(), from) {
                handle.note_failed_read(offset);
            }
        }
        let count = self.core.failed_compaction_count() as u64;
        self.vitals.on_failed_compactions(&mut self.failed_compactions, count);
        if !self.has_warned_of_segments && self.core.has_too_many_segments() {
            self.has_warned_of_segments = true;
            tracing::warn!(
                shard = self.number,
                "reached the limit for segments, so they grow beyond their settings; lower \
                 the retention of topics with many segments and raise their segment.ms and \
                 segment.bytes, or raise memory.bytes_max"
            );
        }
    }

    fn start(&mut self, job: MaintenanceJob<AnyDisk>) {
        self.maintenance_jobs += 1;
        let sent = SentJob { job, queue: self.own_queue.clone() };
        if sent.job.is_heavy() {
            self.compaction.send(sent).expect("the thread lives as long as the shards");
        } else {
            spawn::critical_on(&*self.workers, "maintenance", async move {
                let SentJob { job, queue } = sent;
                return_result(&queue, spawn::blocking(move || job.run()).await).await;
            });
        }
    }

    /// Publishes state, sends responses, and then wakes the waiters. In this order a woken waiter
    /// sees the published state.
    pub(super) fn deliver(&mut self, moved: &mut Vec<PartitionHandle>) {
        let effects: Vec<_> = self.core.take_effects().collect();
        // Responses to the fetchers, which are tasks of this thread and need no event.
        let mut fetched = Vec::new();
        let mut responses = Vec::new();
        let mut grown: Vec<PartitionHandle> = Vec::new();
        let mut events = Vec::new();
        for effect in effects {
            match effect {
                Effect::HighWatermark { partition, high_watermark, last_stable } => {
                    if let Some(handle) = self.handles.get(&partition) {
                        handle.publish_high_watermark(high_watermark, last_stable);
                        moved.push(handle.clone());
                    }
                }
                Effect::Response { to, outcome } => {
                    let response = Response::Outcome(to, outcome);
                    if let Response::Outcome(_, Outcome::ReplicaAppended(results)) = &response {
                        self.count_corrupt(results);
                        fetched.push(response);
                    } else {
                        responses.push(response);
                    }
                }
                Effect::Opened { partition } => self.open(partition),
                Effect::Configured { partition, config } => {
                    if let Some(handle) = self.handles.get(&partition) {
                        handle.publish_config(config);
                    }
                }
                Effect::Closed { partition } => {
                    if let Some(handle) = self.handles.get(&partition) {
                        self.partitions.remember_leadership(handle);
                    }
                    self.partitions.remove(&partition);
                    self.partitions.bucket_requests().replace(partition, Vec::new());
                    // Wake the waiters, so that they find that the partition is gone.
                    let handle = self.handles.remove(&partition);
                    moved.extend(handle.inspect(PartitionHandle::end_role));
                }
                Effect::RoleChanged { partition } => {
                    if let (Some(handle), Some(role)) =
                        (self.handles.get(&partition), self.core.role(&partition))
                    {
                        if role.name != ReplicaRole::Leader {
                            self.partitions.remember_leadership(handle);
                        }
                        handle.publish_role(role);
                        grown.push(handle.clone());
                        moved.push(handle.clone());
                    }
                }
                Effect::Appended { partition } => {
                    grown.extend(self.handles.get(&partition).cloned())
                }
                Effect::LogStartAdvanced { partition } => {
                    let handle = self.handles.get(&partition);
                    grown.extend(handle.cloned());
                    moved.extend(handle.cloned());
                }
                Effect::Peer { partition, event } => events.push((partition, event)),
                Effect::UseBucket { partition, requests } => {
                    self.partitions.bucket_requests().replace(partition, requests)
                }
                Effect::FollowersStalled(followers) => {
                    self.partitions.publish_stalled_followers(self.number, followers)
                }
                Effect::CorruptionFound => self.metrics.storage.crc_failed(CrcSource::Disk, 1),
                Effect::CorruptionRepaired => self.metrics.storage.logs_repaired.add(1),
                Effect::AcknowledgedRemoved => self.metrics.storage.acknowledged_removals.add(1),
            }
        }
        for handle in grown {
            handle.mark_outboxes();
        }
        if !events.is_empty()
            && let Some(receiver) = self.partitions.events()
        {
            receiver.on_events(self.number, events);
        }
        fetched.into_iter().for_each(Response::deliver);
        // A task that starts to wait later reads the state that was published above.
        let watched = moved.drain(..).filter(PartitionHandle::is_watched);
        let watched = watched.filter(|_| !sabotage::is_on(Sabotage::WakeNoReaders));
        let changed = watched.map(Response::Changed);
        let responses = responses.into_iter().chain(changed);
        match &self.responses {
            Some(sender) => sender.send(responses),
            None => responses.for_each(Response::deliver),
        }
    }

    fn count_corrupt(&self, results: &[Result<FollowerPosition, ReplicateError>]) {
        let is_corrupt = |result: &&Result<_, _>| {
            matches!(result, Err(ReplicateError::Log(LogError::Corrupt(_))))
        };
        let corrupt = results.iter().filter(is_corrupt).count();
        if corrupt > 0 {
            self.metrics.storage.crc_failed(CrcSource::Replica, corrupt as u64);
        }
    }

    fn open(&mut self, partition: TopicIdPartition) {
        let core = &self.core;
        let (Some(reader), Some(role), Some(opened)) =
            (core.reader(&partition), core.role(&partition), core.replica(&partition))
        else {
            // The partition was deleted in the same step.
            return;
        };
        let queue = ShardQueue {
            queue: self.own_queue.clone(),
            queue_capacity: self.queue_capacity.clone(),
            shard: self.number,
            failed_reads: Arc::clone(self.partitions.failed_reads()),
        };
        let config = core.config(&partition);
        let handle = PartitionHandle::new(reader, role, opened.positions(), config, queue);
        self.handles.insert(partition, handle.clone());
        self.partitions.insert(handle);
    }

    /// Waits until all flushes and maintenance jobs have completed, then closes the logs.
    async fn close(mut self, closed: oneshot::Sender<()>) {
        self.core.stop_compaction();
        self.responses = None;
        loop {
            if let Some(job) = self.core.poll_flush() {
                self.start_flush(job);
            }
            let mut moved = Vec::new();
            self.deliver(&mut moved);
            self.observe();
            if !self.core.is_flush_in_flight() && self.maintenance_jobs == 0 {
                break;
            }
            match self.queue.recv().await {
                Some(Message::Flushed(done, time)) => self.on_flushed(done, time),
                Some(Message::Maintained(done)) => self.on_maintained(*done),
                Some(Message::Command(command) | Message::Append(command, _, _)) => {
                    self.core.on_command(command, self.now());
                }
                Some(Message::Close(_)) => {}
                None => break,
            }
        }
        let mut logs = self.core.into_logs();
        if let Err(failed) = logs.close() {
            tracing::error!(
                shard = self.number, error = %failed,
                "failed to write the last checkpoint, the next start takes longer"
            );
        }
        drop(logs);
        // The receiver may be gone.
        let _ = closed.send(());
    }
}

/// A maintenance job, and the queue of the shard that receives the result.
#[derive(Debug)]
pub(super) struct SentJob {
    job: MaintenanceJob<AnyDisk>,
    queue: mpsc::Sender<Message>,
}

async fn return_result(queue: &mpsc::Sender<Message>, done: MaintenanceDone<AnyDisk>) {
    // The send fails only if the shard has stopped.
    let _ = queue.send(Message::Maintained(Box::new(done))).await;
}

/// Runs the compaction jobs of all shards, on the compaction thread.
pub(super) async fn run_compaction(mut jobs: mpsc::UnboundedReceiver<SentJob>) {
    while let Some(SentJob { job, queue }) = jobs.recv().await {
        return_result(&queue, job.run()).await;
    }
}

/// Runs flushes on the sync thread, until the shard drops its end of the channel.
pub(super) async fn run_flushes(
    mut jobs: mpsc::Receiver<FlushJob<AnyDisk>>,
    queue: mpsc::Sender<Message>,
    metrics: Arc<Metrics>,
    vitals: Arc<Vitals>,
) {
    while let Some(job) = jobs.recv().await {
        let (done, time) = run_flush(job, &metrics, &vitals).await;
        if queue.send(Message::Flushed(done, time)).await.is_err() {
            return;
        }
    }
}

/// Runs a flush on the calling thread. The time is `None` if there were no records to sync.
async fn run_flush(
    job: FlushJob<AnyDisk>,
    metrics: &Metrics,
    vitals: &Vitals,
) -> (FlushDone, Option<FlushTime>) {
    let began = clock::now();
    let log_count = job.log_count();
    let (done, duration) = vitals.syncs.measure(|| job.run()).await;
    metrics.storage.fsync_duration.observe(duration);
    metrics.storage.committed_partitions.add(log_count as u64);
    (done, (log_count > 0).then_some(FlushTime { began, duration }))
}

fn is_replica_append(message: &Message) -> bool {
    matches!(message, Message::Command(Command::ReplicaAppend { .. }))
}
