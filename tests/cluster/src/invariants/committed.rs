//! Records below any high watermark never change. This also checks idempotence: no batch exists
//! twice, and the batches of each producer are in order without gaps.
//!
//! If all records of a producer were deleted, brokers may forget it. A replica that is created
//! afterwards has none of its records, and accepts any batch as the first one, like Kafka.

use std::collections::{BTreeMap, BTreeSet};

use varve_partition::shard::ReplicaRole;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};

use super::records::Records;
use super::replica_log::{BatchMark, ReplicaLog, Replicas};
use super::{CheckResult, Seen, violated};
use crate::process::ReplicaView;

/// By partition: the committed batches, and the next sequence of each producer.
#[derive(Debug, Default)]
pub struct Committed {
    partitions: BTreeMap<TopicIdPartition, CommittedLog>,
    pub records: Records,
    /// The leader epochs of replaced processes. They have no observer, so their followers show what they commit.
    pub unobserved: BTreeSet<(TopicIdPartition, LeaderEpoch)>,
}

#[derive(Debug, Default)]
struct CommittedLog {
    batches: Vec<BatchMark>,
    /// By producer: its epoch, its next sequence in that epoch, and the offset after its last
    /// batch.
    producers: BTreeMap<i64, (i16, i32, i64)>,
}

impl Committed {
    /// The committed batches of a partition.
    #[must_use]
    pub fn of(&self, tp: TopicIdPartition) -> &[BatchMark] {
        self.partitions.get(&tp).map_or(&[], |log| &log.batches)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.partitions.keys().copied()
    }

    /// The end of the committed batches.
    #[must_use]
    pub fn end(&self, tp: TopicIdPartition) -> i64 {
        self.of(tp).last().map_or(0, |batch| batch.next)
    }

    pub(super) fn on_view(
        &mut self,
        seen: &Seen,
        tp: TopicIdPartition,
        view: &ReplicaView,
        replicas: &mut Replicas,
    ) -> CheckResult {
        let Some(log) = replicas.get(tp, seen.id) else { return Ok(()) };
        let committed = self.partitions.entry(tp).or_default();
        let high_watermark = view.positions.high_watermark.0;
        if view.role.name == ReplicaRole::Leader
            || self.unobserved.contains(&(tp, view.role.leader_epoch))
        {
            committed.add_all(tp, log, view, &mut self.records)?;
        }
        let Some(log) = replicas.get_mut(tp, seen.id) else { return Ok(()) };
        while let (Some(own), Some(known)) =
            (log.batches.get(log.agreeing), committed.batches.get(log.agreeing))
        {
            if own == known {
                log.agreeing += 1;
                continue;
            }
            // The batches are from before the step, in which a follower may have discarded its log.
            let is_discarded = view.role.name != ReplicaRole::Leader && own.next <= view.log.0.0;
            if known.base < high_watermark && !is_discarded {
                let what = format!("{tp} on {}: {own:?} where {known:?} is committed", seen.id);
                return violated("committed records never change", what);
            }
            break;
        }
        let end = committed.batches.last().map_or(0, |batch| batch.next);
        if high_watermark > end {
            let what =
                format!("{tp} on {}: {high_watermark}, but the committed end is {end}", seen.id);
            return violated("a follower's high watermark covers only committed records", what);
        }
        Ok(())
    }
}

impl CommittedLog {
    /// Adds the batches of a log below a high watermark that are not known to be committed yet.
    fn add_all(
        &mut self,
        tp: TopicIdPartition,
        log: &ReplicaLog,
        view: &ReplicaView,
        records: &mut Records,
    ) -> CheckResult {
        let known = self.batches.len();
        // Replicas must know the producers of uploaded records too.
        let start = view.role.pointer.served().first_offset(Offset(log.start)).0;
        for batch in log.batches.iter().skip(known) {
            if batch.next > view.positions.high_watermark.0 {
                break;
            }
            self.add(tp, *batch, start)?;
            records.on_committed(tp, batch, start)?;
        }
        Ok(())
    }

    /// Adds the next batch of a log that starts at `start`.
    fn add(&mut self, tp: TopicIdPartition, batch: BatchMark, start: i64) -> CheckResult {
        if batch.producer < 0 {
            self.batches.push(batch);
            return Ok(());
        }
        let known = self.producers.get(&batch.producer);
        let (epoch, next, end) = *known.unwrap_or(&(batch.producer_epoch, 0, i64::MAX));
        // A producer that raises its epoch restarts its sequences (KIP-360).
        let next = if batch.producer_epoch > epoch { 0 } else { next };
        // Batches of coordinators have no sequence.
        if batch.is_marker || batch.sequence < 0 {
            let epoch = epoch.max(batch.producer_epoch);
            self.producers.insert(batch.producer, (epoch, next, batch.next));
            self.batches.push(batch);
            return Ok(());
        }
        if (batch.sequence != next || batch.producer_epoch < epoch) && end > start {
            let what = format!("{tp}: {batch:?}, the next sequence of epoch {epoch} is {next}");
            return violated("each batch is in the log once and in order", what);
        }
        let next = batch.sequence + batch.count;
        self.producers.insert(batch.producer, (batch.producer_epoch, next, batch.next));
        self.batches.push(batch);
        Ok(())
    }
}
