//! Brokers never destroy the last copy of a committed record, however many disks are damaged.
//! Records that are set aside count as kept.

use std::collections::BTreeSet;

use bytes::Bytes;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::{BatchMark, CheckResult, violated};
use varve_test::machine::Machine;

use super::BatchId;
use super::files::kind_of;
use crate::world::{World, mirrors, undo};

impl World {
    /// Notes what is left after damage. Within the promise, the usual invariants check this.
    pub(super) fn list_last_copies(&mut self) {
        self.damages.last_copies.batches.clear();
        if !self.is_beyond_promise() {
            return;
        }
        self.add_last_copies();
        for (tp, batches) in &mut self.damages.last_copies.batches {
            let directory = format!("p/{:032x}-{}/", tp.topic_id.0, tp.partition.0);
            let is_segment = |path: &str| {
                path.starts_with(&directory) && kind_of(path) == Branch::DamagedSegment
            };
            let damaged = self.damages.disks.keys().map(|index| &self.machines[*index]);
            let found: BTreeSet<_> = damaged.flat_map(|one| stored(one, is_segment)).collect();
            let committed = self.invariants.committed.of(*tp).iter().map(id_of);
            batches.extend(committed.filter(|batch| found.contains(batch)));
        }
    }

    /// Adds the committed batches that are on intact disks.
    pub(super) fn add_last_copies(&mut self) {
        if self.machines.iter().any(|machine| machine.is_full) {
            return;
        }
        let invariants = &self.invariants;
        for tp in self.clients.all_partitions() {
            let is_moving =
                invariants.newest.image.partition(&tp).is_none_or(|it| it.is_reassigning());
            let topic = invariants.newest.image.stored_topic(tp.topic_id);
            let may_expire = invariants.compaction.is_compacted(tp)
                || topic.is_some_and(|topic| topic.name.starts_with(undo::PREFIX))
                || topic.is_some_and(|topic| topic.name.starts_with(mirrors::PREFIX))
                || (self.profile.retains && self.clients.tps().contains(&tp));
            if is_moving || may_expire {
                continue;
            }
            let intact = (0..self.machines.len()).filter(|index| !self.damages.has(*index));
            let logs = intact.filter_map(|it| invariants.replicas.get(tp, self.machines[it].id));
            let held = logs.flat_map(|log| {
                let is_held =
                    |batch: &&BatchMark| batch.base >= log.start && batch.next <= log.durable;
                log.batches[..log.agreeing].iter().filter(is_held).map(id_of).collect::<Vec<_>>()
            });
            let held: Vec<_> = held.collect();
            self.damages.last_copies.batches.entry(tp).or_default().extend(held);
        }
    }

    pub(crate) fn check_last_copies(&mut self) -> CheckResult {
        if self.damages.last_copies.batches.is_empty() {
            return Ok(());
        }
        let is_set_aside = |path: &str| kind_of(path) == Branch::DamagedOtherFile;
        let set_aside: BTreeSet<_> =
            self.machines.iter().flat_map(|machine| stored(machine, is_set_aside)).collect();
        // The invariants stop following the metadata after a violation in it.
        let running = self.cluster.newest_image();
        for (tp, batches) in &self.damages.last_copies.batches {
            let in_logs: BTreeSet<_> = self.machines.iter().flat_map(|it| in_log(it, tp)).collect();
            let Some(partition) = self.invariants.newest.image.partition(tp) else { continue };
            let current =
                running.as_ref().and_then(|image| image.partition(tp)).unwrap_or(partition);
            let uploaded = partition.remote.end.max(current.remote.end);
            let deleted = self.invariants.deletion_rules.requested(*tp).max(uploaded.0);
            for batch in batches.iter().filter(|it| it.0 >= deleted && !in_logs.contains(it)) {
                if !set_aside.contains(batch) {
                    let what = format!("{tp}: no disk has the batch {batch:?} any more");
                    return violated("the last copy of a record is never destroyed", what);
                }
                self.coverage.hit(Branch::LastCopySetAside);
            }
        }
        Ok(())
    }
}

/// The batches in a log. If the broker cannot read the log, those in its files. If it has not opened
/// the log, also those in the journal.
fn in_log(machine: &Machine, tp: &TopicIdPartition) -> Vec<BatchId> {
    let records = machine.broker.as_ref().and_then(|broker| {
        let start: Offset = broker.replica(tp)?.log.0;
        broker.records(tp, start)
    });
    let directory = format!("p/{:032x}-{}/", tp.topic_id.0, tp.partition.0);
    let is_open = machine.broker.as_ref().is_some_and(|broker| broker.replica(tp).is_some());
    let has_batches = |path: &str| {
        path.starts_with(&directory) || (!is_open && kind_of(path) == Branch::DamagedJournal)
    };
    records.map_or_else(|| stored(machine, has_batches), |records| scan(&records))
}

/// The intact batches anywhere in these files of a machine.
fn stored(machine: &Machine, is_wanted: impl Fn(&str) -> bool) -> Vec<BatchId> {
    let files = machine.disk.files().into_iter().filter(|path| is_wanted(path));
    files.flat_map(|path| scan(&machine.disk.synced_bytes(&path).into())).collect()
}

fn scan(bytes: &Bytes) -> Vec<BatchId> {
    /// The position and the value of the magic byte in a batch.
    const MAGIC: (usize, u8) = (16, 2);
    let starts =
        (0..bytes.len().saturating_sub(MAGIC.0)).filter(|at| bytes[at + MAGIC.0] == MAGIC.1);
    let batches = starts.filter_map(|at| Batches::new(bytes.slice(at..)).next()?.ok());
    let intact = batches.filter(|batch| batch.check_crc().is_ok());
    let id = |header: &varve_protocol::records::BatchHeader| {
        (header.base_offset.0, header.partition_leader_epoch.0, header.crc)
    };
    intact.map(|batch| id(batch.header())).collect()
}

fn id_of(batch: &BatchMark) -> BatchId {
    (batch.base, batch.epoch, batch.crc)
}
