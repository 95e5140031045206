//! The observed contents of every replica, batch by batch. This is not an invariant, but the data
//! that several of them use.
//!
//! A damaged disk may not return some batches of a log. Batches with the same offset and leader
//! epoch are identical on all replicas, so the log's epochs show which batches it stands for.

mod update;

use std::collections::BTreeMap;

use bytes::Bytes;
use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};

/// The properties of a batch that must be the same on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMark {
    /// The first offset.
    pub base: i64,
    /// The offset after the last record.
    pub next: i64,
    /// The epoch of the leader that wrote the batch.
    pub epoch: i32,
    pub crc: u32,
    pub producer: i64,
    pub producer_epoch: i16,
    /// The first sequence.
    pub sequence: i32,
    /// The number of records.
    pub count: i32,
    /// Whether the batch is the marker of a transaction.
    pub is_marker: bool,
    /// The latest timestamp of the records; −1 if they have none.
    pub max_timestamp: i64,
    /// The size in bytes.
    pub bytes: usize,
}

impl BatchMark {
    /// A purge that ends within the first batch of a log removes records from it. It then stands for
    /// the original one.
    pub(super) fn restore_purged(&mut self, original: Option<&Self>) {
        let identity =
            |batch: &Self| (batch.base, batch.next, batch.epoch, batch.producer, batch.sequence);
        if let Some(original) = original
            && identity(original) == identity(self)
            && original.count > self.count
        {
            *self = *original;
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct ReplicaLog {
    /// The run of the process in which the log was last seen.
    pub run: u64,
    /// The number of the log among those that were created in that run.
    pub created_version: u64,
    /// The start of the log.
    pub start: i64,
    /// The original batches. Those before the log start are the committed ones, and compacted ones
    /// are in their state before compaction.
    pub batches: Vec<BatchMark>,
    /// The epoch cache at the time when it was compared with the batches.
    epochs: Vec<(LeaderEpoch, Offset)>,
    /// The highest offset that the replica reported as durable and did not truncate afterwards.
    pub durable: i64,
    /// The number of batches from the start that are known to equal the committed ones.
    pub agreeing: usize,
    /// Whether some of the batches could not be read, and were derived from the epochs.
    pub has_derived: bool,
    /// Whether the log is longer than `batches`. It has a batch that no replica could read yet.
    pub has_unknown_end: bool,
    /// Whether the replica reports that it may lack records.
    has_doubt: bool,
    /// Whether it has reported that ever since its broker's start.
    has_stored_doubt: bool,
    /// Whether its disk was repaired, and it has not started without doubt since.
    may_regain_doubt: bool,
    /// The size at the last read. A change of the size alone means compaction.
    size_bytes: u64,
    /// Whether all batches must be read again.
    is_stale: bool,
    /// Whether a power cut or a disk fault interrupted a step, which may have been truncating
    /// uncommitted records.
    pub is_interrupted: bool,
}

impl ReplicaLog {
    /// The end of the log.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.batches.last().map_or(0, |batch| batch.next)
    }
}

/// Reads the records of a replica from an offset on, as far as they can be read. Also returns
/// whether they reach the end of the log.
pub(super) type Records<'a> = &'a dyn Fn(&TopicIdPartition, Offset) -> (Bytes, bool);

/// The batches that any replica of a partition ever had, by leader epoch and base offset.
type Written = BTreeMap<(i32, i64), BatchMark>;

#[derive(Debug, Default)]
pub struct Replicas {
    logs: BTreeMap<(TopicIdPartition, BrokerId), ReplicaLog>,
    /// The last contents of logs that were deleted with their replica.
    given_up: BTreeMap<(TopicIdPartition, BrokerId), ReplicaLog>,
    written: BTreeMap<TopicIdPartition, Written>,
    /// The brokers whose disk is damaged and not repaired yet, and whether the damage may have
    /// left no trace.
    damaged: BTreeMap<BrokerId, bool>,
}

/// The changes to the log of one replica.
#[derive(Debug)]
pub(super) struct Changed {
    pub(super) tp: TopicIdPartition,
    pub(super) id: BrokerId,
    /// If the log was reopened: its previous state, including its durable end.
    pub(super) reopened: Option<ReplicaLog>,
    /// The batches that were truncated in this run.
    pub(super) cut: Vec<BatchMark>,
    /// The number of batches from the start that were already compared with the same epochs.
    pub(super) known: usize,
}

impl Replicas {
    /// All batches that any replica has had.
    pub(super) fn written(&self, tp: TopicIdPartition) -> impl Iterator<Item = &BatchMark> {
        self.written.get(&tp).into_iter().flat_map(|written| written.values())
    }

    /// A replica that was observed.
    #[must_use]
    pub fn get(&self, tp: TopicIdPartition, id: BrokerId) -> Option<&ReplicaLog> {
        self.logs.get(&(tp, id))
    }

    /// The last contents of a replica before it was deleted.
    #[must_use]
    pub fn given_up(&self, tp: TopicIdPartition, id: BrokerId) -> Option<&ReplicaLog> {
        self.given_up.get(&(tp, id))
    }

    /// The batches of a replica.
    pub(super) fn batches(&self, tp: TopicIdPartition, id: BrokerId) -> &[BatchMark] {
        self.logs.get(&(tp, id)).map_or(&[], |log| &log.batches)
    }

    /// A power cut or a disk fault interrupted a step of a broker.
    pub(super) fn on_interrupted(&mut self, id: BrokerId) {
        for ((_, owner), log) in &mut self.logs {
            log.is_interrupted |= *owner == id;
        }
    }

    /// Whether the disk of a broker is damaged and not repaired yet.
    #[must_use]
    pub fn is_damaged(&self, id: BrokerId) -> bool {
        self.damaged.contains_key(&id)
    }

    /// Whether a replica on a damaged disk is in doubt, or cannot know that it should be.
    pub(super) fn is_in_doubt(&self, tp: TopicIdPartition, id: BrokerId) -> bool {
        let has_doubt = self.get(tp, id).is_none_or(|log| log.has_doubt);
        // docs/explanation/guarantees.md: "After a crash before the next checkpoint, they are in
        // doubt again."
        let has_returned =
            self.get(tp, id).is_some_and(|log| log.may_regain_doubt && log.has_stored_doubt);
        has_returned
            || self.damaged.get(&id).is_some_and(|may_be_hidden| *may_be_hidden || has_doubt)
    }

    pub(super) fn on_damaged(&mut self, id: BrokerId, may_be_hidden: bool) {
        // The invariants see the old logs until the broker opens them again.
        for ((_, owner), log) in &mut self.logs {
            log.has_doubt |= *owner == id && self.damaged.get(&id) == Some(&true);
        }
        self.damaged.insert(id, may_be_hidden);
    }

    /// The logs of a broker are compared with the committed records again, because a repair may
    /// have written other batches.
    pub(super) fn on_repaired(&mut self, id: BrokerId) {
        self.damaged.remove(&id);
        for ((_, owner), log) in &mut self.logs {
            log.may_regain_doubt |= *owner == id;
            log.is_stale |= *owner == id;
        }
    }

    /// Removes the replicas of a broker, except those in `keep`. Returns the partitions of the
    /// removed replicas.
    pub(super) fn retain(
        &mut self,
        id: BrokerId,
        keep: &[TopicIdPartition],
    ) -> Vec<TopicIdPartition> {
        let is_gone = |(tp, owner): &(_, _)| *owner == id && !keep.contains(tp);
        let gone: Vec<_> = self.logs.keys().filter(|name| is_gone(name)).copied().collect();
        for name in &gone {
            let log = self.logs.remove(name).expect("it was just there");
            self.given_up.insert(*name, log);
        }
        gone.into_iter().map(|(tp, _)| tp).collect()
    }

    pub(super) fn get_mut(
        &mut self,
        tp: TopicIdPartition,
        id: BrokerId,
    ) -> Option<&mut ReplicaLog> {
        self.logs.get_mut(&(tp, id))
    }
}

/// Returns the properties from the header of a batch.
pub(super) fn mark(header: &BatchHeader) -> BatchMark {
    BatchMark {
        base: header.base_offset.0,
        next: header.next_offset().0,
        epoch: header.partition_leader_epoch.0,
        crc: header.crc,
        producer: header.producer_id.0,
        producer_epoch: header.producer_epoch.0,
        sequence: header.base_sequence,
        count: header.record_count,
        is_marker: header.attributes.is_control(),
        max_timestamp: header.max_timestamp.0,
        bytes: header.size(),
    }
}
