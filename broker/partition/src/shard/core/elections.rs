//! A replica's part in elections: it reports its log, and gives up records only if the election
//! allows it.

use varve_protocol::vocabulary::{Disposal, Now, Offset, Proof, TopicIdPartition};
use varve_replication::{Divergence, LogReport, choose_divergence};
use varve_storage::{Disk, Doubt, LogSetError, SetAsideReason};

use super::ShardCore;
use super::truncation::truncate;
use crate::shard::command::Effect;
use crate::shard::partition::{Partition, StoredLog};
use crate::shard::replica::{ProposalKind, ProposedIsr, ReplicaAppendError};

impl<D: Disk, A> ShardCore<D, A> {
    /// Reports the log to the controller, if an election needs it. Returns whether it did. The
    /// controller keeps reports only in memory, so the periodic checks repeat this.
    pub(super) fn report_log(&mut self, tp: &TopicIdPartition, now: Now) -> bool {
        let (Some(report), Some(view)) = (self.log_report(tp, now), self.role(tp)) else {
            return false;
        };
        if let Some(repair) =
            self.partitions.get_mut(tp).and_then(|partition| partition.repair.as_mut())
        {
            repair.reported_end = Some(report.end.offset);
        }
        self.effects.push(Effect::ProposeIsr(ProposedIsr {
            partition: *tp,
            leader_epoch: view.leader_epoch,
            partition_epoch: view.partition_epoch,
            kind: ProposalKind::Report(report),
        }));
        true
    }

    fn log_report(&self, tp: &TopicIdPartition, now: Now) -> Option<LogReport> {
        let partition =
            self.partitions.get(tp).filter(|partition| partition.candidacy.is_election_due())?;
        let log = self.logs.log(tp)?;
        // No other replica may have the uncommitted records that this one cannot read.
        let unreadable = log.first_unreadable(partition.high_watermark());
        let stored = StoredLog {
            epochs: log.reader().epochs(),
            confirmed_epoch: log.confirmed_epoch(),
            start: log.log_start(),
            end: unreadable.unwrap_or(log.log_end()),
            is_end_unreadable: unreadable.is_some(),
            doubt: log.doubt(),
        };
        partition.candidacy.report(&stored, now.monotonic)
    }

    /// An eligible replica had all committed records. If it lacks some, its disk is an old copy.
    pub(super) fn check_committed_end(
        &mut self,
        tp: &TopicIdPartition,
        committed_end: Offset,
    ) -> Result<(), ReplicaAppendError> {
        if self.partitions.get(tp).is_some_and(|partition| partition.candidacy.is_unverified())
            && let Some(log) = self.logs.log(tp)
            && log.log_end() < committed_end
            && log.doubt() < Some(Doubt::Damaged)
        {
            tracing::warn!(
                partition = %tp, log_end = %log.log_end(), %committed_end,
                "log lacks committed records and may be an old copy, it is in doubt until it is in sync"
            );
            self.mark_damaged(tp)?;
        }
        Ok(())
    }

    /// Keeps a follower from leading alone until it is in sync again. Durable on return.
    pub(super) fn mark_damaged(&mut self, tp: &TopicIdPartition) -> Result<(), ReplicaAppendError> {
        self.logs.raise_doubt(&[*tp], Doubt::Damaged).map_err(|error| match error {
            LogSetError::DirectoryFailed(failed) => failed.into(),
            _ => ReplicaAppendError::DiskFull,
        })
    }

    /// Lets a leader commit records once it has stored its epoch as confirmed.
    pub(super) fn confirm_leader_epoch(&mut self, tp: &TopicIdPartition) {
        let partition = self
            .partitions
            .get_mut(tp)
            .filter(|partition| partition.candidacy.undecided().is_none());
        let leader = partition.and_then(Partition::leader_mut);
        if let Some(leader) = leader.filter(|leader| leader.is_epoch_unconfirmed())
            && self.logs.confirm_epoch(tp, leader.epoch(), leader.epoch_start())
        {
            leader.on_epoch_confirmed();
        }
    }

    /// Removes the records from `end` on, which the leader does not have.
    pub(super) fn truncate_diverged(
        &mut self,
        tp: &TopicIdPartition,
        end: Offset,
        now: Now,
    ) -> Result<(), ReplicaAppendError> {
        if self.report_log(tp, now) {
            return Err(ReplicaAppendError::ElectionPending);
        }
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log_mut(tp))
        else {
            return Err(ReplicaAppendError::NotFollower);
        };
        let log_end = log.log_end();
        let high_watermark = partition.high_watermark();
        let state = partition.candidacy.state(log.doubt());
        let recovery = partition.candidacy.recovery();
        let epoch = log.reader().epoch_at(end);
        match choose_divergence(epoch, end < high_watermark, state, recovery) {
            Divergence::Keep => return Err(ReplicaAppendError::LeaderLacksRecords(end)),
            Divergence::Truncate => {
                truncate(log, partition, end, Disposal::Destroy(Proof::NeverCommitted), now)?;
                tracing::info!(
                    partition = %tp, offset = %end, %log_end,
                    "truncating uncommitted records of an earlier leader"
                );
            }
            Divergence::SetAside => {
                let reason = match log.doubt() {
                    Some(_) => SetAsideReason::Doubt,
                    None => SetAsideReason::UncleanElection,
                };
                truncate(log, partition, end, Disposal::SetAside(reason), now)?;
                tracing::warn!(
                    partition = %tp, offset = %end, %log_end, %high_watermark,
                    "set aside records that the leader does not have and that may have been \
                     acknowledged; varve storage set-aside lists them"
                );
            }
        }
        Ok(())
    }
}
