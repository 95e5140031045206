//! Removes replicas from the broker, and chooses what happens to their records.

use varve_protocol::vocabulary::{Disposal, Now, Proof, SetAsideReason, TopicIdPartition};
use varve_storage::{Disk, LogSetError};

use super::ShardCore;
use super::tiering::has_uploaded_records;
use crate::shard::command::{Effect, ProduceError};
use crate::shard::{RemovalCause, RemovedReplica};

impl<D: Disk, A> ShardCore<D, A> {
    /// A replica stays open if its records cannot be set aside.
    pub(super) fn remove_replicas(
        &mut self,
        replicas: &[RemovedReplica],
        now: Now,
    ) -> Vec<Result<(), LogSetError>> {
        let mut logs = Vec::new();
        let mut results = Vec::new();
        for replica in replicas {
            let disposal = self.prepare_disposal(replica, now);
            results.push(disposal.map(|disposal| logs.push((replica.partition, disposal))));
        }
        let removed = self.logs.remove_logs(&logs, now.wall);
        for (result, removed) in results.iter_mut().filter(|result| result.is_ok()).zip(removed) {
            *result = removed;
        }
        for (tp, _) in &logs {
            if self.logs.log(tp).is_none() {
                self.close_partition(tp);
            }
        }
        let unknown_is_done = |result| match result {
            Err(LogSetError::Unknown) => Ok(()),
            other => other,
        };
        results.into_iter().map(unknown_is_done).collect()
    }

    /// A replica that has never followed the winner of the election has not been compared with it.
    /// It can also have the last copy of records that the bucket has lost.
    fn prepare_disposal(
        &self,
        RemovedReplica { partition: tp, cause, remote }: &RemovedReplica,
        now: Now,
    ) -> Result<Disposal, LogSetError> {
        let log = self.logs.log(tp).ok_or(LogSetError::Unknown)?;
        let followed = log.confirmed_epoch().max(log.latest_epoch().map(|latest| latest.epoch));
        let is_uploaded = has_uploaded_records(log, remote);
        let reason = match *cause {
            _ if log.log_start() == log.log_end() => return Ok(Disposal::Destroy(Proof::Empty)),
            RemovalCause::TopicDeleted => return Ok(Disposal::Destroy(Proof::DeletedByPolicy)),
            RemovalCause::Unknown => SetAsideReason::UnknownLog,
            RemovalCause::Moved { election } if followed < election => {
                tracing::warn!(
                    partition = %tp, log_end = %log.log_end(),
                    "setting aside a removed replica that may have acknowledged records that the \
                     leader lacks; varve storage set-aside lists them"
                );
                SetAsideReason::UncleanElection
            }
            RemovalCause::Moved { .. } if is_uploaded => SetAsideReason::Uploaded,
            RemovalCause::Moved { .. } => return Ok(Disposal::Destroy(Proof::OnInSyncReplicas)),
        };
        if is_uploaded && reason != SetAsideReason::Uploaded {
            // Items with other reasons expire even if the bucket lacks their records.
            self.logs.set_aside_records(tp, SetAsideReason::Uploaded, now.wall)?;
        }
        Ok(Disposal::SetAside(reason))
    }

    fn close_partition(&mut self, tp: &TopicIdPartition) {
        self.postponed_roles.remove(tp);
        let Some(mut partition) = self.partitions.remove(tp) else { return };
        self.effects.push(Effect::Closed { partition: *tp });
        if partition.is_fetching() {
            self.effects.push(Effect::Unfollow { partition: *tp });
        }
        while let Some(waiting) = partition.waiting.pop() {
            self.decide(waiting.request, waiting.index, Err(ProduceError::Deleted));
        }
    }
}
