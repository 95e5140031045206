//! Estimates what a broker holds only for the undo of each operation.
//!
//! Open files and their maps are not listed: idle logs have none, and the others share a limit.

use std::collections::BTreeMap;

use varve_metadata::MetadataImage;
use varve_partition::shard::Partitions;
use varve_protocol::history::OperationId;
use varve_protocol::vocabulary::BrokerId;

/// The memory of a topic in the metadata, without its settings.
const TOPIC_MEMORY_BYTES: u64 = 2 << 10;
/// The memory of a partition in the metadata, which every broker has.
const PARTITION_MEMORY_BYTES: u64 = 1 << 10;
/// The memory of a replica and its log, without segments.
const REPLICA_MEMORY_BYTES: u64 = 6 << 10;
const SEGMENT_MEMORY_BYTES: u64 = 1 << 10;
/// A closed segment has an index and a snapshot. The last one stands for the directory and the state.
const SEGMENT_INODES: u64 = 3;
/// The space of a directory, or of the header of a segment.
const BLOCK_BYTES: u64 = 4 << 10;

/// What the end of an operation would free.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Holding {
    pub(super) record_bytes: u64,
    /// The records, and the space that a log takes even if it is empty.
    pub(super) disk_bytes: u64,
    pub(super) inodes: u64,
    pub(super) memory_bytes: u64,
}

impl Holding {
    fn add_segments(&mut self, count: usize, record_bytes: u64) {
        self.record_bytes += record_bytes;
        self.disk_bytes += record_bytes;
        self.inodes += count as u64 * SEGMENT_INODES;
        self.memory_bytes += count as u64 * SEGMENT_MEMORY_BYTES;
    }
}

/// The holdings of all operations that keep something on this broker.
#[derive(Debug, Default)]
pub(super) struct Holdings(BTreeMap<OperationId, Holding>);

impl Holdings {
    pub(super) fn measure(image: &MetadataImage, partitions: &Partitions) -> Self {
        let mut kept: BTreeMap<OperationId, Holding> = BTreeMap::new();
        if image.history().count() == 0 {
            return Self(kept);
        }
        for topic in image.stored_topics() {
            if let Some(deletion) = topic.deleted_by {
                kept.entry(deletion).or_default().memory_bytes +=
                    TOPIC_MEMORY_BYTES + topic.partitions.len() as u64 * PARTITION_MEMORY_BYTES;
            }
            for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
                let keeps_records = topic.deleted_by.is_some() || !partition.trims.is_empty();
                let Some(handle) = keeps_records.then(|| partitions.get(&name)).flatten() else {
                    continue;
                };
                let log = handle.reader();
                // Everything counts for the first operation whose end would free it.
                let mut left_bytes = log.size_bytes();
                let mut counted_segments = 0;
                for trim in &partition.trims {
                    let later_bytes = log.bytes_from(trim.end).min(left_bytes);
                    let segments =
                        log.segment_count_below(trim.end).saturating_sub(counted_segments);
                    let holding = kept.entry(trim.operation).or_default();
                    holding.add_segments(segments, left_bytes - later_bytes);
                    left_bytes = later_bytes;
                    counted_segments += segments;
                }
                if let Some(deletion) = topic.deleted_by {
                    let segments = log.segment_count().saturating_sub(counted_segments);
                    let holding = kept.entry(deletion).or_default();
                    holding.add_segments(segments, left_bytes);
                    holding.disk_bytes += (1 + segments as u64) * BLOCK_BYTES;
                    holding.memory_bytes += REPLICA_MEMORY_BYTES;
                }
            }
        }
        Self(kept)
    }

    /// How much of one resource each operation holds.
    pub(super) fn of(&self, resource: fn(&Holding) -> u64) -> BTreeMap<OperationId, u64> {
        self.0.iter().map(|(id, holding)| (*id, resource(holding))).collect()
    }
}

/// About the bytes of the records that this broker stores only for each operation.
pub fn kept_bytes(image: &MetadataImage, partitions: &Partitions) -> BTreeMap<OperationId, u64> {
    Holdings::measure(image, partitions).of(|holding| holding.record_bytes)
}

/// About the memory that a broker needs for the topics that are not deleted.
pub(super) fn live_memory_bytes(image: &MetadataImage, broker: BrokerId) -> u64 {
    let mut bytes = 0;
    for topic in image.topics() {
        let own = topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
        bytes += TOPIC_MEMORY_BYTES
            + topic.partitions.len() as u64 * PARTITION_MEMORY_BYTES
            + own.count() as u64 * (REPLICA_MEMORY_BYTES + SEGMENT_MEMORY_BYTES);
    }
    bytes
}
