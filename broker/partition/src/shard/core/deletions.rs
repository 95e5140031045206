//! DeleteRecords: the leader advances its log start, and responds once all in-sync replicas have
//! done the same. So no later leader returns deleted records.

use varve_protocol::vocabulary::{
    Disposal, LeaderEpoch, LogPart, MonotonicMs, Now, Offset, Proof, TopicIdPartition,
};
use varve_replication::LeaderReplica;
use varve_storage::Disk;

use super::ShardCore;
use super::pending_deletion::PendingDeletion;
use crate::shard::command::{DeleteRecordsError, Effect, Outcome};

impl<D: Disk, A> ShardCore<D, A> {
    pub(super) fn on_delete_records(
        &mut self,
        tp: &TopicIdPartition,
        before: Option<Offset>,
        deadline: MonotonicMs,
        response: A,
        now: Now,
    ) {
        match self.delete_records(tp, before, now) {
            Ok((leader_epoch, log_start)) => {
                let partition = *tp;
                self.effects.push(Effect::LogStartAdvanced { partition });
                let deletion =
                    PendingDeletion { partition, leader_epoch, log_start, deadline, response };
                self.deletions.push(deletion);
            }
            Err(error) => self.respond(response, Outcome::RecordsDeleted(Err(error))),
        }
    }

    fn delete_records(
        &mut self,
        tp: &TopicIdPartition,
        before: Option<Offset>,
        now: Now,
    ) -> Result<(LeaderEpoch, Offset), DeleteRecordsError> {
        let unknown = DeleteRecordsError::UnknownPartition;
        let partition = self.partitions.get_mut(tp).ok_or(unknown.clone())?;
        let epoch = partition.leader().map(LeaderReplica::epoch);
        let epoch = epoch.ok_or(DeleteRecordsError::NotLeader)?;
        let high_watermark = partition.high_watermark();
        let offset = before.unwrap_or(high_watermark);
        if offset > high_watermark {
            return Err(DeleteRecordsError::OutOfRange { offset, high_watermark });
        }
        let log = self.logs.log_mut(tp).ok_or(unknown)?;
        log.remove(LogPart::Before(offset), Disposal::Destroy(Proof::DeletedByPolicy), now.wall)?;
        let log_start = log.log_start();
        partition.on_log_start(log_start);
        // Each replica of a tiered log has its own start.
        let is_tiered = partition.tiering.is_tiered();
        Ok((epoch, if is_tiered { offset } else { log_start }))
    }

    /// Responds to the deletions that all in-sync replicas have applied, that can no longer
    /// succeed, or whose deadline has passed.
    pub(super) fn settle_deletions(&mut self, now: MonotonicMs) {
        let mut at = 0;
        while let Some(deletion) = self.deletions.get(at) {
            match self.verdict(deletion, now) {
                Some(result) => {
                    let response = self.deletions.swap_remove(at).response;
                    self.respond(response, Outcome::RecordsDeleted(result));
                }
                None => at += 1,
            }
        }
    }

    /// The result of a deletion. `None` while it waits for followers.
    fn verdict(
        &self,
        deletion: &PendingDeletion<A>,
        now: MonotonicMs,
    ) -> Option<Result<Offset, DeleteRecordsError>> {
        let Some(partition) = self.partitions.get(&deletion.partition) else {
            return Some(Err(DeleteRecordsError::UnknownPartition));
        };
        let leader = partition.leader().filter(|leader| leader.epoch() == deletion.leader_epoch);
        let Some(leader) = leader else { return Some(Err(DeleteRecordsError::NotLeader)) };
        if leader.is_log_start_replicated(deletion.log_start) {
            return Some(Ok(leader.positions().log_start));
        }
        (now >= deletion.deadline).then_some(Err(DeleteRecordsError::TimedOut))
    }
}
