//! The log start of an in-sync replica never goes back, and is committed. There are two
//! exceptions. After a crash, it may go back if retention had moved it, because retention saves the
//! new start only later. A replica that is copied again may start with the batch that contains the
//! leader's log start. Records that DeleteRecords has deleted stay deleted under every later leader
//! (KIP-107), unless its damaged disk has lost the log start. Other replicas cannot supply it: a
//! wrong start from one broker would delete records everywhere. Only an undo brings them back.

use std::collections::BTreeMap;

use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};

use super::seen::SeenReplica;
use super::{CheckResult, DeletionRules, Newest, violated};
use crate::coverage::{Branch, Coverage};
use crate::process::ReplicaView;

#[derive(Debug, Default)]
pub(super) struct LogStarts {
    /// The run of the process, and the log start.
    known: BTreeMap<(TopicIdPartition, BrokerId), (u64, i64)>,
    /// The log start, or the end of the hidden records.
    visible: BTreeMap<(TopicIdPartition, BrokerId), i64>,
    /// The offset up to which records are deleted, and the epoch of the leader that confirmed it.
    deleted: BTreeMap<TopicIdPartition, (i64, LeaderEpoch)>,
}

impl LogStarts {
    /// Removes the replicas of a broker, except those in `keep`.
    pub(super) fn retain(&mut self, id: BrokerId, keep: &[TopicIdPartition]) {
        self.known.retain(|(tp, owner), _| *owner != id || keep.contains(tp));
        self.visible.retain(|(tp, owner), _| *owner != id || keep.contains(tp));
    }

    /// A replica with a damaged disk is in this state.
    pub(super) fn on_damaged_replica(&mut self, tp: TopicIdPartition, view: &ReplicaView) {
        if let Some((deleted, _)) = self.deleted.get_mut(&tp)
            && view.role.name == ReplicaRole::Leader
        {
            *deleted = view.first_offset().min(*deleted);
        }
    }

    /// A leader has confirmed that everything before this offset is deleted.
    pub(super) fn on_deleted(&mut self, tp: TopicIdPartition, before: i64, epoch: LeaderEpoch) {
        let known = self.deleted.entry(tp).or_insert((before, epoch));
        if before > known.0 {
            *known = (before, epoch);
        }
    }

    /// An undo has moved the start that clients see back to this offset.
    pub(super) fn on_undone(&mut self, tp: TopicIdPartition, start: i64) {
        if let Some((deleted, _)) = self.deleted.get_mut(&tp) {
            *deleted = start.min(*deleted);
        }
    }

    /// Whether a replica still has records whose deletion was confirmed.
    pub(super) fn lacks_deletion(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        let starts = self.visible.get(&(tp, id)).zip(self.deleted.get(&tp));
        starts.is_some_and(|(start, (deleted, _))| start < deleted)
    }

    pub(super) fn check(
        &mut self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        newest: &Newest,
        rules: &DeletionRules,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let now = view.log.0.0;
        self.visible.insert((tp, seen.id), view.first_offset().max(now));
        let known = self.known.insert((tp, seen.id), (seen.run, now));
        let (run, before) = known.unwrap_or((seen.run, 0));
        let is_retained = run != seen.run && rules.has_retained(tp);
        if now < before && !is_retained && newest.holds(tp, seen.id) {
            let what = format!("{tp} on {}: from {before} to {now}", seen.id);
            return violated("the log start never decreases", what);
        }
        let (deleted, epoch) = self.deleted.get(&tp).copied().unwrap_or_default();
        let leads = view.role.name == ReplicaRole::Leader && view.role.leader_epoch >= epoch;
        if leads && view.first_offset() < deleted {
            let what = format!("{tp} on {}: starts at {now}, deleted up to {deleted}", seen.id);
            return violated("deleted records do not reappear", what);
        }
        if leads && deleted > 0 && view.role.leader_epoch > epoch {
            coverage.hit(Branch::LedAfterDeletion);
        }
        if now > before && view.isr.is_none() {
            coverage.hit(Branch::LogStartFollowed);
        }
        if now > view.positions.high_watermark.0 {
            let what = format!("{tp} on {}: {now}, {:?}", seen.id, view.positions);
            return violated("log start <= high watermark", what);
        }
        Ok(())
    }
}
