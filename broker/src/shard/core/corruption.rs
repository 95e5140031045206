//! Corruption in an open log: logs it once, and starts the repair.
//!
//! ```text
//! read fails ─► on_corruption_reported ─► repair ─► controller removes the replica from the ISR
//!                                                                      │
//! in the ISR again ◄─ overwrite the batches ◄─ fetch them (repair.rs) ◄┘
//! ```
//! Readers on other threads find the corruption, but only the shard changes logs. So the shard
//! reads the records again, where no concurrent truncation can interfere. A repair may have to
//! truncate the log, which a replica that can be elected must not do. So it leaves the ISR and the
//! ELR first, and the new leader epoch resets the progress that the leader knows. The only in-sync
//! replica fetches the batches from its followers instead, and never truncates.

use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_storage::{Corruption, Disk};

use super::position::fetch_position;
use super::repair::{RETRY_MS, corruption_at, try_next_follower};
use super::{Now, ShardCore};
use crate::partition::Partition;
use crate::shard::command::Effect;
use crate::shard::replica::{ProposedIsr, ReplicaRole};

impl<D: Disk, A> ShardCore<D, A> {
    /// Processes corruption that a reader found.
    pub(super) fn on_corruption_reported(&mut self, corruption: &Corruption, now: Now) {
        let tp = corruption.partition;
        let (Some(partition), Some(log)) = (self.partitions.get_mut(&tp), self.logs.log(&tp))
        else {
            return;
        };
        if partition.corruption.as_ref().is_some_and(|note| note.is_reported(corruption.offset)) {
            return;
        }
        let Some(corruption) = corruption_at(log, corruption.offset) else {
            tracing::warn!(
                partition = %tp, corruption = %corruption,
                "corruption not confirmed by a second read: the records were truncated meanwhile, or the \
                 disk or memory returned wrong data once"
            );
            return;
        };
        if partition.corruption.get_or_insert_default().add(corruption.offset) {
            log_corruption(partition, &corruption);
            self.effects.push(Effect::CorruptionFound);
        }
        self.repair(&tp, now);
    }

    /// Continues the repair of the partitions with known corruption.
    pub(super) fn repair_all(&mut self, unsettled: &[TopicIdPartition], now: Now) {
        for tp in unsettled {
            if self.partitions.get(tp).is_some_and(|partition| partition.corruption.is_some()) {
                self.repair(tp, now);
            }
        }
    }

    /// Reports the corruption at an offset that the shard itself could not read.
    pub(super) fn on_corrupt_offset(&mut self, tp: &TopicIdPartition, offset: Offset, now: Now) {
        if let Some(corruption) = self.logs.log(tp).and_then(|log| corruption_at(log, offset)) {
            self.on_corruption_reported(&corruption, now);
        }
    }

    /// Proposes an ISR without this replica. The only in-sync replica fetches from a follower
    /// instead.
    fn repair(&mut self, tp: &TopicIdPartition, now: Now) {
        let broker = self.settings.broker;
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log(tp)) else {
            return;
        };
        let (view, has_followers) = (partition.view(), partition.has_followers());
        let Some(record) = partition.corruption.as_mut() else { return };
        let is_due = record.retry_ms.is_none_or(|retry_ms| now.monotonic_ms >= retry_ms);
        let retry_ms = Some(now.monotonic_ms.saturating_add(RETRY_MS));
        let rest = view.isr.iter().filter(|id| **id != broker);
        let withdrawal = Effect::ProposeIsr(ProposedIsr {
            partition: *tp,
            leader_epoch: view.leader_epoch,
            partition_epoch: view.partition_epoch,
            isr: rest.map(|id| (*id, -1)).collect(),
            report: None,
        });
        match view.name {
            ReplicaRole::Leader if view.isr.len() > 1 => {
                if let Some(leader) = partition.leader_mut() {
                    leader.leave_isr(now.monotonic_ms);
                }
                self.advance(tp);
            }
            ReplicaRole::Leader if is_due && has_followers => {
                record.retry_ms = retry_ms;
                if log.reader().is_end_corrupt() {
                    // Followers that are behind cannot catch up. The controller accepts this
                    // request if it can elect an eligible replica.
                    self.effects.push(withdrawal);
                }
                let was_fetching = record.step.is_some();
                try_next_follower(log, partition, broker);
                match fetch_position(partition, log) {
                    Some(position) => self.effects.push(Effect::Follow(position)),
                    None if was_fetching => self.effects.push(Effect::Unfollow { partition: *tp }),
                    None => {}
                }
            }
            ReplicaRole::Follower if is_due && record.step.is_none() => {
                record.retry_ms = retry_ms;
                self.effects.push(withdrawal);
            }
            _ => {}
        }
    }
}

fn log_corruption(partition: &Partition, corruption: &Corruption) {
    let tp = corruption.partition;
    let view = partition.view();
    if view.isr.len() > 1 {
        tracing::error!(
            partition = %tp, corruption = %corruption, isr = ?view.isr,
            "corrupt records found; this replica leaves the ISR and copies them from another \
             replica. Replace the disk if this happens again"
        );
        return;
    }
    let until = corruption.next_offset.unwrap_or(Offset(-1));
    tracing::error!(
        partition = %tp, corruption = %corruption, next_readable_offset = %until,
        "corrupt records found, and no other replica is in sync; consumers get CORRUPT_MESSAGE \
         for them, and all other records stay available. They are copied from any running replica \
         that has them. If there is none, stop this broker and restore the file from a backup, or \
         let consumers seek past the corrupt records"
    );
}
