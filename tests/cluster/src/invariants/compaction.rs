//! Compaction keeps the latest record of every key at its original offset. A tombstone may be
//! removed after `delete.retention.ms` (Kafka's documentation of `cleanup.policy=compact`,
//! KIP-534), but no replica ever has a deleted value without its tombstone. Records of aborted
//! transactions may be removed at once, and markers like tombstones.
//!
//! Every replica compacts by itself, so replicas have different batches of the same log. This
//! invariant compares each batch of a replica with the batch that the leader wrote. The other
//! invariants then use the original batch, as if the log had never been compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use varve_metadata::MetadataImage;
use varve_protocol::records::{Batches, Compression, DecompressLimits, RecordBatch};
use varve_protocol::vocabulary::{BrokerId, TopicId, TopicIdPartition};

use super::replica_log::mark;
use super::settings::values;
use super::{BatchMark, CheckResult, Committed, Seen, Violation, violated};
use crate::coverage::{Branch, Coverage};

const KEEPS: &str = "compaction keeps the latest record of every key";
/// The key of the record in a marker that commits a transaction.
const COMMIT_KEY: &[u8] = &[0, 0, 0, 1];
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

/// The original contents of compacted logs.
#[derive(Debug, Default)]
pub struct Compaction {
    /// Topics that are or were compacted, with the shortest `delete.retention.ms` that was in
    /// effect.
    topics: BTreeMap<TopicId, i64>,
    /// By partition, base offset and leader epoch.
    written: BTreeMap<TopicIdPartition, BTreeMap<(i64, i32), Written>>,
    latest: BTreeMap<TopicIdPartition, Latest>,
    /// By replica: the base offsets of batches that it does not have.
    absent: BTreeMap<(TopicIdPartition, BrokerId), BTreeSet<i64>>,
    /// By replica and offset: the records that it has.
    held: BTreeMap<(TopicIdPartition, BrokerId), BTreeMap<i64, KeyedRecord>>,
    /// The last known time of each broker's wall clock.
    wall_ms: BTreeMap<BrokerId, i64>,
    /// The latest time of any wall clock.
    wall_ms_max: i64,
}

/// A batch as its leader wrote it.
#[derive(Debug)]
struct Written {
    mark: BatchMark,
    records: Vec<KeyedRecord>,
    is_transactional: bool,
    /// The earliest time of any wall clock when the batch was first seen.
    wall_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyedRecord {
    offset: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

/// The latest committed record of each key.
#[derive(Debug, Default)]
struct Latest {
    /// The number of committed batches that are included.
    batches: usize,
    records: BTreeMap<Bytes, KeyedRecord>,
    /// By producer: the records of its open transaction.
    open: BTreeMap<i64, Vec<KeyedRecord>>,
    /// The offsets of the records of aborted transactions.
    aborted: BTreeSet<i64>,
}

impl Latest {
    /// Adds the next committed batch.
    fn add(&mut self, batch: &Written) {
        self.batches += 1;
        let mut records = batch.records.clone();
        if batch.mark.is_marker {
            let is_commit = records.iter().any(|record| record.key.as_deref() == Some(COMMIT_KEY));
            records = self.open.remove(&batch.mark.producer).unwrap_or_default();
            if !is_commit {
                return self.aborted.extend(records.iter().map(|record| record.offset));
            }
        } else if batch.is_transactional {
            return self.open.entry(batch.mark.producer).or_default().extend(records);
        }
        for record in records {
            if let Some(key) = record.key.clone().filter(|_| self.after(&record).is_none()) {
                self.records.insert(key, record);
            }
        }
    }

    /// The latest record with the same key, if it is a later one.
    fn after(&self, record: &KeyedRecord) -> Option<&KeyedRecord> {
        self.records.get(record.key.as_ref()?).filter(|latest| latest.offset > record.offset)
    }
}

impl Compaction {
    /// Whether a partition's log is or was compacted.
    #[must_use]
    pub fn is_compacted(&self, tp: TopicIdPartition) -> bool {
        self.topics.contains_key(&tp.topic_id)
    }

    /// Whether a replica has records of a batch. Also returns `true` if this was not checked.
    #[must_use]
    pub fn is_held(&self, tp: TopicIdPartition, id: BrokerId, base: i64) -> bool {
        self.absent.get(&(tp, id)).is_none_or(|absent| !absent.contains(&base))
    }

    /// The newest metadata shows which topics are compacted.
    pub(super) fn on_image(&mut self, image: &MetadataImage) {
        for topic in image.stored_topics() {
            let values = values(image, topic);
            if !values.has_policy("compact") && !self.topics.contains_key(&topic.id) {
                continue;
            }
            let retention_ms = values.integer("delete.retention.ms");
            let shortest = self.topics.entry(topic.id).or_insert(retention_ms);
            *shortest = retention_ms.min(*shortest);
        }
    }

    /// Records the time of a broker's wall clock.
    pub(super) fn on_time(&mut self, seen: &Seen) {
        self.wall_ms.insert(seen.id, seen.wall_ms);
        self.wall_ms_max = self.wall_ms_max.max(seen.wall_ms);
    }

    /// Returns the original batches of a log from `from` on, given the `records` that the replica
    /// has. The log begins at `start`.
    pub(super) fn restored(
        &mut self,
        tp: TopicIdPartition,
        id: BrokerId,
        Range { start, end: from }: Range<i64>,
        records: Bytes,
        committed: &Committed,
        coverage: &mut Coverage,
    ) -> Result<Vec<BatchMark>, Violation> {
        self.count_committed(tp, committed);
        let mut batches: Vec<BatchMark> = Vec::new();
        let mut next = from;
        let mut held = self.held.remove(&(tp, id)).unwrap_or_default().split_off(&start);
        held.split_off(&from);
        let mut is_compacted = false;
        for batch in Batches::new(records) {
            let batch = batch.map_err(|error| unreadable(tp, id, &error.to_string()))?;
            let written = self.written(tp, &batch)?;
            let before = committed.of(tp);
            let first = before.partition_point(|known| known.base < next);
            let gone = before[first..].iter().take_while(|known| known.base < written.base);
            for gone in gone {
                coverage.hit(Branch::BatchCompacted);
                is_compacted = true;
                self.check_gone(tp, id, gone, from, &[])?;
                self.absent.entry((tp, id)).or_default().insert(gone.base);
                batches.push(*gone);
            }
            let kept = keyed_records(&batch)?;
            if kept.len() != usize::try_from(written.count).expect("counts are not negative") {
                coverage.hit(Branch::BatchRewritten);
                is_compacted = true;
                check_rewritten(tp, id, &batch, &written)?;
                self.check_gone(tp, id, &written, from, &kept)?;
            }
            if let Some(absent) = self.absent.get_mut(&(tp, id)) {
                absent.remove(&written.base);
            }
            let readable = kept.into_iter().filter(|record| record.offset >= start);
            held.extend(readable.map(|record| (record.offset, record)));
            next = written.next;
            batches.push(written);
        }
        if is_compacted {
            self.check_deleted(tp, id, &held, next)?;
        }
        self.held.insert((tp, id), held);
        let is_whole = |pair: &[BatchMark]| pair[0].next == pair[1].base;
        if !batches.windows(2).all(is_whole) {
            let what = format!("{tp} on {id}: {batches:?}");
            return Err(Violation { invariant: "a log has no gaps", what });
        }
        Ok(batches)
    }

    /// Returns the original batch. Only closed segments are compacted, so a batch is original when
    /// it is first seen.
    fn written(
        &mut self,
        tp: TopicIdPartition,
        batch: &RecordBatch,
    ) -> Result<BatchMark, Violation> {
        let found = mark(batch.header());
        let written = self.written.entry(tp).or_default();
        if let Some(written) = written.get(&(found.base, found.epoch)) {
            return Ok(written.mark);
        }
        let wall_ms = self.wall_ms.values().copied().min().unwrap_or(i64::MAX);
        let records = keyed_records(batch)?;
        let is_transactional = batch.header().attributes.is_transactional();
        let first_seen = Written { mark: found, records, is_transactional, wall_ms };
        written.insert((found.base, found.epoch), first_seen);
        Ok(found)
    }

    fn count_committed(&mut self, tp: TopicIdPartition, committed: &Committed) {
        let latest = self.latest.entry(tp).or_default();
        let Some(written) = self.written.get(&tp) else { return };
        for batch in &committed.of(tp)[latest.batches..] {
            let Some(written) = written.get(&(batch.base, batch.epoch)) else { return };
            latest.add(written);
        }
    }

    /// Checks that a log that ends at `end` has no deleted value without its tombstone.
    fn check_deleted(
        &self,
        tp: TopicIdPartition,
        id: BrokerId,
        held: &BTreeMap<i64, KeyedRecord>,
        end: i64,
    ) -> CheckResult {
        for record in held.values().filter(|record| record.value.is_some()) {
            let tombstone = self.latest[&tp].after(record).filter(|latest| latest.value.is_none());
            if let Some(tombstone) = tombstone
                && tombstone.offset < end
                && !held.contains_key(&tombstone.offset)
            {
                let what =
                    format!("{tp} on {id}: has offset {}, but not {tombstone:?}", record.offset);
                return violated("a deleted key stays deleted on every replica", what);
            }
        }
        Ok(())
    }

    /// Checks that every record of a batch from `from` on that the replica removed is outdated.
    fn check_gone(
        &self,
        tp: TopicIdPartition,
        id: BrokerId,
        batch: &BatchMark,
        from: i64,
        kept: &[KeyedRecord],
    ) -> CheckResult {
        let written = self.written.get(&tp).and_then(|it| it.get(&(batch.base, batch.epoch)));
        let Some(written) = written else { return Ok(()) };
        if let Some(other) = kept.iter().find(|record| !written.records.contains(record)) {
            let what = format!("{tp} on {id}: {other:?} was not written in {batch:?}");
            return violated("compaction changes no record", what);
        }
        let latest = &self.latest[&tp];
        let tombstones_ms = self.topics.get(&tp.topic_id).copied().unwrap_or(DAY_MS);
        let is_old = self.wall_ms_max.saturating_sub(written.wall_ms) >= tombstones_ms;
        for gone in written.records.iter().filter(|record| !kept.contains(record)) {
            if gone.key.is_none() || gone.offset < from {
                continue;
            }
            let is_outdated = latest.after(gone).is_some() || latest.aborted.contains(&gone.offset);
            if !(is_outdated || (gone.value.is_none() || batch.is_marker) && is_old) {
                let what = format!("{tp} on {id}: {gone:?} is missing");
                return violated(KEEPS, what);
            }
        }
        Ok(())
    }
}

/// Checks that the header of a compacted batch is unchanged, and that clients can read the batch
/// even if it is empty.
fn check_rewritten(
    tp: TopicIdPartition,
    id: BrokerId,
    batch: &RecordBatch,
    written: &BatchMark,
) -> CheckResult {
    let found = mark(batch.header());
    let names = |it: &BatchMark| (it.next, it.producer, it.producer_epoch, it.sequence);
    if names(&found) != names(written) {
        let what = format!("{tp} on {id}: {found:?}, but {written:?} was written");
        return violated("compaction keeps the offsets and the producer of a batch", what);
    }
    let is_empty = found.count == 0;
    if is_empty && batch.compression().ok() != Some(Compression::None) {
        let what = format!("{tp} on {id}: {found:?}");
        return violated("a batch without records has no codec", what);
    }
    Ok(())
}

fn keyed_records(batch: &RecordBatch) -> Result<Vec<KeyedRecord>, Violation> {
    let unreadable = |error: &dyn std::fmt::Display| Violation {
        invariant: "a log returns the records that were written",
        what: format!("{:?}: {error}", batch.header()),
    };
    if batch.header().record_count == 0 {
        return Ok(Vec::new());
    }
    let records =
        batch.records(&DecompressLimits::default()).map_err(|error| unreadable(&error))?;
    let keyed = records.map(|record| {
        let record = record.map_err(|error| unreadable(&error))?;
        let offset = batch.offset_of(&record).0;
        Ok(KeyedRecord { offset, key: record.key, value: record.value })
    });
    keyed.collect()
}

fn unreadable(tp: TopicIdPartition, id: BrokerId, error: &str) -> Violation {
    let what = format!("{tp} on {id}: {error}");
    Violation { invariant: "a log returns the records that were written", what }
}
