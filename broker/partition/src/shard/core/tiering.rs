//! The local log of a tiered partition. It starts at or below the end of the uploaded records, so the two tiers
//! have no gap. The log itself does not know the bucket: its start is the local one.

use varve_protocol::vocabulary::{Now, Offset, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_storage::{Disk, Log, LogConfig, SetAsideReason, TruncateError};

use super::ShardCore;
use crate::shard::command::Effect;
use crate::shard::partition::Partition;
use crate::shard::replica::PartitionRole;

impl<D: Disk, A> ShardCore<D, A> {
    /// Retention and compaction must not touch this offset and later ones.
    pub(super) fn cleanup_limit(partition: &Partition, log: &Log<D>) -> Offset {
        // Without uploads, retention continues on the disk once it has emptied the bucket.
        let has_ended = |it: &LogConfig| it.is_upload_disabled && !partition.remote().has_records();
        let waits_for_uploads = log.config().is_some_and(|it| it.is_tiered && !has_ended(it));
        match waits_for_uploads && !sabotage::is_on(Sabotage::DeleteBeforeUpload) {
            true => partition
                .high_watermark()
                .min(partition.remote().deletable_end(log.log_start()).max(log.log_start())),
            false => partition.high_watermark(),
        }
    }

    pub(super) fn on_delete_locally(&mut self, tp: &TopicIdPartition, before: Offset) {
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log_mut(tp))
        else {
            return;
        };
        let before = before
            .min(partition.remote().deletable_end(log.log_start()))
            .min(partition.high_watermark())
            .min(log.durable_end());
        // After an error, the caller asks again.
        if before > log.log_start()
            && let Ok(log_start) = log.advance_log_start(before)
        {
            partition.on_log_start(log_start);
            self.effects.push(Effect::LogStartAdvanced { partition: *tp });
            self.report_progress(tp);
        }
    }

    /// Whether this broker is to lead with a log that does not reach the last uploaded record. That happens
    /// after an unclean election, or with `write.caching`.
    pub(super) fn lacks_uploaded(&self, role: &PartitionRole) -> bool {
        let (Some(partition), Some(log)) =
            (self.partitions.get(&role.partition), self.logs.log(&role.partition))
        else {
            return false;
        };
        let (end, epoch) = (role.remote.end, role.remote.end_epoch);
        let is_new = partition.view().leader_epoch <= role.leader_epoch
            && partition.leader().is_none_or(|it| it.epoch() < role.leader_epoch);
        let has_diverged =
            || epoch.0 >= 0 && log.reader().epoch_at(Offset(end.0 - 1)) != Some(epoch);
        role.leader == Some(self.settings.broker)
            && log.log_start() < end
            && is_new
            && (log.log_end() < end || has_diverged())
            && !sabotage::is_on(Sabotage::IgnoreRemoteEnd)
    }

    /// The bucket wins: consumers have read its records, so their offsets must not be used again. The
    /// partition must have no leader.
    pub(super) fn reset_to_remote_end(
        &mut self,
        tp: &TopicIdPartition,
        end: Offset,
        now: Now,
    ) -> Result<(), TruncateError> {
        let Some(log) = self.logs.log_mut(tp) else { return Ok(()) };
        let log_end = log.log_end();
        log.set_aside_from(log.log_start(), SetAsideReason::UncleanElection, now.wall)?;
        log.reset_to(end, now.wall)?;
        tracing::warn!(partition = %tp, %log_end, remote_end = %end, "set aside log that lacks uploaded records, continuing after them");
        let partition = self.take_over(self.logs.log(tp).expect("it was just reset"));
        self.partitions.insert(*tp, partition);
        self.effects.push(Effect::HighWatermark {
            partition: *tp,
            high_watermark: end,
            last_stable: end,
        });
        Ok(())
    }

    pub(super) fn retry_roles(&mut self, now: Now) {
        for role in std::mem::take(&mut self.postponed_roles).into_values() {
            // It fails only for a deleted log.
            let _ = self.set_role(role, now);
        }
    }
}
