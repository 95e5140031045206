//! The state machine of a log shard: its logs, their partitions, and the requests that wait for
//! them.
//!
//! Inputs are `on_*` methods that take the time as an argument. `poll_*` methods return work for
//! other threads. The owner drains the effects. Only the deletion of logs blocks, as documented in
//! the storage crate. So a simulator can step the core over a simulated disk.
//!
//! ```text
//! on_command(Append) ─► log append ─► partition.on_appended ──┐
//! poll_flush ─► FlushJob ─► on_flushed ─► on_durable ─────────┴─► high watermark ─► responses
//! ```

mod cleaning;
mod deletions;
mod elections;
mod pending_deletion;
mod position;
mod removal;
mod repair;
mod replicas;
mod tiering;
mod truncation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pending_deletion::PendingDeletion;
use varve_metadata::topic_config::PartitionConfig;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{
    Acks, BrokerId, Disposal, LeaderEpoch, LogPart, MonotonicMs, Now, Offset, Proof,
    TopicIdPartition,
};
use varve_replication::{Effect as ReplicaEffect, IsrProposal, LeaderReplica};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{
    AppendError, AppendOrigin, DirectoryFailed, Disk, FlushDone, FlushJob, Log, LogReader,
    LogSetError, LogShard, MaintenanceDone, MaintenanceJob, TrackedMap,
};

use super::command::{AppendItem, AppendResponse, Command, Effect, NewLog, Outcome, ProduceError};
use super::replica::{ProposalKind, ProposedIsr, RoleView};
use super::requests::Requests;
use crate::shard::partition::{Partition, RecoveredLog, WaitingAppend, is_retriable};
use crate::shard::replica::PartitionRole;

/// The interval between two checks for lagging followers.
const FOLLOWERS_CHECK_MS: i64 = 500;
/// The interval at which a follower outside the ISR repeats its progress report.
const PROGRESS_REPEAT_MS: i64 = 1_000;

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
    requests: Requests<A>,
    /// Bounded by the requests that are in progress.
    deletions: Vec<PendingDeletion<A>>,
    /// Leaderships that wait until the log continues the uploaded records.
    postponed_roles: BTreeMap<TopicIdPartition, PartitionRole>,
    effects: Vec<Effect<A>>,
    followers_checked_at: Option<MonotonicMs>,
    progress_repeated_at: Option<MonotonicMs>,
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
    pub fn new(settings: CoreSettings, logs: LogShard<D>) -> Self {
        let mut core = Self {
            settings,
            partitions: TrackedMap::default(),
            unsettled: BTreeSet::new(),
            unmaintained: BTreeSet::new(),
            requests: Requests::default(),
            deletions: Vec::new(),
            postponed_roles: BTreeMap::new(),
            effects: Vec::new(),
            followers_checked_at: None,
            progress_repeated_at: None,
            stalled_followers: BTreeSet::new(),
            logs,
        };
        let opened: Vec<_> =
            core.logs.logs().map(|log| (log.partition(), core.take_over(log))).collect();
        for (tp, partition) in opened {
            core.partitions.insert(tp, partition);
            core.effects.push(Effect::Opened { partition: tp });
        }
        core
    }

    fn take_over(&self, log: &Log<D>) -> Partition {
        let newest_epoch = log.latest_epoch().map(|latest| latest.epoch).max(log.confirmed_epoch());
        let recovered = RecoveredLog {
            newest_epoch: newest_epoch.unwrap_or(LeaderEpoch(-1)),
            log_start: log.log_start(),
            high_watermark: log.recovered_high_watermark(),
            durable_end: log.durable_end(),
            log_end: log.log_end(),
        };
        let CoreSettings { broker, lag_ms_max } = self.settings;
        let config = log.config().map(Arc::as_ref);
        let mut partition = Partition::new(broker, lag_ms_max, config, recovered);
        if let Some(earlier) = self.partitions.get(&log.partition()) {
            partition.tiering = earlier.tiering;
        }
        partition.on_first_unstable(first_unstable(&partition, log, partition.high_watermark()));
        partition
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
        Some(PartitionConfig { log, tiering: self.partitions.get(partition)?.tiering })
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> + '_ {
        self.partitions.keys().copied()
    }

    /// Returns the state of a partition.
    pub(crate) fn partition(&self, partition: &TopicIdPartition) -> Option<&Partition> {
        self.partitions.get(partition)
    }

    /// Returns this broker's role for a partition.
    pub(crate) fn role(&self, partition: &TopicIdPartition) -> Option<RoleView> {
        Some(self.partitions.get(partition)?.view())
    }

    pub fn high_watermark(&self, partition: &TopicIdPartition) -> Option<Offset> {
        Some(self.partitions.get(partition)?.high_watermark())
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
        match command {
            Command::Append { items, origin, acks, deadline, response } => {
                self.on_append(items, origin, acks, deadline, response, now);
            }
            Command::NoteRejection { partition, header, error } => {
                self.on_rejected(&partition, &header, &error, now);
            }
            Command::Create { logs, response } => {
                let results = logs.into_iter().map(|log| self.create(log)).collect();
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::Delete { replicas, response } => {
                let results = self.remove_replicas(&replicas, now);
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::ReportMissing { partitions, response } => {
                // A power failure can remove a log without records. Damage can remove one whose
                // first records are too new for the checkpoint. Both look the same.
                let raised = self.logs.raise_doubt(&partitions, varve_storage::Doubt::TornEnd);
                self.respond(response, Outcome::LogsChanged(vec![raised; partitions.len()]));
            }
            Command::ReportComplete => self.logs.clear_shard_doubt(),
            Command::SetConfig { configs, response } => {
                let change = |(tp, config)| self.set_config(tp, config);
                let results = configs.into_iter().map(change).collect();
                self.respond(response, Outcome::LogsChanged(results));
            }
            Command::DeleteRecords { partition, before, deadline, response } => {
                self.on_delete_records(&partition, before, deadline, response, now);
            }
            Command::AllowRetention { partition, before } => {
                if let Some(log) = self.logs.log_mut(&partition) {
                    let disposal = Disposal::Destroy(Proof::VerifiedInBucket);
                    // After an error, the caller asks again.
                    let _ = log.remove(LogPart::Expired { before }, disposal, now.wall);
                }
            }
            Command::DeleteLocally { partition, before } => {
                self.on_delete_locally(&partition, before, now)
            }
            Command::CompleteProducers { partition, remote, producers } => {
                self.on_complete_producers(&partition, &remote, &producers);
            }
            Command::AppendUploaded { uploaded, response } => {
                let result = self.on_append_uploaded(&uploaded, now);
                self.respond(response, Outcome::UploadedAppended(result));
            }
            Command::DescribeRepairs { response } => {
                self.respond(response, Outcome::WantedCopies(self.wanted_copies()));
            }
            Command::AddCopies { partition, offset, batches } => {
                // Unusable batches leave the repair as it is.
                _ = self.logs.log_mut(&partition).map(|log| log.add_copies(offset, &batches));
            }
            Command::DescribeProducers { partition, response } => {
                let producers = self.logs.log(&partition).map(varve_storage::Log::producers);
                self.respond(response, Outcome::Producers(producers));
            }
            Command::SetRoles { roles, response } => self.on_set_roles(roles, response, now),
            Command::ReplicaAppend { appends, response } => {
                self.on_replica_append(appends, response, now);
            }
            Command::FollowerProgress { follower, broker_epoch, progress } => {
                self.on_follower_progress(follower, broker_epoch, progress, now);
            }
            Command::DescribeFollowers { response } => {
                let lags = self.follower_lags();
                self.respond(response, Outcome::Followers(lags));
            }
            Command::ReportCorruption { corruption } => {
                self.on_corruption_reported(&corruption, now)
            }
            Command::IsrResponses { responses } => self.on_isr_responses(responses, now),
        }
        self.settle_deletions(now.monotonic);
    }

    /// Returns a job that makes all appends since the last flush durable. `None` while another
    /// flush is running.
    pub fn poll_flush(&mut self) -> Option<FlushJob<D>> {
        self.logs.take_flush()
    }

    /// Whether a flush is running.
    pub(crate) fn is_flush_in_flight(&self) -> bool {
        self.logs.is_flush_in_flight()
    }

    /// Processes the result of a flush.
    pub fn on_flushed(&mut self, done: FlushDone) {
        match self.logs.finish_flush(done) {
            Ok(durable) => {
                for (tp, durable_end) in durable {
                    if let Some(partition) = self.partitions.get_mut(&tp) {
                        partition.on_durable(durable_end);
                        // An error marks the log directory as failed. Later operations report it.
                        let _ = self.follow_log_start(&tp);
                        self.confirm_leader_epoch(&tp);
                        self.report_progress(&tp);
                        self.advance(&tp);
                    }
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

    /// Returns maintenance jobs, which run outside the append path. Call this about once a second.
    pub fn poll_maintenance(&mut self, now: Now) -> Vec<MaintenanceJob<D>> {
        self.note_changes();
        let mut changed = std::mem::take(&mut self.unmaintained);
        for tp in self.logs.take_rewritten_logs() {
            self.report_progress(&tp);
            changed.insert(tp);
        }
        for tp in &changed {
            if let (Some(partition), Some(log)) = (self.partitions.get(tp), self.logs.log_mut(tp)) {
                log.set_cleanup(Self::cleanup_limit(partition, log), Self::retention(partition));
                log.note_high_watermark(partition.high_watermark());
            }
            self.advance_cleaned_end(tp);
        }
        let jobs = self.logs.maintain(now.wall);
        changed.extend(self.logs.logs_with_new_start());
        for tp in &changed {
            let Some(log_start) = self.logs.log(tp).map(Log::log_start) else { continue };
            let is_behind = |partition: &Partition| partition.positions().log_start < log_start;
            // A partition that is borrowed without need would be visited again next time.
            if self.partitions.get(tp).is_some_and(is_behind)
                && let Some(partition) = self.partitions.get_mut(tp)
            {
                partition.on_log_start(log_start);
                self.effects.push(Effect::LogStartAdvanced { partition: *tp });
                // Followers of tiered partitions apply retention by themselves.
                self.report_progress(tp);
            }
        }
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
        self.logs.finish_maintenance(done)?;
        // A repair that waited for the next tick would copy only two responses in a second.
        for tp in Vec::from_iter(self.logs.damaged_logs().copied()) {
            self.repair(&tp, now);
        }
        Ok(())
    }

    /// Advances the clock. Requests whose deadline has passed get a response.
    pub(crate) fn on_tick(&mut self, now: Now) {
        for (to, results) in self.requests.take_expired(now.monotonic) {
            self.respond(to, Outcome::Appended(results));
        }
        self.settle_deletions(now.monotonic);
        let is_due = |last: Option<MonotonicMs>, interval_ms: i64| {
            last.is_none_or(|last| now.monotonic - last >= interval_ms)
        };
        if is_due(self.followers_checked_at, FOLLOWERS_CHECK_MS) {
            self.followers_checked_at = Some(now.monotonic);
            let unsettled = self.unsettled();
            self.check_followers(&unsettled, now);
            self.retry_log_starts(&unsettled);
            self.retry_roles(now);
            for tp in &unsettled {
                self.report_log(tp, now);
            }
            self.repair_all(&unsettled, now);
        }
        if is_due(self.progress_repeated_at, PROGRESS_REPEAT_MS) {
            self.progress_repeated_at = Some(now.monotonic);
            let unsettled = self.unsettled();
            self.repeat_progress(&unsettled);
        }
    }

    /// Returns the partitions for which the periodic checks may have something to do. Only
    /// partitions that have changed, or that were in the last result, can be among them.
    pub(super) fn unsettled(&mut self) -> Vec<TopicIdPartition> {
        self.note_changes();
        let partitions = &self.partitions;
        let broker = self.settings.broker;
        let is_unsettled = |tp: &TopicIdPartition| {
            partitions.get(tp).is_some_and(|partition| !partition.is_settled(broker))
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
        acks: Acks,
        deadline: MonotonicMs,
        response: A,
        now: Now,
    ) {
        let request = self.requests.open(items.len(), deadline, response);
        for (index, item) in items.into_iter().enumerate() {
            let tp = item.partition;
            let header = item.batch.header;
            let result = self.append(item, origin, acks, now);
            if origin == AppendOrigin::Client
                && let Err(error) = &result
            {
                self.on_rejected(&tp, &header, error, now);
            }
            match result {
                Ok(Progress::Done(appended)) => self.decide(request, index, Ok(appended)),
                Ok(Progress::Waits { partition, until, response }) => {
                    let waiting = WaitingAppend { until, request, index, response };
                    let partition = self.partitions.get_mut(&partition);
                    partition.expect("it was just appended to").waiting.push(waiting);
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
        error: &ProduceError,
        now: Now,
    ) {
        if !header.has_producer() {
            return;
        }
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log(tp)) else {
            return;
        };
        if is_retriable(error) {
            let is_next = log.continues_producer(header);
            partition.rejections.on_rejected(header, is_next, error, now.monotonic);
        } else {
            partition.rejections.on_handled(header, now.monotonic);
        }
    }

    fn append(
        &mut self,
        item: AppendItem,
        origin: AppendOrigin,
        acks: Acks,
        now: Now,
    ) -> Result<Progress, ProduceError> {
        let AppendItem { partition: tp, batch, epoch, transaction } = item;
        let partition = self.partitions.get_mut(&tp).ok_or(AppendError::UnknownPartition)?;
        let leader = partition.leader().ok_or(ProduceError::NotLeader)?;
        if epoch.is_some_and(|epoch| epoch != leader.epoch()) {
            return Err(ProduceError::NotLeader);
        }
        let may_be_duplicated =
            origin == AppendOrigin::Client && acks != Acks::None && !batch.header.has_producer();
        if may_be_duplicated && leader.pauses_appends(now.monotonic) {
            return Err(ProduceError::NotLeader);
        }
        let acks = if acks == Acks::Leader && leader.is_handing_over() { Acks::All } else { acks };
        if acks == Acks::All && leader.is_under_min_in_sync() {
            return Err(ProduceError::NotEnoughReplicas);
        }
        let leader_epoch = leader.epoch();
        let remote = partition.remote();
        if remote.has_records()
            && batch.header.has_producer()
            && self.logs.log(&tp).is_some_and(|log| lacks_producers(log, remote))
        {
            // Another replica may know them, and the bucket may be unavailable.
            self.leave_isr(&tp, now);
            return Err(ProduceError::LoadingProducers);
        }
        if let Some(error) = partition.rejections.error_for(&batch.header, now.monotonic)
            && !self.logs.log(&tp).is_some_and(|log| log.continues_producer(&batch.header))
        {
            return Err(error.clone());
        }
        let appended =
            self.logs.append(&tp, &batch, leader_epoch, origin, transaction, now.wall)?;
        let log_end = self.logs.log(&tp).expect("it was just appended to").log_end();
        partition.rejections.on_handled(&batch.header, now.monotonic);
        partition.leader_mut().expect("it leads the partition").on_appended(log_end, now.monotonic);
        let until = appended.last_offset + 1;
        let is_committed = partition.high_watermark() >= until;
        if partition.has_followers() && !appended.duplicate {
            self.effects.push(Effect::Appended { partition: tp });
        }
        self.advance(&tp);
        let response = AppendResponse {
            base_offset: appended.base_offset,
            log_append_time: appended.log_append_time,
            log_start: appended.log_start,
        };
        let is_sabotaged = sabotage::is_on(Sabotage::AcknowledgeBeforeReplicating);
        if acks != Acks::All || is_committed || is_sabotaged {
            return Ok(Progress::Done(response));
        }
        Ok(Progress::Waits { partition: tp, until, response })
    }

    /// Performs the effects of a partition's replica: processes a new high watermark, and forwards
    /// ISR proposals.
    fn advance(&mut self, tp: &TopicIdPartition) {
        while let Some(partition) = self.partitions.get_mut(tp)
            && let Some(effect) = partition.poll_effect()
        {
            let (kind, partition_epoch) = match effect {
                ReplicaEffect::AdvanceHighWatermark(high_watermark) => {
                    self.on_high_watermark(tp, high_watermark);
                    continue;
                }
                ReplicaEffect::ProposeIsr(IsrProposal { isr, partition_epoch }) => {
                    (ProposalKind::Isr(isr), partition_epoch)
                }
                ReplicaEffect::HandOver { partition_epoch } => {
                    (ProposalKind::Handover, partition_epoch)
                }
            };
            let RoleView { leader_epoch, may_be_replaced, .. } = partition.view();
            if may_be_replaced {
                self.effects.push(Effect::RoleChanged { partition: *tp });
            }
            let proposal = ProposedIsr { partition: *tp, leader_epoch, partition_epoch, kind };
            self.effects.push(Effect::ProposeIsr(proposal));
        }
    }

    /// Publishes a new high watermark and the last stable offset, and responds to the appends that
    /// waited.
    fn on_high_watermark(&mut self, tp: &TopicIdPartition, high_watermark: Offset) {
        let Some(partition) = self.partitions.get_mut(tp) else { return };
        if let Some(log) = self.logs.log(tp) {
            partition.on_first_unstable(first_unstable(partition, log, high_watermark));
        }
        // The replica may have advanced further already. Then another effect follows.
        let last_stable = partition.positions().last_stable.min(high_watermark);
        self.effects.push(Effect::HighWatermark { partition: *tp, high_watermark, last_stable });
        self.acknowledge_reached(tp, high_watermark);
    }

    fn acknowledge_reached(&mut self, tp: &TopicIdPartition, high_watermark: Offset) {
        while let Some(partition) = self.partitions.get_mut(tp)
            && let Some(reached) = partition.waiting.pop_reached(high_watermark)
        {
            let is_short = partition.leader().is_some_and(LeaderReplica::is_under_min_in_sync);
            let result = match is_short {
                true => Err(ProduceError::NotEnoughReplicasAfterAppend),
                false => Ok(reached.response),
            };
            self.decide(reached.request, reached.index, result);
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
            self.respond_to_waiting(&tp, &failed.clone().into());
        }
    }

    fn create(&mut self, new: NewLog) -> Result<(), LogSetError> {
        let tp = new.partition;
        match self.logs.create_log(tp, Arc::clone(&new.config.log)) {
            Ok(_) => {}
            Err(LogSetError::Exists) => return self.set_config(tp, new.config),
            Err(error) => return Err(error),
        }
        let mut partition = self.take_over(self.logs.log(&tp).expect("it was just made"));
        partition.tiering = new.config.tiering;
        self.partitions.insert(tp, partition);
        self.effects.push(Effect::Opened { partition: tp });
        Ok(())
    }

    fn set_config(
        &mut self,
        tp: TopicIdPartition,
        config: PartitionConfig,
    ) -> Result<(), LogSetError> {
        let log = self.logs.log_mut(&tp).ok_or(LogSetError::Unknown)?;
        log.set_config(Arc::clone(&config.log));
        if let Some(partition) = self.partitions.get_mut(&tp) {
            partition.on_config(&config.log);
            partition.tiering = config.tiering;
        }
        self.effects.push(Effect::Configured { partition: tp, config });
        self.advance(&tp);
        Ok(())
    }
}

/// Whether the log could take the retry of an uploaded batch for a new one.
fn lacks_producers<D: Disk>(log: &Log<D>, remote: &RemoteLog) -> bool {
    remote.completes_producers(log.producers_start(), log.log_start())
        && !sabotage::is_on(Sabotage::StartWithoutProducers)
}

/// The limit for the last stable offset. An unreadable range may hide an open transaction, so the
/// offset waits for the repair. The only replica cannot wait. Its reads fail within that range.
fn first_unstable<D: Disk>(
    partition: &Partition,
    log: &Log<D>,
    high_watermark: Offset,
) -> Option<Offset> {
    let open = log.first_unstable_offset(high_watermark);
    let Some(unknown) = log.transactions_unknown_from() else { return open };
    let first =
        open.into_iter().chain((partition.replicas().len() != 1).then_some(unknown)).min()?;
    // Uploaded records are stable, and reads that depend on the unreadable range go to the bucket.
    // All other reads need the markers in this log.
    let remote = partition.remote().served();
    Some(if high_watermark >= remote.committed_end() { first.max(remote.end) } else { first })
}

/// The state of one batch after the append.
enum Progress {
    Done(AppendResponse),
    Waits { partition: TopicIdPartition, until: Offset, response: AppendResponse },
}
