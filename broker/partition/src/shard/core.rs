//! A log shard as a value: its logs, their replicas, and the requests that wait for them.
//!
//! It passes each input to a [`Replica`], which decides, and performs the actions of that replica.
//! Inputs are `on_*` methods. `poll_*` methods return work for other threads. The owner drains the
//! effects.
//!
//! ```text
//! on_command(Append) ─► log append ─► Replica::on_appended ─────────┐
//! poll_flush ─► FlushJob ─► on_flushed ─► Replica::on_log_changed ──┴─► actions ─► responses
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_budget::{Budget, Owner};
use varve_metadata::topic_config::PartitionConfig;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{
    Acks, BrokerEpoch, BrokerId, Disposal, MonotonicMs, Now, Offset, SetAsideReason, Tiering,
    TimestampMs, TopicIdPartition,
};
use varve_replication::{
    Action, AppendRequest, Awaited, Context, Deletion, Durability, FollowerPosition,
    LeaderResponse, Positions, Replica, ReplicaLog, ReplicaSettings, ReplicateError, RoleView,
    choose_removal, lacks_producers,
};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{
    AppendError, AppendOrigin, Corruption, DirectoryFailed, Disk, FlushDone, FlushJob, Log,
    LogReader, LogSetError, LogShard, MaintenanceDone, MaintenanceJob, TrackedMap,
};

use super::command::{
    AppendItem, AppendResponse, Command, DeleteRecordsError, Effect, FollowerLag, NewLog, Outcome,
    ProduceError,
};
use super::host::RemovedReplica;
use super::partition::{
    Partition, RejectedBatch, Rejections, Waiting, WaitingAppend, is_retriable, rejection_budget,
};
use super::producer_budget::ProducerBudget;
use super::replica::{BucketResponse, FollowerProgress, PartitionRole, PeerEvent, ReplicaAppend};
use super::requests::Requests;
use super::stored_log::{StoredLog, log_removal};

/// The interval between two ticks of a replica.
const TICK_MS: i64 = 500;

/// The state of a log shard. `A` identifies the receiver of a response.
#[derive(Debug)]
pub struct ShardCore<D: Disk, A> {
    settings: CoreSettings,
    logs: LogShard<D>,
    partitions: TrackedMap<TopicIdPartition, Partition>,
    /// The last result of [`Self::unsettled`], and partitions that may have changed since.
    unsettled: BTreeSet<TopicIdPartition>,
    /// Partitions that may have changed since the last maintenance.
    unmaintained: BTreeSet<TopicIdPartition>,
    producer_budget: ProducerBudget,
    rejection_budget: Budget,
    /// All partitions that remember rejections, and maybe others.
    rejecting: BTreeSet<TopicIdPartition>,
    requests: Requests<A>,
    /// Bounded by the requests that are in progress.
    deletions: Vec<PendingDeletion<A>>,
    /// See [`LogShard::is_creation_delayed`]. Bounded, because the sender awaits each response.
    delayed_creations: Vec<(Vec<NewLog>, A)>,
    effects: Vec<Effect<A>>,
    /// Responses that wait for the running flush, and for the next. At most one for each fetcher.
    after_flush: Vec<Effect<A>>,
    after_next_flush: Vec<Effect<A>>,
    /// Empty between two inputs.
    actions: Vec<Action>,
    /// The time of the last input that had one.
    now: Now,
    is_space_low: bool,
    ticked_at: Option<MonotonicMs>,
    stalled_followers: BTreeSet<BrokerId>,
}

/// The settings that stay the same while a shard runs.
#[derive(Clone, Copy, Debug)]
pub struct CoreSettings {
    pub broker: BrokerId,
    /// A follower that has not caught up for this long leaves the ISR (`replica.lag.time.max.ms`).
    pub lag_ms_max: i64,
}

impl<D: Disk, A> ShardCore<D, A> {
    /// Takes over recovered logs. Their partitions have no role until the metadata assigns one.
    /// All shards of a broker share the budget for `producers`.
    pub fn new(settings: CoreSettings, logs: LogShard<D>, producers: Budget) -> Self {
        let mut core = Self {
            settings,
            partitions: TrackedMap::default(),
            unsettled: BTreeSet::new(),
            unmaintained: BTreeSet::new(),
            rejection_budget: rejection_budget(&producers, logs.shard_count()),
            rejecting: BTreeSet::new(),
            producer_budget: ProducerBudget::new(producers),
            requests: Requests::default(),
            deletions: Vec::new(),
            delayed_creations: Vec::new(),
            effects: Vec::new(),
            after_flush: Vec::new(),
            after_next_flush: Vec::new(),
            actions: Vec::new(),
            now: Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) },
            is_space_low: false,
            ticked_at: None,
            stalled_followers: BTreeSet::new(),
            logs,
        };
        for tp in Vec::from_iter(core.logs.logs().map(Log::partition)) {
            core.open(tp, None);
        }
        core
    }

    /// Returns the pending effects. The owner must perform them in this order.
    pub fn take_effects(&mut self) -> std::vec::Drain<'_, Effect<A>> {
        self.effects.drain(..)
    }

    pub fn reader(&self, partition: &TopicIdPartition) -> Option<LogReader<D>> {
        Some(self.logs.log(partition)?.reader())
    }

    /// Returns the settings of a partition's log. `None` until they are known.
    pub(crate) fn config(&self, partition: &TopicIdPartition) -> Option<PartitionConfig> {
        let log = Arc::clone(self.logs.log(partition)?.config()?);
        Some(PartitionConfig { log, tiering: self.replica(partition)?.settings().tiering })
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> + '_ {
        self.partitions.keys().copied()
    }

    pub(crate) fn replica(&self, partition: &TopicIdPartition) -> Option<&Replica> {
        Some(&self.partitions.get(partition)?.replica)
    }

    /// Returns this broker's role for a partition.
    pub(crate) fn role(&self, partition: &TopicIdPartition) -> Option<RoleView> {
        Some(self.replica(partition)?.view())
    }

    pub fn high_watermark(&self, partition: &TopicIdPartition) -> Option<Offset> {
        Some(self.replica(partition)?.positions().high_watermark)
    }

    /// Returns why a log may lack records that its replica has confirmed.
    pub(crate) fn doubt(&self, partition: &TopicIdPartition) -> Option<varve_storage::Doubt> {
        self.logs.log(partition)?.doubt()
    }

    /// Returns the error that stopped all writes, if there was one.
    pub(crate) fn failure(&self) -> Option<DirectoryFailed> {
        self.logs.failure()
    }

    pub fn on_command(&mut self, command: Command<A>, now: Now) {
        self.now = now;
        match command {
            Command::Append { items, origin, owner, acks, deadline, response } => {
                self.on_append(items, origin, &owner, acks, deadline, response);
            }
            Command::NoteRejection { partition, header, owner, error } => {
                self.on_rejected(&partition, &header, &owner, &error);
            }
            Command::Create { logs, response } => self.on_create(logs, response),
            Command::Delete { replicas, response } => {
                let results = self.remove_replicas(&replicas);
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::ReportMissing { partitions, response } => {
                // A power failure can remove a log without records. Damage can remove one whose
                // first records are too new for the checkpoint. Both look the same.
                let raised = self.logs.raise_doubt(&partitions, varve_storage::Doubt::TornEnd);
                self.respond(response, Outcome::LogsChanged(vec![raised; partitions.len()]));
            }
            Command::ReportComplete => {
                if let Err(failed) = self.logs.on_complete() {
                    self.fail_all(&failed);
                }
            }
            Command::SetConfig { configs, response } => {
                let change = |(tp, config)| self.set_config(tp, config);
                let results = configs.into_iter().map(change).collect();
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::DeleteRecords { partition, before, deadline, response } => {
                self.on_delete_records(&partition, before, deadline, response);
            }
            Command::BucketResponse { partition, content, response } => {
                let result = self.on_bucket_response(&partition, *content);
                self.respond(
                    response,
                    Outcome::Applied(result.unwrap_or(Err(ReplicateError::RoleChanged))),
                );
            }
            Command::Mirror { partition, mirrored, response } => {
                let log = self.logs.log(&partition);
                let result = match log.is_none_or(|log| self.producer_budget.admits_mirror(log)) {
                    true => self.step(&partition, |replica, cx| replica.on_mirrored(&mirrored, cx)),
                    false => Some(Err(ReplicateError::ProducerMemoryFull)),
                };
                self.effects.push(Effect::Appended { partition });
                let result = result.unwrap_or(Err(ReplicateError::RoleChanged));
                self.respond(response, Outcome::Applied(result));
            }
            Command::Copies { partition, request, copies } => {
                self.step(&partition, |replica, cx| {
                    replica.on_copies(request, copies.as_ref(), cx)
                });
            }
            Command::DescribeProducers { partition, response } => {
                let producers = self.logs.log(&partition).map(varve_storage::Log::producers);
                self.respond(response, Outcome::Producers(producers));
            }
            Command::FindUnreadable { partition, response } => {
                let log = self.logs.log(&partition);
                let first = log.and_then(|log| log.first_unreadable(log.log_start()));
                self.respond(response, Outcome::Unreadable(first));
            }
            Command::EraseLogs { ends, response } => {
                let erase = |(tp, end)| self.logs.erase_log(&tp, end, now.wall);
                let results = ends.into_iter().map(erase).collect();
                self.respond(response, Outcome::Erased(results));
            }
            Command::EraseJournal { begins, response } => {
                if begins {
                    self.logs.erase_journal();
                }
                let is_erased = self.logs.is_journal_erased();
                self.respond(response, Outcome::Erased(vec![is_erased]));
            }
            Command::SetRoles { roles, response } => {
                let results = roles.into_iter().map(|role| self.set_role(role)).collect();
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::ReplicaAppend { appends, response } => {
                self.on_replica_appends(&appends, response);
            }
            Command::FollowerProgress { follower, broker_epoch, progress } => {
                self.on_follower_progress(follower, broker_epoch, progress);
            }
            Command::DescribeFollowers { response } => {
                let lags = self.follower_lags();
                self.respond(response, Outcome::Followers(lags));
            }
            Command::ReportCorruption { corruption } => self.on_corruption_reported(&corruption),
            Command::Decisions(decisions) => {
                for (tp, proposal, decision) in decisions {
                    self.step(&tp, |replica, cx| replica.on_decision(&proposal, decision, cx));
                }
            }
        }
        self.settle_deletions(now.monotonic);
    }

    /// Returns a job that makes all appends since the last flush durable. `None` while another
    /// flush is running.
    pub fn poll_flush(&mut self) -> Option<FlushJob<D>> {
        if self.logs.is_flush_in_flight() {
            return None;
        }
        let job = self.logs.take_flush();
        let next = if job.is_some() { &mut self.after_flush } else { &mut self.effects };
        next.append(&mut self.after_next_flush);
        job
    }

    /// Whether a flush is running.
    pub(crate) fn is_flush_in_flight(&self) -> bool {
        self.logs.is_flush_in_flight()
    }

    /// Processes the result of a flush.
    pub fn on_flushed(&mut self, done: FlushDone) {
        self.effects.append(&mut self.after_flush);
        match self.logs.finish_flush(done) {
            Ok(durable) => {
                for (tp, _) in durable {
                    self.step(&tp, Replica::on_log_changed);
                }
            }
            Err(failed) => self.fail_all(&failed),
        }
    }

    /// Whether to call [`Self::poll_maintenance`] now instead of at its next regular interval.
    pub(crate) fn is_maintenance_due(&self) -> bool {
        self.logs.is_maintenance_due()
    }

    /// See [`LogShard::stop_compaction`].
    pub(crate) fn stop_compaction(&self) {
        self.logs.stop_compaction();
    }

    /// See [`LogShard::take_prompt_job`].
    pub(crate) fn poll_prompt_job(&mut self) -> Option<MaintenanceJob<D>> {
        self.logs.take_prompt_job()
    }

    /// See [`LogShard::set_clock_trusted`]. Call this before each [`Self::poll_maintenance`].
    pub(crate) fn set_clock_trusted(&mut self, is_trusted: bool, now: Now) {
        self.logs.set_clock_trusted(is_trusted, now.wall);
    }

    /// See [`LogShard::set_configs_current`]. Call this before each [`Self::poll_maintenance`].
    pub(crate) fn set_configs_current(&mut self, are_current: bool) {
        self.logs.set_configs_current(are_current);
    }

    /// A nearly full disk keeps no local copies of uploaded records.
    pub(crate) fn set_space_low(&mut self, is_low: bool) {
        if std::mem::replace(&mut self.is_space_low, is_low) != is_low {
            self.note_changed_logs(self.partitions().collect());
        }
    }

    /// The logs that had an unreadable range at the last turn of maintenance.
    pub(crate) fn unreadable_logs(&self) -> Vec<TopicIdPartition> {
        self.logs.damaged_logs().copied().collect()
    }

    /// See [`Log::first_unreadable`].
    pub(crate) fn first_unreadable(&self, tp: &TopicIdPartition, from: Offset) -> Option<Offset> {
        self.logs.log(tp)?.first_unreadable(from)
    }

    pub(crate) fn has_too_many_segments(&self) -> bool {
        self.logs.has_too_many_segments()
    }

    /// The number of logs whose last round of compaction has failed.
    pub(crate) fn failed_compaction_count(&self) -> usize {
        self.logs.failed_compaction_count()
    }

    /// Returns maintenance jobs, which run outside the append path. Call this about once a second.
    pub fn poll_maintenance(&mut self, now: Now) -> Vec<MaintenanceJob<D>> {
        self.now = now;
        // A failed directory starts no checkpoint whose result would end the wait.
        self.retry_creations();
        let rewritten = Vec::from_iter(self.logs.take_rewritten_logs());
        self.note_changed_logs(rewritten);
        self.note_changes();
        for tp in std::mem::take(&mut self.unmaintained) {
            // After `step`, the partition would count as changed, and be visited again next time.
            let Some(partition) = self.partitions.get(&tp) else { continue };
            let log = &mut StoredLog {
                logs: &mut self.logs,
                tp,
                now: now.wall,
                is_space_low: self.is_space_low,
            };
            partition.replica.on_maintenance(&mut Context {
                log,
                now: now.monotonic,
                actions: &mut self.actions,
            });
            self.perform_actions(tp);
        }
        let jobs = self.logs.maintain(now.wall);
        for log in self.logs.visited_logs().iter().filter_map(|tp| self.logs.log(tp)) {
            self.producer_budget.update(log);
        }
        self.producer_budget.evict(&mut self.logs, now);
        self.rejecting.retain(|tp| {
            let Some(partition) = self.partitions.get_mut(tp) else { return false };
            partition.rejections.remove_expired(now.monotonic);
            !partition.rejections.is_empty()
        });
        self.note_changed_logs(
            self.logs
                .logs_with_new_start()
                .iter()
                .chain(self.logs.damaged_logs())
                .copied()
                .collect(),
        );
        jobs
    }

    /// Processes the result of a maintenance job.
    ///
    /// # Errors
    /// [`DirectoryFailed`] if the job failed to write.
    pub fn on_maintained(
        &mut self,
        done: MaintenanceDone<D>,
        now: Now,
    ) -> Result<(), DirectoryFailed> {
        self.now = now;
        let finished = self.logs.finish_maintenance(done);
        self.retry_creations();
        finished?;
        // A repair that waited for the next tick would copy only two responses in a second.
        self.note_changed_logs(self.logs.damaged_logs().copied().collect());
        Ok(())
    }

    /// Advances the clock. Requests whose deadline has passed get a response.
    pub(crate) fn on_tick(&mut self, now: Now) {
        self.now = now;
        for (to, results) in self.requests.take_expired(now.monotonic) {
            self.respond(to, Outcome::Appended(results));
        }
        self.settle_deletions(now.monotonic);
        if self.ticked_at.is_some_and(|at| now.monotonic - at < TICK_MS) {
            return;
        }
        self.ticked_at = Some(now.monotonic);
        let unsettled = self.unsettled();
        let leaders = unsettled.iter().filter_map(|tp| self.replica(tp)?.leader());
        let stalled = leaders.flat_map(|leader| leader.stalled_followers(now.monotonic)).collect();
        if std::mem::replace(&mut self.stalled_followers, stalled) != self.stalled_followers {
            self.effects
                .push(Effect::FollowersStalled(self.stalled_followers.iter().copied().collect()));
        }
        for tp in &unsettled {
            self.step(tp, Replica::on_tick);
        }
    }

    /// Returns the partitions for which the periodic checks may have something to do. Only
    /// partitions that have changed, or that were in the last result, can be among them.
    pub(super) fn unsettled(&mut self) -> Vec<TopicIdPartition> {
        self.note_changes();
        let partitions = &self.partitions;
        let is_unsettled = |tp: &TopicIdPartition| {
            partitions.get(tp).is_some_and(|partition| !partition.replica.is_settled())
        };
        self.unsettled.retain(is_unsettled);
        self.unsettled.iter().copied().collect()
    }

    fn note_changes(&mut self) {
        let changed = self.partitions.take_changed();
        self.unmaintained.extend(&changed);
        self.unsettled.extend(changed);
    }

    /// Returns the logs, so that the caller can close them.
    pub(crate) fn into_logs(self) -> LogShard<D> {
        self.logs
    }

    fn respond(&mut self, to: A, outcome: Outcome) {
        self.effects.push(Effect::Response { to, outcome });
    }

    fn on_append(
        &mut self,
        items: Vec<AppendItem>,
        origin: AppendOrigin,
        owner: &Owner,
        acks: Acks,
        deadline: MonotonicMs,
        response: A,
    ) {
        let now = self.now;
        let request = self.requests.open(items.len(), deadline, response);
        for (index, item) in items.into_iter().enumerate() {
            let tp = item.partition;
            let header = item.batch.header;
            let is_relayable = item.is_relayable;
            let result = self.append(item, origin, owner, acks, now);
            if origin == AppendOrigin::Client
                && let Err(error) = &result
            {
                self.on_rejected(&tp, &header, owner, error);
            }
            match result {
                Ok(Progress::Done(appended)) => self.decide(request, index, Ok(appended)),
                Ok(Progress::Waits { awaited, until, response }) => {
                    let waiting =
                        WaitingAppend { until, request, index, response, acks, is_relayable };
                    let partition = self.partitions.get_mut(&tp);
                    partition.expect("it was just appended to").waiting.push(awaited, waiting);
                }
                Err(error) => self.decide(request, index, Err(error)),
            }
        }
    }

    /// A client's batch was not appended. See [`Rejections`](crate::shard::partition::Rejections).
    fn on_rejected(
        &mut self,
        tp: &TopicIdPartition,
        header: &BatchHeader,
        owner: &Owner,
        error: &ProduceError,
    ) {
        if !header.has_producer() {
            return;
        }
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log(tp)) else {
            return;
        };
        if is_retriable(error) {
            let batch =
                RejectedBatch { header, owner, error, is_next: log.continues_producer(header) };
            partition.rejections.on_rejected(batch, &self.rejection_budget, self.now.monotonic);
            self.rejecting.insert(*tp);
        } else {
            partition.rejections.on_handled(header, self.now.monotonic);
        }
    }

    fn append(
        &mut self,
        item: AppendItem,
        origin: AppendOrigin,
        owner: &Owner,
        acks: Acks,
        now: Now,
    ) -> Result<Progress, ProduceError> {
        let AppendItem {
            partition: tp,
            batch,
            epoch,
            transaction,
            rejection_lost_at,
            is_relayable,
        } = item;
        let request = AppendRequest {
            acks,
            epoch,
            is_from_client: origin == AppendOrigin::Client,
            has_producer: batch.header.has_producer(),
            is_relayable,
        };
        let admission = self
            .step(&tp, |replica, cx| replica.on_append_request(request, cx))
            .ok_or(AppendError::UnknownPartition)??;
        let partition = self.partitions.get_mut(&tp).expect("it has admitted the batch");
        if let Some(rejected_at) = rejection_lost_at {
            partition.rejections.on_lost(rejected_at);
        }
        if let Some(error) = partition.rejections.error_for(&batch.header, now.monotonic)
            && !self.logs.log(&tp).is_some_and(|log| log.continues_producer(&batch.header))
        {
            return Err(error.clone());
        }
        if partition.rejections.may_follow_lost(&batch.header, now.monotonic)
            && !self.logs.log(&tp).is_some_and(|log| log.continues_producer(&batch.header))
        {
            return Err(AppendError::UnknownProducer { found: batch.header.base_sequence }.into());
        }
        let mut grows_producer = false;
        if origin == AppendOrigin::Client
            && batch.header.has_producer()
            && let Some(log) = self.logs.log(&tp)
            && let Some(growth) = log.producer_growth(&batch.header)
        {
            self.producer_budget.admit(log, owner, growth, now)?;
            grows_producer = true;
        }
        let appended =
            self.logs.append(&tp, &batch, admission.epoch, origin, transaction, now.wall)?;
        if grows_producer && let Some(log) = self.logs.log_mut(&tp) {
            self.producer_budget.assign(log, batch.header.producer_id, owner);
        }
        let log_end = self.logs.log(&tp).expect("it was just appended to").log_end();
        partition.rejections.on_handled(&batch.header, now.monotonic);
        if partition.replica.is_replicated() && !appended.duplicate {
            self.effects.push(Effect::Appended { partition: tp });
        }
        let until = appended.last_offset + 1;
        let awaited = self.step(&tp, |replica, cx| {
            replica.on_appended(log_end, cx);
            admission.awaits.filter(|awaited| match awaited {
                Awaited::Commit => replica.positions().high_watermark < until,
                Awaited::InSyncSet => replica.reached_end(*awaited) < Some(until),
            })
        });
        let response = AppendResponse {
            base_offset: appended.base_offset,
            log_append_time: appended.log_append_time,
        };
        if let Some(awaited) = awaited.flatten()
            && !sabotage::is_on(Sabotage::AcknowledgeBeforeReplicating)
        {
            return Ok(Progress::Waits { awaited, until, response });
        }
        if acks == Acks::Leader
            && let Some(partition) = self.partitions.get_mut(&tp)
        {
            partition.acknowledged_end = partition.acknowledged_end.max(until);
        }
        Ok(Progress::Done(response))
    }

    /// Gives a replica one input, and performs its actions. `None` if there is no such replica.
    fn step<T>(
        &mut self,
        tp: &TopicIdPartition,
        input: impl FnOnce(&mut Replica, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let partition = self.partitions.get_mut(tp)?;
        let log = &mut StoredLog {
            logs: &mut self.logs,
            tp: *tp,
            now: self.now.wall,
            is_space_low: self.is_space_low,
        };
        let result = input(
            &mut partition.replica,
            &mut Context { log, now: self.now.monotonic, actions: &mut self.actions },
        );
        let reached = [Awaited::Commit, Awaited::InSyncSet].map(|awaited| {
            let end =
                partition.waiting.has(awaited).then(|| partition.replica.reached_end(awaited));
            Some((awaited, end??))
        });
        let Positions { log_end, high_watermark, .. } = *partition.replica.positions();
        if high_watermark >= partition.acknowledged_end {
            partition.acknowledged_end = Offset(0);
        } else if log_end < partition.acknowledged_end {
            let end = std::mem::replace(&mut partition.acknowledged_end, log_end);
            tracing::warn!(
                partition = %tp, start = %log_end, %end,
                "removed records that the new leader lacks, although some were acknowledged with \
                 acks=1 while too few replicas were in sync; let producers use acks=all"
            );
            self.effects.push(Effect::AcknowledgedRemoved);
        }
        self.perform_actions(*tp);
        for (awaited, end) in reached.into_iter().flatten() {
            self.complete_appends(tp, awaited, end, &Ok(()));
        }
        Some(result)
    }

    fn perform_actions(&mut self, partition: TopicIdPartition) {
        let to_peer = |event| Effect::Peer { partition, event };
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            let effect = match action {
                Action::CompleteAppends { end, result } => {
                    let result = result.map_err(Into::into);
                    self.complete_appends(&partition, Awaited::Commit, end, &result);
                    continue;
                }
                Action::RejectAppends => {
                    let error = ProduceError::NotLeader;
                    self.fail_appends(&partition, &error, |append| !append.is_relayable);
                    continue;
                }
                Action::ReturnAppends(end) => {
                    let error = ProduceError::NotLeader;
                    self.fail_appends(&partition, &error, |append| append.until > end);
                    continue;
                }
                Action::AbandonAppends => {
                    self.fail_appends(&partition, &ProduceError::Abandoned, |_| true);
                    continue;
                }
                Action::PublishRole => Effect::RoleChanged { partition },
                Action::PublishCommit { high_watermark, last_stable } => {
                    Effect::HighWatermark { partition, high_watermark, last_stable }
                }
                Action::PublishStart => Effect::LogStartAdvanced { partition },
                Action::Follow(leader, position) => to_peer(PeerEvent::Follow(leader, position)),
                Action::Unfollow => to_peer(PeerEvent::Unfollow),
                Action::ReportProgress(leader, report) => {
                    to_peer(PeerEvent::Progress(leader, report))
                }
                Action::Propose(proposal) => to_peer(PeerEvent::Proposal(proposal)),
                Action::ReportLog(epoch, report) => to_peer(PeerEvent::LogReport(epoch, report)),
                Action::FetchCopies(request) => to_peer(PeerEvent::FetchCopies(request)),
                Action::UseBucket(requests) => Effect::UseBucket { partition, requests },
                Action::NoteRepaired => {
                    tracing::warn!(%partition, "repaired corrupt records, or removed their range");
                    Effect::CorruptionRepaired
                }
            };
            self.effects.push(effect);
        }
        self.actions = actions;
    }

    fn stored_log(&mut self, tp: TopicIdPartition) -> Option<StoredLog<'_, D>> {
        self.logs.log(&tp)?;
        Some(StoredLog {
            logs: &mut self.logs,
            tp,
            now: self.now.wall,
            is_space_low: self.is_space_low,
        })
    }

    fn note_changed_logs(&mut self, tps: Vec<TopicIdPartition>) {
        for tp in tps {
            self.step(&tp, Replica::on_log_changed);
        }
    }

    /// Responds to the appends that wait for `awaited` to reach offsets up to `end`.
    fn complete_appends(
        &mut self,
        tp: &TopicIdPartition,
        awaited: Awaited,
        end: Offset,
        result: &Result<(), ProduceError>,
    ) {
        while let Some(partition) = self.partitions.get_mut(tp)
            && let Some(reached) = partition.waiting.pop_reached(awaited, end)
        {
            if awaited == Awaited::InSyncSet && reached.acks == Acks::Leader {
                partition.acknowledged_end = partition.acknowledged_end.max(reached.until);
            }
            self.decide(reached.request, reached.index, result.clone().map(|()| reached.response));
        }
    }

    fn fail_appends(
        &mut self,
        tp: &TopicIdPartition,
        error: &ProduceError,
        has_failed: impl Fn(&WaitingAppend) -> bool,
    ) {
        let Some(partition) = self.partitions.get_mut(tp) else { return };
        for failed in partition.waiting.remove(has_failed) {
            self.decide(failed.request, failed.index, Err(error.clone()));
        }
    }

    fn set_role(
        &mut self,
        PartitionRole { partition, assignment }: PartitionRole,
    ) -> Result<(), LogSetError> {
        self.step(&partition, |replica, cx| replica.on_assignment(assignment, cx))
            .ok_or(LogSetError::Unknown)
    }

    /// No producer's window limits a follower that catches up. So its fetcher waits until the records
    /// are synced. Otherwise they could pile up, and commits would wait for all of them.
    fn on_replica_appends(&mut self, appends: &[ReplicaAppend], to: A) {
        let results: Vec<_> = appends.iter().map(|append| self.replica_append(append)).collect();
        let is_catching_up = appends.iter().zip(&results).any(|(append, result)| {
            matches!(
                (&append.fetched.response, result),
                (LeaderResponse::Records(leader), Ok(position))
                    if position.fetch_offset < leader.high_watermark
            )
        });
        let response = Effect::Response { to, outcome: Outcome::ReplicaAppended(results) };
        if is_catching_up {
            self.after_next_flush.push(response);
        } else {
            self.effects.push(response);
        }
    }

    fn replica_append(
        &mut self,
        append: &ReplicaAppend,
    ) -> Result<FollowerPosition, ReplicateError> {
        append.check_offsets()?;
        self.step(&append.partition, |replica, cx| replica.on_fetched(&append.fetched, cx))
            .unwrap_or(Err(ReplicateError::RoleChanged))
    }

    fn on_follower_progress(
        &mut self,
        follower: BrokerId,
        epoch: BrokerEpoch,
        progress: Vec<FollowerProgress>,
    ) {
        for FollowerProgress { partition, report } in progress {
            let result = self
                .step(&partition, |replica, cx| replica.on_progress(follower, epoch, report, cx));
            if let Some(Err(error)) = result {
                tracing::warn!(%partition, %follower, %error, "rejected follower progress");
            }
        }
    }

    /// Returns the lag of every follower of the partitions that this broker leads.
    fn follower_lags(&self) -> Vec<FollowerLag> {
        let mut lags = Vec::new();
        for (tp, partition) in self.partitions.iter() {
            let Some(leader) = partition.replica.leader() else { continue };
            let positions = leader.positions();
            for (follower, progress) in leader.followers() {
                let has = progress.log_end().max(positions.log_start);
                let records = u64::try_from(positions.log_end.0 - has.0).unwrap_or(0);
                lags.push(FollowerLag { partition: *tp, follower, records });
            }
        }
        lags
    }

    fn on_bucket_response(
        &mut self,
        tp: &TopicIdPartition,
        content: BucketResponse,
    ) -> Option<Result<(), ReplicateError>> {
        match content {
            BucketResponse::Loaded(loaded) => {
                self.step(tp, |replica, cx| replica.on_loaded(&loaded, cx))
            }
            BucketResponse::Copies(offset, batches) => {
                self.step(tp, |replica, cx| replica.on_bucket_copies(offset, &batches, cx)).map(Ok)
            }
            BucketResponse::Found(offsets) => {
                self.step(tp, |replica, cx| replica.on_found_in_bucket(offsets, cx)).map(Ok)
            }
            BucketResponse::Producers(remote, producers) => {
                // The log may have changed since the download.
                let mut log =
                    self.stored_log(*tp).filter(|log| lacks_producers(&log.facts(), &remote))?;
                log.log_mut().complete_producers(&producers);
                tracing::info!(partition = %tp, "loaded producer state from the bucket");
                self.step(tp, Replica::on_log_changed).map(Ok)
            }
        }
    }

    fn on_corruption_reported(&mut self, reported: &Corruption) {
        let tp = reported.partition;
        let log = self.logs.log_mut(&tp);
        let Some(corruption) = log.and_then(|log| log.confirm_corruption(reported.offset)) else {
            return;
        };
        tracing::error!(
            partition = %tp, %corruption,
            next_readable_offset = corruption.next_offset.map(|offset| offset.0),
            "corrupt records found; the broker copies them from any running replica that has them, \
             and serves all other records. If no replica has them, see \
             docs/tasks/recovery/corrupt-data.md. Replace the disk if this happens again"
        );
        self.effects.push(Effect::CorruptionFound);
        self.step(&tp, Replica::on_log_changed);
    }

    fn on_delete_records(
        &mut self,
        tp: &TopicIdPartition,
        before: Option<Offset>,
        deadline: MonotonicMs,
        response: A,
    ) {
        let error = match self.step(tp, |replica, cx| replica.on_delete_records(before, cx)) {
            Some(Ok(deletion)) => {
                return self.deletions.push(PendingDeletion {
                    partition: *tp,
                    deletion,
                    deadline,
                    response,
                });
            }
            Some(Err(error)) => error.into(),
            None => DeleteRecordsError::UnknownPartition,
        };
        self.respond(response, Outcome::RecordsDeleted(Err(error)));
    }

    /// Responds to the deletions that have a result, or whose deadline has passed.
    fn settle_deletions(&mut self, now: MonotonicMs) {
        let mut at = 0;
        while let Some(pending) = self.deletions.get(at) {
            let result = match self
                .replica(&pending.partition)
                .map(|replica| replica.deletion_result(pending.deletion))
            {
                None => Err(DeleteRecordsError::UnknownPartition),
                Some(Some(result)) => result.map_err(Into::into),
                Some(None) if now >= pending.deadline => Err(DeleteRecordsError::TimedOut),
                Some(None) => {
                    at += 1;
                    continue;
                }
            };
            let response = self.deletions.swap_remove(at).response;
            self.respond(response, Outcome::RecordsDeleted(result));
        }
    }

    fn decide(&mut self, request: u64, index: usize, result: Result<AppendResponse, ProduceError>) {
        if let Some((to, results)) = self.requests.decide(request, index, result) {
            self.respond(to, Outcome::Appended(results));
        }
    }

    fn fail_all(&mut self, failed: &DirectoryFailed) {
        let tps: Vec<_> = self.partitions.keys().copied().collect();
        for tp in tps {
            self.fail_appends(&tp, &failed.clone().into(), |_| true);
        }
    }

    fn on_create(&mut self, logs: Vec<NewLog>, response: A) {
        if self.logs.is_creation_delayed() {
            self.delayed_creations.push((logs, response));
            return;
        }
        let results = logs.into_iter().map(|log| self.create(log)).collect();
        self.respond(response, Outcome::LogsChanged(results));
    }

    fn retry_creations(&mut self) {
        for (logs, response) in std::mem::take(&mut self.delayed_creations) {
            self.on_create(logs, response);
        }
    }

    fn create(&mut self, new: NewLog) -> Result<(), LogSetError> {
        let tp = new.partition;
        match self.logs.create_log(tp, Arc::clone(&new.config.log)) {
            Ok(_) => {}
            Err(LogSetError::Exists) => return self.set_config(tp, new.config),
            Err(error) => return Err(error),
        }
        self.open(tp, Some(&new.config));
        Ok(())
    }

    /// `config` is `None` for a recovered log, until the metadata is applied.
    fn open(&mut self, tp: TopicIdPartition, config: Option<&PartitionConfig>) {
        let settings = self.replica_settings(config);
        let log = self.stored_log(tp).expect("it was just opened");
        let replica = Replica::new(settings, &log, log.log().recovered_high_watermark());
        self.partitions.insert(
            tp,
            Partition {
                replica,
                waiting: Waiting::default(),
                rejections: Rejections::default(),
                acknowledged_end: Offset(0),
            },
        );
        if let Some(log) = self.logs.log(&tp) {
            self.producer_budget.update(log);
        }
        self.effects.push(Effect::Opened { partition: tp });
    }

    fn replica_settings(&self, config: Option<&PartitionConfig>) -> ReplicaSettings {
        let is_cached = config.is_some_and(|config| config.log.write_caching);
        ReplicaSettings {
            broker: self.settings.broker,
            lag_ms_max: self.settings.lag_ms_max,
            durability: if is_cached { Durability::PageCache } else { Durability::Disk },
            tiering: config.map_or(Tiering::Off, |config| config.tiering),
            is_compacted: config.is_some_and(|config| config.log.cleanup.compact),
        }
    }

    /// A replica stays open if its records cannot be set aside.
    fn remove_replicas(&mut self, replicas: &[RemovedReplica]) -> Vec<Result<(), LogSetError>> {
        let mut logs = Vec::new();
        let mut results = Vec::new();
        for replica in replicas {
            let disposal = self.prepare_removal(replica);
            results.push(disposal.map(|disposal| logs.push((replica.partition, disposal))));
        }
        let removed = self.logs.remove_logs(&logs, self.now.wall);
        for (result, removed) in results.iter_mut().filter(|result| result.is_ok()).zip(removed) {
            *result = removed;
        }
        for (tp, _) in &logs {
            if self.logs.log(tp).is_none() {
                self.close(*tp);
            }
        }
        let unknown_is_done = |result| match result {
            Err(LogSetError::Unknown) => Ok(()),
            other => other,
        };
        results.into_iter().map(unknown_is_done).collect()
    }

    fn prepare_removal(&mut self, replica: &RemovedReplica) -> Result<Disposal, LogSetError> {
        let log = self.stored_log(replica.partition).ok_or(LogSetError::Unknown)?;
        let removal = choose_removal(replica.cause, &replica.remote, &log);
        if removal.keeps_uploaded {
            log.logs.set_aside_records(&log.tp, SetAsideReason::Uploaded, log.now)?;
        }
        if matches!(removal.disposal, Disposal::SetAside(_)) {
            log_removal(log.tp, log.facts().start, log.facts().end, removal.disposal);
        }
        Ok(removal.disposal)
    }

    fn close(&mut self, partition: TopicIdPartition) {
        self.effects.push(Effect::Closed { partition });
        self.effects.push(Effect::Peer { partition, event: PeerEvent::Unfollow });
        self.fail_appends(&partition, &ProduceError::Deleted, |_| true);
        self.partitions.remove(&partition);
        self.producer_budget.remove(&partition);
    }

    fn set_config(
        &mut self,
        tp: TopicIdPartition,
        config: PartitionConfig,
    ) -> Result<(), LogSetError> {
        let log = self.logs.log_mut(&tp).ok_or(LogSetError::Unknown)?;
        log.set_config(Arc::clone(&config.log));
        let settings = self.replica_settings(Some(&config));
        self.effects.push(Effect::Configured { partition: tp, config });
        self.step(&tp, |replica, cx| replica.on_settings(settings, cx));
        Ok(())
    }
}

/// The state of one batch after the append.
enum Progress {
    Done(AppendResponse),
    Waits { awaited: Awaited, until: Offset, response: AppendResponse },
}

/// A DeleteRecords request that waits for followers.
#[derive(Debug)]
struct PendingDeletion<A> {
    partition: TopicIdPartition,
    deletion: Deletion,
    deadline: MonotonicMs,
    response: A,
}
