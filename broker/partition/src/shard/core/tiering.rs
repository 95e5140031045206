//! The local log of a tiered partition. It starts at or below the end of the uploaded records, so the two tiers
//! have no gap. The log itself does not know the bucket: its start is the local one.

use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{
    Disposal, LogPart, Now, Offset, Proof, Retention, Tiering, TopicIdPartition,
};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{Disk, Log, ProducerHistory, SetAsideReason, TruncateError};

use super::{ShardCore, lacks_producers};
use crate::shard::command::Effect;
use crate::shard::partition::Partition;
use crate::shard::replica::{PartitionRole, ReplicaAppendError, UploadedBatches};

impl<D: Disk, A> ShardCore<D, A> {
    /// Retention and compaction must not touch this offset and later ones.
    pub(super) fn cleanup_limit(partition: &Partition, log: &Log<D>) -> Offset {
        let waits_for_uploads = match partition.tiering {
            Tiering::Tiered => true,
            // Retention continues on the disk once it has emptied the bucket.
            Tiering::ReadOnly => partition.remote().has_records(),
            Tiering::Off | Tiering::Copied => false,
        };
        match waits_for_uploads && !sabotage::is_on(Sabotage::DeleteBeforeUpload) {
            true => partition.high_watermark().min(
                partition.remote().served().deletable_end(log.log_start()).max(log.log_start()),
            ),
            false => partition.high_watermark(),
        }
    }

    /// Only the leader decides where a log starts, unless the partition is tiered.
    pub(super) fn retention(partition: &Partition) -> Retention {
        let decides = partition.leader().is_some() || sabotage::is_on(Sabotage::RetainOnFollowers);
        match partition.tiering {
            Tiering::Tiered => Retention::Report,
            Tiering::ReadOnly => Retention::Delete,
            Tiering::Off | Tiering::Copied if decides => Retention::Delete,
            Tiering::Off | Tiering::Copied => Retention::Keep,
        }
    }

    pub(super) fn on_delete_locally(&mut self, tp: &TopicIdPartition, before: Offset, now: Now) {
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log_mut(tp))
        else {
            return;
        };
        let before = before
            .min(partition.remote().served().deletable_end(log.log_start()))
            .min(partition.high_watermark())
            .min(log.durable_end());
        let proof = match before <= partition.remote().log_start {
            true => Proof::DeletedByPolicy,
            false => Proof::VerifiedInBucket,
        };
        // After an error, the caller asks again.
        if before > log.log_start()
            && log.remove(LogPart::Before(before), Disposal::Destroy(proof), now.wall).is_ok()
        {
            partition.on_log_start(log.log_start());
            self.effects.push(Effect::LogStartAdvanced { partition: *tp });
            self.report_progress(tp);
        }
    }

    /// The log may have changed since the download from `remote`.
    pub(super) fn on_complete_producers(
        &mut self,
        tp: &TopicIdPartition,
        remote: &RemoteLog,
        producers: &ProducerHistory,
    ) {
        if let Some(log) = self.logs.log_mut(tp).filter(|log| lacks_producers(log, remote)) {
            log.complete_producers(producers);
            tracing::info!(partition = %tp, "loaded producer state from the bucket");
        }
    }

    /// Whether this broker is to lead with a log that does not reach the last uploaded record, or the markers of
    /// its transactions. That happens after a restore, after an unclean election, or with `write.caching`.
    pub(super) fn lacks_uploaded(&self, role: &PartitionRole) -> bool {
        let (Some(partition), Some(log)) =
            (self.partitions.get(&role.partition), self.logs.log(&role.partition))
        else {
            return false;
        };
        let end = role.remote.end;
        let epoch = role.remote.end_epoch;
        let is_new = partition.view().leader_epoch <= role.leader_epoch
            && partition.leader().is_none_or(|leader| leader.epoch() < role.leader_epoch);
        let has_diverged = || match log.reader().epoch_at(Offset(end.0 - 1)) {
            _ if log.log_start() == end || epoch.0 < 0 => false,
            Some(own) => own != epoch,
            // A replica that has copied a compacted log has no epoch before its first batch.
            None => log.reader().epochs().first().is_none_or(|first| first.epoch < epoch),
        };
        let committed_end = if sabotage::is_on(Sabotage::LeadWithoutMarkers) {
            end
        } else {
            role.remote.committed_end()
        };
        role.leader == Some(self.settings.broker)
            && log.log_start() <= end
            && is_new
            && (log.log_end() < committed_end || has_diverged())
            && !sabotage::is_on(Sabotage::IgnoreRemoteEnd)
    }

    /// The bucket wins: consumers have read its records, so their offsets must not be used again. The
    /// partition must have no leader.
    pub(super) fn reset_log(
        &mut self,
        tp: &TopicIdPartition,
        start: Offset,
        now: Now,
    ) -> Result<(), TruncateError> {
        let Some(log) = self.logs.log_mut(tp) else { return Ok(()) };
        let log_start = log.log_start();
        let log_end = log.log_end();
        // The uploaded state of the producers is older than what they have sent, and would reject their next batches.
        let all = LogPart::All { start, expires_producers: true };
        let result = log.remove(all, Disposal::SetAside(SetAsideReason::UncleanElection), now.wall);
        if log.log_start() < log.log_end() {
            return result;
        }
        if log_start < log_end {
            tracing::warn!(partition = %tp, %log_end, "local log is behind the remote log, moved it aside");
        }
        self.renew_partition(tp);
        result
    }

    /// Gives a partition without a leader the positions of its log, and no role.
    pub(super) fn renew_partition(&mut self, tp: &TopicIdPartition) {
        let Some(partition) = self.logs.log(tp).map(|log| self.take_over(log)) else { return };
        let high_watermark = partition.high_watermark();
        let last_stable = partition.positions().last_stable;
        self.partitions.insert(*tp, partition);
        self.effects.push(Effect::HighWatermark { partition: *tp, high_watermark, last_stable });
    }

    /// The replica leads as soon as its log lacks nothing. After a crash before that, it starts again.
    pub(super) fn on_append_uploaded(
        &mut self,
        uploaded: &UploadedBatches,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        let role = self
            .postponed_roles
            .get(&uploaded.partition)
            .filter(|role| role.leader_epoch == uploaded.leader_epoch && !role.is_handover_due);
        let role = role.cloned().ok_or(ReplicaAppendError::NotFollower)?;
        let result = self.append_uploaded(uploaded, &role.remote, now);
        self.renew_partition(&role.partition);
        // It fails only for a deleted log.
        let _ = self.set_role(role, now);
        result
    }

    fn append_uploaded(
        &mut self,
        UploadedBatches { partition: tp, cleaned_end, batches, .. }: &UploadedBatches,
        remote: &RemoteLog,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        let start = remote.first_loaded();
        if let Some(cleaned_end) = cleaned_end {
            // DeleteRecords can move the start into a batch.
            let first = BatchHeader::parse(batches).map_or(start, |header| header.base_offset);
            self.reset_log(tp, start.min(first), now)?;
            self.logs
                .log_mut(tp)
                .ok_or(ReplicaAppendError::NotFollower)?
                .set_cleaned_end(*cleaned_end)?;
        }
        Ok(self.logs.append_batches(tp, batches, now.wall).map(drop)?)
    }

    pub(super) fn retry_roles(&mut self, now: Now) {
        for role in std::mem::take(&mut self.postponed_roles).into_values() {
            // It fails only for a deleted log.
            let _ = self.set_role(role, now);
        }
    }
}

/// Whether a log that continues the uploaded records needs more than their end.
pub(super) fn needs_download(remote: &RemoteLog) -> bool {
    remote.first_loaded() < remote.committed_end()
        && (remote.is_copy || !sabotage::is_on(Sabotage::LeadWithoutMarkers))
}

/// Whether the bucket has the same records as this log. It does if the last records of both have the same epoch.
pub(super) fn is_uploaded<D: Disk>(log: &Log<D>, remote: &RemoteLog) -> bool {
    let last = Offset(log.log_end().0 - 1);
    remote.contains(last) && log.reader().epoch_at(last) == Some(remote.end_epoch)
}

/// Whether a log has records that the bucket should have. It may be their last copy, so it is set aside before its
/// removal, until the broker has found them there.
pub(super) fn has_uploaded_records<D: Disk>(log: &Log<D>, remote: &RemoteLog) -> bool {
    log.log_start().max(remote.log_start) < log.log_end().min(remote.end)
}
