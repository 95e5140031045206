//! Connects a log that has unreadable ranges with its [`Repair`], the fetchers and the controller.
//!
//! ```text
//! read fails ─► the log confirms ─┬─► leave the ISR
//!                                 └─► fetch copies ─► the log replaces the segment ─► rejoin the ISR
//! ```
//! A repair removes nothing, so it does not wait until the replica has left the ISR.
//!
//! [`Repair`]: crate::shard::partition::Repair

use std::collections::BTreeSet;

use varve_protocol::vocabulary::{Now, Offset, TopicIdPartition};
use varve_storage::{Corruption, Disk, Log};

use super::cleaning::accepts_copies;
use super::position::fetch_position;
use super::{ShardCore, first_unstable, lacks_producers};
use crate::shard::command::Effect;
use crate::shard::partition::Partition;
use crate::shard::replica::{Fetched, ProposalKind, ProposedIsr};

/// Whether the replica could not serve all requests as a leader. It then does not join the ISR.
pub(super) fn is_damaged<D: Disk>(partition: &Partition, log: &Log<D>) -> bool {
    log.has_unreadable_range() || lacks_producers(log, partition.remote())
}

impl<D: Disk, A> ShardCore<D, A> {
    /// Processes corruption that a reader found.
    pub(super) fn on_corruption_reported(&mut self, reported: &Corruption, now: Now) {
        let tp = reported.partition;
        let log = self.logs.log_mut(&tp);
        let Some(corruption) = log.and_then(|log| log.confirm_corruption(reported.offset)) else {
            return;
        };
        tracing::error!(
            partition = %tp, %corruption, next_readable_offset = corruption.next_offset.map(|offset| offset.0),
            "corrupt records found; the broker copies them from any running replica that has them, \
             and serves all other records. If no replica has them, see \"Recover from corrupt \
             data\" in docs/operations.md. Replace the disk if this happens again"
        );
        self.effects.push(Effect::CorruptionFound);
        self.repair(&tp, now);
        self.leave_isr(&tp, now);
    }

    /// The number of logs that had an unreadable range at the last turn of maintenance.
    pub(crate) fn unreadable_log_count(&self) -> usize {
        self.logs.damaged_logs().count()
    }

    pub(super) fn wanted_copies(&self) -> Vec<(TopicIdPartition, Offset)> {
        let logs = self.logs.damaged_logs().filter_map(|tp| self.logs.log(tp));
        logs.flat_map(|log| log.wanted_copies().into_iter().map(|offset| (log.partition(), offset)))
            .collect()
    }

    pub(super) fn repair_all(&mut self, unsettled: &[TopicIdPartition], now: Now) {
        let is_repairing = |tp: &&TopicIdPartition| {
            self.partitions.get(tp).is_some_and(|partition| partition.repair.is_some())
        };
        let repairing = unsettled.iter().filter(is_repairing);
        let tps: BTreeSet<_> = repairing.chain(self.logs.damaged_logs()).copied().collect();
        for tp in &tps {
            self.repair(tp, now);
            self.leave_isr(tp, now);
        }
    }

    pub(super) fn repair(&mut self, tp: &TopicIdPartition, now: Now) {
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log(tp)) else {
            return;
        };
        let before = partition.copy_request();
        if log.has_unreadable_range() {
            let mut sources = partition.replicas().to_vec();
            sources.retain(|id| *id != self.settings.broker);
            let repair = partition.repair.get_or_insert_default();
            repair.on_tick(&log.wanted_copies(), &sources, now.monotonic);
            // Each repaired segment can make more records stable.
            let high_watermark = partition.high_watermark();
            let unstable = first_unstable(partition, log, high_watermark);
            if partition.positions().last_stable
                < unstable.map_or(high_watermark, |offset| offset.min(high_watermark))
            {
                self.on_high_watermark(tp, high_watermark);
            }
        } else if partition.repair.take().is_some() {
            tracing::warn!(partition = %tp, "repaired corrupt records, or removed their range");
            self.effects.push(Effect::CorruptionRepaired);
            // The log has rebuilt its transactions.
            let high_watermark = partition.high_watermark();
            self.on_high_watermark(tp, high_watermark);
            self.report_progress(tp);
        }
        if self.partitions.get(tp).is_some_and(|partition| partition.copy_request() != before) {
            self.update_fetcher(tp);
        }
    }

    /// Passes another replica's response to the log.
    pub(super) fn on_copies(
        &mut self,
        tp: &TopicIdPartition,
        offset: Offset,
        fetched: Fetched,
        now: Now,
    ) {
        let replica = self.partitions.get(tp).zip(self.logs.log(tp));
        let is_accepted = matches!((&fetched, replica), (Fetched::Records { cleaned_end, .. }, Some((partition, log)))
            if accepts_copies(partition, log, self.settings.broker, *cleaned_end));
        let repair = self.partitions.get_mut(tp).and_then(|partition| partition.repair.as_mut());
        let (Some(repair), Some(log)) = (repair, self.logs.log_mut(tp)) else { return };
        // Without records, the response has only the replica's positions, and another one follows.
        let is_early = matches!(&fetched, Fetched::Records { records, .. } if records.is_empty());
        if is_early || repair.request().is_none_or(|request| request.offset != offset) {
            return;
        }
        let is_usable = is_accepted
            && !fetched.has_changed_offsets()
            && matches!(&fetched, Fetched::Records { records, .. } if log.add_copies(offset, records));
        repair.on_response(is_usable, now.monotonic);
        self.update_fetcher(tp);
    }

    fn update_fetcher(&mut self, tp: &TopicIdPartition) {
        let replica = self.partitions.get(tp).zip(self.logs.log(tp));
        let position = replica.and_then(|(partition, log)| fetch_position(partition, log));
        self.effects.push(position.map_or(Effect::Unfollow { partition: *tp }, Effect::Follow));
        // The fetcher drops progress while it fetches copies.
        self.report_progress(tp);
    }

    /// Asks the controller to remove a damaged replica from the ISR. The last one asks only if
    /// the range may block its followers. If it reported the range and was still elected, it waits
    /// until a follower has reached the range. Otherwise it would be elected again.
    pub(super) fn leave_isr(&mut self, tp: &TopicIdPartition, now: Now) {
        let broker = self.settings.broker;
        let (Some(partition), Some(log)) = (self.partitions.get_mut(tp), self.logs.log(tp)) else {
            return;
        };
        let view = partition.view();
        let blocked = log.first_unreadable(partition.high_watermark()).zip(partition.leader());
        let is_blocking = blocked.is_some_and(|(offset, leader)| {
            let reported_end = partition.repair.as_ref().and_then(|repair| repair.reported_end);
            leader
                .followers()
                .any(|(_, follower)| reported_end != Some(offset) || follower.log_end() >= offset)
        });
        let may_leave = view.isr.len() > 1 || is_blocking;
        if !is_damaged(partition, log) || !view.isr.contains(&broker) || !may_leave {
            return;
        }
        if let Some(leader) = partition.leader_mut()
            && (view.isr.len() > 1 || leader.isr().is_pending())
        {
            // A leader has one proposal at a time.
            leader.leave_isr(now.monotonic);
            self.advance(tp);
        } else {
            self.effects.push(Effect::ProposeIsr(ProposedIsr {
                partition: *tp,
                leader_epoch: view.leader_epoch,
                partition_epoch: view.partition_epoch,
                kind: ProposalKind::Isr(
                    view.isr.iter().filter(|id| **id != broker).map(|id| (*id, None)).collect(),
                ),
            }));
        }
    }
}
