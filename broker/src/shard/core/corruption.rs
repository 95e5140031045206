//! Corruption in an open log: logs it once, and repairs it from an in-sync replica if there is one.
//!
//! ```text
//! read fails ─► on_corruption_reported ─► repair ─► controller removes the replica from the ISR
//!                                                                      │
//! in the ISR again ◄─ overwrite the batches ◄─ fetch them (repair.rs) ◄┘
//! ```
//! Readers on other threads find the corruption, but only the shard changes logs. So the shard
//! reads the records again, where no concurrent truncation can interfere. A repair may have to
//! truncate the log, which an in-sync replica must not do. So it leaves the ISR first, and the new
//! leader epoch resets the progress that the leader knows. The only in-sync replica keeps its log
//! unchanged.

use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_storage::{Corruption, Disk};

use super::repair::{corruption_at, fetch_next_corruption};
use super::replicas::fetch_position;
use super::{Now, ShardCore};
use crate::partition::Partition;
use crate::shard::command::Effect;
use crate::shard::replica::{FetchPosition, ProposedIsr, ReplicaAppendError, ReplicaRole};

/// The interval between two requests of a follower to leave the ISR.
const ISR_LEAVE_RETRY_MS: i64 = 2_000;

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

    /// Proposes an ISR without this replica, as long as the ISR has other members.
    fn repair(&mut self, tp: &TopicIdPartition, now: Now) {
        let broker = self.settings.broker;
        let Some(partition) = self.partitions.get_mut(tp) else { return };
        if let Some(leader) = partition.leader_mut() {
            leader.leave_isr(now.monotonic_ms);
            self.advance(tp);
            return;
        }
        let view = partition.view();
        let Some(note) = partition.corruption.as_mut() else { return };
        let is_early = note.asks_from_ms.is_some_and(|from_ms| now.monotonic_ms < from_ms);
        if view.name != ReplicaRole::Follower || is_early || note.fetch_offset.is_some() {
            return;
        }
        note.asks_from_ms = Some(now.monotonic_ms.saturating_add(ISR_LEAVE_RETRY_MS));
        let rest = view.isr.iter().filter(|id| **id != broker);
        self.effects.push(Effect::ProposeIsr(ProposedIsr {
            partition: *tp,
            leader_epoch: view.leader_epoch,
            partition_epoch: view.partition_epoch,
            isr: rest.map(|id| (*id, -1)).collect(),
        }));
    }

    /// Handles a truncation that failed because the log is corrupt from `offset` on, below the
    /// truncation point. A replica outside the ISR repairs the log first. An in-sync replica asks to
    /// leave the ISR.
    pub(super) fn repair_before_truncation(
        &mut self,
        tp: &TopicIdPartition,
        offset: Offset,
        now: Now,
    ) -> Result<FetchPosition, ReplicaAppendError> {
        let gone = ReplicaAppendError::NotFollower;
        if let Some(corruption) = corruption_at(self.logs.log(tp).ok_or(gone.clone())?, offset) {
            self.on_corruption_reported(&corruption, now);
        }
        let partition = self.partitions.get_mut(tp).ok_or(gone.clone())?;
        let log = self.logs.log(tp).ok_or(gone.clone())?;
        if !partition.view().isr.contains(&self.settings.broker) {
            fetch_next_corruption(log, partition);
        }
        if partition.repair_offset().is_none() {
            return Err(ReplicaAppendError::Corrupt(offset));
        }
        fetch_position(partition, log).ok_or(gone)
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
         for them, and all other records stay available. Start a broker that has another replica, \
         or stop this broker and restore the file from a backup, or let consumers seek past the \
         corrupt records"
    );
}
