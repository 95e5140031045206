//! Replication in a shard: roles, appends from leaders, and the progress of followers.

use bytes::Bytes;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, Disposal, LeaderEpoch, LogPart, Now, Offset, Proof, TopicIdPartition,
};
use varve_replication::{
    FollowerFetch, FollowerStep, LeaderReplica, LeaderResponse, LeaderResponseError, RoleChange,
};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{AppendBatchesError, Disk, Log, LogSetError, SetAsideReason, TruncateError};

use super::ShardCore;
use super::position::fetch_position;
use super::repair::is_damaged;
use super::tiering::{has_uploaded_records, is_uploaded, needs_download};
use super::truncation::truncate;
use crate::shard::command::{Effect, FollowerLag, Outcome, ProduceError};
use crate::shard::partition::Partition;
use crate::shard::replica::{
    DurableProgress, FetchPosition, Fetched, FollowerProgress, IsrResponse, IsrResult,
    PartitionRole, ProposalKind, ProposedIsr, REPAIR_EPOCH, ReplicaAppend, ReplicaAppendError,
};

impl<D: Disk, A> ShardCore<D, A> {
    /// Applies the roles that the metadata assigns to partitions on this broker.
    pub(super) fn on_set_roles(&mut self, roles: Vec<PartitionRole>, response: A, now: Now) {
        let results = roles.into_iter().map(|role| self.set_role(role, now)).collect();
        self.respond(response, Outcome::LogsChanged(results));
    }

    pub(super) fn set_role(&mut self, role: PartitionRole, now: Now) -> Result<(), LogSetError> {
        let tp = role.partition;
        let lacks_uploaded = self.lacks_uploaded(&role);
        if let Some(waited) = self.postponed_roles.remove(&tp).filter(|_| !lacks_uploaded) {
            // If tiering was turned off meanwhile, the offsets of the uploaded records must still not be used again.
            let is_short = self.logs.log(&tp).is_some_and(|log| log.log_end() < waited.remote.end);
            if is_short
                && waited.leader_epoch == role.leader_epoch
                && self.reset_log(&tp, waited.remote.end, now).is_err()
            {
                self.postponed_roles.insert(
                    tp,
                    PartitionRole {
                        remote: RemoteLog::default().starting_at(waited.remote.end),
                        ..role
                    },
                );
                return Ok(());
            }
            self.renew_partition(&tp);
        }
        if lacks_uploaded {
            self.apply_role(PartitionRole { leader: None, ..role.clone() }, now)?;
            // The reset fails if the disk is full, or has failed.
            if needs_download(&role.remote) || self.reset_log(&tp, role.remote.end, now).is_err() {
                if role.is_handover_due {
                    // It has acknowledged nothing in this epoch, and loads nothing until the controller has decided.
                    let PartitionRole { leader_epoch, partition_epoch, .. } = role;
                    let kind = ProposalKind::Handover;
                    self.effects.push(Effect::ProposeIsr(ProposedIsr {
                        partition: tp,
                        leader_epoch,
                        partition_epoch,
                        kind,
                    }));
                }
                self.postponed_roles.insert(tp, role);
                return Ok(());
            }
        }
        self.apply_role(role, now)
    }

    fn apply_role(&mut self, role: PartitionRole, now: Now) -> Result<(), LogSetError> {
        let tp = role.partition;
        let epoch = role.leader_epoch;
        if role.replicas.len() == 1 && role.leader == Some(self.settings.broker) {
            self.skip_lost_offsets(&tp, epoch, now);
        }
        let is_in_sync = role.isr.contains(&self.settings.broker);
        let partition = self.partitions.get_mut(&tp).ok_or(LogSetError::Unknown)?;
        let log = self.logs.log_mut(&tp).ok_or(LogSetError::Unknown)?;
        let was_fetching = partition.is_fetching();
        // With write caching, the log's durable end may be ahead of the one that the replica knows.
        partition.on_durable(log.durable_end());
        let change = partition.on_role(role, now.monotonic);
        match change {
            RoleChange::Stale => return Ok(()),
            RoleChange::Unchanged | RoleChange::NoLeader => {}
            RoleChange::BecameLeader => log.assign_epoch(epoch),
            RoleChange::BecameFollower => {
                if sabotage::is_on(Sabotage::TruncateToHighWatermark) {
                    // Errors are ignored, because only the simulator uses this branch.
                    let disposal = Disposal::Destroy(Proof::NeverCommitted);
                    let _ = truncate(log, partition, partition.high_watermark(), disposal, now);
                }
            }
        }
        if change != RoleChange::Unchanged {
            match fetch_position(partition, log) {
                Some(position) => self.effects.push(Effect::Follow(position)),
                None if was_fetching => self.effects.push(Effect::Unfollow { partition: tp }),
                None => {}
            }
        }
        if matches!(change, RoleChange::BecameFollower | RoleChange::NoLeader) {
            self.respond_to_waiting(&tp, &ProduceError::NotLeader);
        }
        if matches!(change, RoleChange::BecameFollower)
            && sabotage::is_on(Sabotage::CountUnreconciled)
        {
            self.report_progress(&tp);
        }
        if is_in_sync {
            self.logs.clear_doubt(&tp);
        }
        self.confirm_leader_epoch(&tp);
        self.report_log(&tp, now);
        self.effects.push(Effect::RoleChanged { partition: tp });
        self.advance(&tp);
        self.after_isr_change(&tp);
        if self.logs.log(&tp).is_some_and(Log::has_unreadable_range)
            && let Some(high_watermark) = self.high_watermark(&tp)
        {
            // The last stable offset depends on the number of replicas then.
            self.on_high_watermark(&tp, high_watermark);
        }
        Ok(())
    }

    /// The only replica of a partition is about to lead. No other one has what a start has cut.
    fn skip_lost_offsets(&mut self, tp: &TopicIdPartition, epoch: LeaderEpoch, now: Now) {
        let is_waiting = |partition: &Partition| {
            partition.leader().is_none()
                && !partition.has_followers()
                && partition.view().leader_epoch <= epoch
        };
        let is_waiting = self.partitions.get(tp).is_some_and(is_waiting);
        let log = self.logs.log_mut(tp).filter(|_| is_waiting);
        // On a full disk, the log continues where it was cut. Later writes report a failed disk.
        if log.is_some_and(|log| log.skip_lost_offsets(epoch, now.wall) == Ok(true))
            && let Some(log) = self.logs.log(tp)
        {
            let partition = self.take_over(log);
            self.partitions.insert(*tp, partition);
        }
    }

    /// Applies what leaders returned for this broker's fetches.
    pub(super) fn on_replica_append(&mut self, appends: Vec<ReplicaAppend>, response: A, now: Now) {
        let results = appends.into_iter().map(|append| self.replica_append(append, now)).collect();
        self.respond(response, Outcome::ReplicaAppended(results));
    }

    fn replica_append(
        &mut self,
        append: ReplicaAppend,
        now: Now,
    ) -> Result<FetchPosition, ReplicaAppendError> {
        let ReplicaAppend { partition: tp, leader_epoch, fetch_offset, fetched } = append;
        let gone = ReplicaAppendError::NotFollower;
        if leader_epoch == REPAIR_EPOCH {
            // The fetcher gets its next position as an effect.
            self.on_copies(&tp, fetch_offset, fetched, now);
            return Err(gone);
        }
        if fetched.has_changed_offsets() {
            return Err(ReplicaAppendError::CorruptRecords(format!(
                "the offsets of the batches from {fetch_offset} on do not match their checksum"
            )));
        }
        let partition = self.partitions.get_mut(&tp).ok_or(gone.clone())?;
        let log = self.logs.log_mut(&tp).ok_or(gone.clone())?;
        let reader = log.reader();
        let remote = partition.remote().served();
        let is_tiered = partition.tiering.is_tiered();
        let follower = partition.follower_mut().ok_or(gone.clone())?;
        let was_reconciled = follower.is_reconciled();
        let producers = match &fetched {
            Fetched::Records { producers, .. } => producers.clone(),
            _ => Bytes::new(),
        };
        // Before the response confirms the log: the replica could join the ISR without the producers.
        if !producers.is_empty() && follower.epoch() == leader_epoch {
            log.install_producers(&producers, now.wall)?;
        }
        let (mut response, records, cleaned_end) = parse(fetched);
        if let LeaderResponse::Records { log_start, .. } = &mut response
            && *log_start == log.log_end()
            && is_uploaded(log, &remote)
        {
            // The pointer confirms this log, so it stays although the leader has none of its records.
            *log_start = log.log_start();
        }
        let end_of = |epoch| reader.end_offset_for_epoch(epoch);
        match follower.on_leader_response(leader_epoch, fetch_offset, response, end_of) {
            Err(LeaderResponseError::EpochMismatch { .. }) => return Err(gone),
            // The log end has moved since the fetch, by an append or a truncation. Continue from
            // the current end.
            Err(LeaderResponseError::OffsetMismatch { .. }) => {
                return fetch_position(partition, log).ok_or(gone);
            }
            Err(error @ LeaderResponseError::InvalidTruncation { .. }) => {
                return Err(ReplicaAppendError::Rejected(error.to_string()));
            }
            Ok(FollowerStep::TruncateTo(end)) => self.truncate_diverged(&tp, end, now)?,
            Ok(FollowerStep::ResetTo(log_start)) => {
                let log_end = log.log_end();
                if is_tiered {
                    tracing::info!(partition = %tp, %log_end, offset = %log_start, "starting replica after the tiered records");
                } else {
                    tracing::warn!(
                        partition = %tp, %log_end, leader_log_start = %log_start,
                        "discarding log that ends before the leader's log start"
                    );
                }
                let disposal = match has_uploaded_records(log, &remote) {
                    true => Disposal::SetAside(SetAsideReason::Uploaded),
                    false => Disposal::Destroy(Proof::DeletedByPolicy),
                };
                let all = LogPart::All { start: log_start, expires_producers: false };
                self.check_committed_end(&tp, log_start)?;
                self.logs.log_mut(&tp).ok_or(gone.clone())?.remove(all, disposal, now.wall)?;
                let follower = self.partitions.get_mut(&tp).and_then(Partition::follower_mut);
                match follower.ok_or(gone.clone())? {
                    follower if is_tiered => follower.on_reset_unconfirmed(log_start),
                    follower => follower.on_reset_to_leader(log_start),
                }
            }
            Ok(FollowerStep::Append) => {
                check_epochs(&records, leader_epoch)?;
                if let LeaderResponse::Records { high_watermark, .. } = response {
                    self.check_committed_end(&tp, high_watermark)?;
                }
                if self.follow_cleaned_end(&tp, cleaned_end, !was_reconciled, now)? {
                    // Advance the high watermark and the log start even if the append failed. Consumers
                    // can read up to the high watermark, and on a full disk, the deletion frees space.
                    let appended = self.append_fetched(&tp, &records, now);
                    self.advance(&tp);
                    self.follow_log_start(&tp)?;
                    appended?;
                }
            }
        }
        let partition = self.partitions.get(&tp).ok_or(gone.clone())?;
        let log = self.logs.log(&tp).ok_or(gone.clone())?;
        let position = fetch_position(partition, log);
        let is_reconciled = partition.follower().is_some_and(|follower| follower.is_reconciled());
        if is_reconciled && !was_reconciled {
            self.report_progress(&tp);
        }
        self.advance(&tp);
        position.ok_or(gone)
    }

    fn append_fetched(
        &mut self,
        tp: &TopicIdPartition,
        records: &Bytes,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        if records.is_empty() {
            return Ok(());
        }
        self.begin_with(tp, records, now)?;
        let mut result = self.logs.append_batches(tp, records, now.wall);
        if matches!(result, Err(AppendBatchesError::StaleLeaderEpoch { .. }))
            && let (Some(partition), Some(log)) =
                (self.partitions.get_mut(tp), self.logs.log_mut(tp))
        {
            // This broker led an epoch in which it wrote no records. Remove that epoch from the
            // log, because it is newer than the epoch of the fetched records.
            truncate(log, partition, log.log_end(), Disposal::Destroy(Proof::Empty), now)?;
            result = self.logs.append_batches(tp, records, now.wall);
        }
        let partition = self.partitions.get_mut(tp).ok_or(ReplicaAppendError::NotFollower)?;
        let log = self.logs.log(tp).ok_or(ReplicaAppendError::NotFollower)?;
        let follower = partition.follower_mut().ok_or(ReplicaAppendError::NotFollower)?;
        // On a full disk, the log may have only some of the batches.
        follower.on_appended(log.log_end());
        let durable_end = log.durable_end();
        let is_cached = durable_end > follower.positions().durable_end;
        follower.on_durable(durable_end);
        if is_cached {
            // With write caching, no flush follows that would report the progress.
            self.report_progress(tp);
        }
        result.map(|_| ()).map_err(Into::into)
    }

    /// An empty log may have to start within a batch, because DeleteRecords can move the leader's
    /// log start there. Then the log starts with the whole batch. The deleted records are removed
    /// again once the batch is committed here (Kafka's UnexpectedAppendOffsetException).
    fn begin_with(
        &mut self,
        tp: &TopicIdPartition,
        records: &Bytes,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        let (Some(log), Ok(first)) = (self.logs.log_mut(tp), BatchHeader::parse(records)) else {
            return Ok(());
        };
        let log_end = log.log_end();
        let is_within = first.base_offset < log_end && log_end < first.next_offset();
        if log.log_start() == log_end && is_within {
            let all = LogPart::All { start: first.base_offset, expires_producers: false };
            log.remove(all, Disposal::Destroy(Proof::Empty), now.wall)?;
            let follower = self.partitions.get_mut(tp).and_then(Partition::follower_mut);
            let follower = follower.ok_or(ReplicaAppendError::NotFollower)?;
            follower.on_lower_start(first.base_offset);
        }
        Ok(())
    }

    /// Advances the log start to the leader's, as far as the records are committed here, and
    /// reports it to the leader.
    pub(super) fn follow_log_start(
        &mut self,
        tp: &TopicIdPartition,
    ) -> Result<(), ReplicaAppendError> {
        let Some(partition) = self.partitions.get_mut(tp) else { return Ok(()) };
        let now = self.logs.now();
        if let Some(log_start) = partition.pending_log_start()
            && let Some(log) = self.logs.log_mut(tp)
        {
            log.remove(LogPart::Before(log_start), Disposal::Destroy(Proof::DeletedByPolicy), now)?;
            partition.on_log_start(log.log_start());
            self.effects.push(Effect::LogStartAdvanced { partition: *tp });
            self.report_progress(tp);
        }
        Ok(())
    }

    /// Retries [`Self::follow_log_start`] for the partitions where it has failed because of a full
    /// disk.
    pub(super) fn retry_log_starts(&mut self, unsettled: &[TopicIdPartition]) {
        for tp in unsettled {
            // An error is ignored, because the next check tries again.
            let _ = self.follow_log_start(tp);
        }
    }

    /// Processes the progress that a follower reports.
    pub(super) fn on_follower_progress(
        &mut self,
        follower: BrokerId,
        broker_epoch: BrokerEpoch,
        progress: Vec<FollowerProgress>,
        now: Now,
    ) {
        for reported in progress {
            let FollowerProgress {
                partition: tp,
                leader_epoch,
                log_end,
                durable_end,
                log_start,
                compacted_end,
            } = reported;
            let Some(leader) = self.partitions.get_mut(&tp).and_then(Partition::leader_mut) else {
                continue;
            };
            if leader.epoch() != leader_epoch {
                continue;
            }
            let fetch = FollowerFetch { follower, broker_epoch, log_end, durable_end, log_start };
            if let Err(error) = leader.on_fetch(fetch, now.monotonic) {
                tracing::warn!(partition = %tp, %follower, %error, "rejected follower progress");
            }
            leader.on_compacted(follower, compacted_end);
            self.advance(&tp);
        }
    }

    /// Returns the lag of every follower of the partitions that this broker leads.
    pub(super) fn follower_lags(&self) -> Vec<FollowerLag> {
        let mut lags = Vec::new();
        for (tp, partition) in self.partitions.iter() {
            let Some(leader) = partition.leader() else { continue };
            let positions = leader.positions();
            for (follower, progress) in leader.followers() {
                let has = progress.log_end().max(positions.log_start);
                let records = u64::try_from(positions.log_end.0 - has.0).unwrap_or(0);
                lags.push(FollowerLag { partition: *tp, follower, records });
            }
        }
        lags
    }

    /// Processes the controller's decisions on ISR proposals.
    pub(super) fn on_isr_responses(&mut self, responses: Vec<IsrResponse>, now: Now) {
        for IsrResponse { partition: tp, leader_epoch, partition_epoch: asked, verdict } in
            responses
        {
            let Some(partition) = self.partitions.get_mut(&tp) else { continue };
            let Some(leader) = partition.leader_mut() else { continue };
            if leader.epoch() != leader_epoch {
                continue;
            }
            match verdict {
                // Another broker leads now. The metadata will report it soon.
                IsrResult::Committed { isr, .. } if !isr.contains(&self.settings.broker) => {}
                IsrResult::Committed { isr, partition_epoch } => {
                    if partition.on_isr_committed(isr, partition_epoch) {
                        self.effects.push(Effect::RoleChanged { partition: tp });
                    }
                }
                // The controller rejected an older proposal. The current one is still pending, and
                // the replicas that it adds may still be committed.
                IsrResult::Rejected if asked != leader.isr().partition_epoch() => {}
                IsrResult::Rejected => {
                    if leader.may_be_replaced() {
                        self.effects.push(Effect::RoleChanged { partition: tp });
                    }
                    leader.on_isr_rejected(now.monotonic);
                }
                IsrResult::Stale => {}
            }
            self.advance(&tp);
            self.after_isr_change(&tp);
        }
    }

    /// Checks the followers of the partitions that this broker leads. A lagging follower leaves the
    /// ISR.
    pub(super) fn check_followers(&mut self, unsettled: &[TopicIdPartition], now: Now) {
        let leaders = unsettled.iter().filter_map(|tp| self.partitions.get(tp)?.leader());
        let stalled = leaders.flat_map(|leader| leader.stalled_followers(now.monotonic)).collect();
        if std::mem::replace(&mut self.stalled_followers, stalled) != self.stalled_followers {
            self.effects
                .push(Effect::FollowersStalled(self.stalled_followers.iter().copied().collect()));
        }
        for tp in unsettled {
            let partition = self.partitions.get_mut(tp);
            let partition = partition.filter(|partition| partition.has_followers());
            if partition.is_some_and(|partition| partition.on_tick(now.monotonic)) {
                self.advance(tp);
            }
        }
    }

    /// Repeats the progress reports of the followers that are not in the ISR. The leader may not
    /// have known about this replica when it received the first report. If nothing is written, no
    /// other event triggers a report.
    pub(super) fn repeat_progress(&mut self, unsettled: &[TopicIdPartition]) {
        let broker = self.settings.broker;
        for tp in unsettled {
            let partition = self.partitions.get(tp);
            if partition.is_some_and(|partition| !partition.is_in_sync(broker)) {
                self.report_progress(tp);
            }
        }
    }

    /// Reports to the leader what this follower has made durable. A damaged follower
    /// reports only while it is in the ISR, so that it does not rejoin. A follower that has
    /// reached the start of the leader's epoch first stores that epoch as confirmed.
    pub(super) fn report_progress(&mut self, tp: &TopicIdPartition) {
        let Some(partition) = self.partitions.get(tp) else { return };
        let Some(follower) = partition.follower() else { return };
        if !partition.is_in_sync(self.settings.broker)
            && self.logs.log(tp).is_some_and(|log| is_damaged(partition, log))
        {
            return;
        }
        if !follower.is_reconciled() && !sabotage::is_on(Sabotage::CountUnreconciled) {
            return;
        }
        let positions = follower.positions();
        let epoch_start = follower.epoch_start();
        if positions.durable_end >= epoch_start
            && let Some(epoch) = partition.candidacy.epoch_to_confirm(follower.epoch())
            && !self.logs.confirm_epoch(tp, epoch, epoch_start)
        {
            return;
        }
        let progress = FollowerProgress {
            partition: *tp,
            leader_epoch: follower.epoch(),
            log_end: positions.log_end,
            durable_end: positions.durable_end,
            log_start: positions.log_start,
            compacted_end: self.logs.log(tp).map_or(Offset(0), Log::compacted_end),
        };
        let progress = DurableProgress { leader: follower.leader(), progress };
        self.effects.push(Effect::FollowerDurable(progress));
    }

    /// Fails waiting appends at once if the ISR has become too small to acknowledge them.
    fn after_isr_change(&mut self, tp: &TopicIdPartition) {
        let leader = self.partitions.get(tp).and_then(Partition::leader);
        // A pending proposal does not count, because the controller may still reject it.
        let is_short =
            |leader: &LeaderReplica| !leader.isr().is_pending() && leader.is_under_min_in_sync();
        if leader.is_some_and(is_short) {
            self.respond_to_waiting(tp, &ProduceError::NotEnoughReplicasAfterAppend);
        }
    }

    /// Fails all appends that wait for the high watermark of a partition.
    pub(super) fn respond_to_waiting(&mut self, tp: &TopicIdPartition, error: &ProduceError) {
        while let Some(partition) = self.partitions.get_mut(tp)
            && let Some(waiting) = partition.waiting.pop()
        {
            self.decide(waiting.request, waiting.index, Err(error.clone()));
        }
    }
}

/// Rejects batches of a later epoch than that of their leader. No CRC covers the epoch, and the log
/// rejects only those that go back.
fn check_epochs(mut records: &[u8], leader_epoch: LeaderEpoch) -> Result<(), ReplicaAppendError> {
    while let Ok(header) = BatchHeader::parse(records) {
        let found = header.partition_leader_epoch;
        let offset = header.base_offset;
        if found > leader_epoch {
            return Err(ReplicaAppendError::CorruptRecords(format!(
                "the batch at offset {offset} has epoch {found}, but the leader has {leader_epoch}"
            )));
        }
        records = records.get(header.size()..).unwrap_or_default();
    }
    Ok(())
}

/// Splits a response into its positions, its records and the leader's cleaned end.
fn parse(fetched: Fetched) -> (LeaderResponse, Bytes, Offset) {
    match fetched {
        Fetched::Records {
            records, high_watermark, log_start, epoch_start, cleaned_end, ..
        } => (
            LeaderResponse::Records { high_watermark, log_start, epoch_start },
            records,
            cleaned_end,
        ),
        Fetched::Diverging { epoch, end_offset } => {
            (LeaderResponse::Diverging { epoch, end_offset }, Bytes::new(), Offset(0))
        }
        Fetched::OutOfRange { log_start } => {
            (LeaderResponse::OutOfRange { log_start }, Bytes::new(), Offset(0))
        }
    }
}

impl From<AppendBatchesError> for ReplicaAppendError {
    fn from(error: AppendBatchesError) -> Self {
        match error {
            AppendBatchesError::UnknownPartition => Self::NotFollower,
            AppendBatchesError::DiskFull | AppendBatchesError::SpaceLow => Self::DiskFull,
            AppendBatchesError::DirectoryFailed(failed) => failed.into(),
            corrupt @ AppendBatchesError::Batch { source: BatchError::Crc { .. }, .. } => {
                Self::CorruptRecords(corrupt.to_string())
            }
            other => Self::Rejected(other.to_string()),
        }
    }
}

impl From<TruncateError> for ReplicaAppendError {
    fn from(error: TruncateError) -> Self {
        match error {
            TruncateError::DiskFull => Self::DiskFull,
            TruncateError::DirectoryFailed(failed) => failed.into(),
            other => Self::Rejected(other.to_string()),
        }
    }
}
