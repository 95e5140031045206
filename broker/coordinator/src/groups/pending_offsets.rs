//! Offsets that producers have committed for one group in transactions that are still open.
//!
//! They are ordinary records in transactional batches, and the marker of the transaction commits or
//! drops them. Of two records for one partition, the later one in the log counts, in whichever order
//! their transactions end. Compaction decides in the same way.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::TopicImage;
use varve_protocol::vocabulary::{ProducerId, TopicId};

use super::offsets::{Committed, Offsets};

/// The pending offsets of one group.
///
/// Invariant: each of them is later in the log than the committed offset of its partition.
#[derive(Clone, Debug, Default)]
pub struct PendingOffsets {
    /// Invariant: no producer without offsets.
    producers: BTreeMap<ProducerId, Offsets<Entry>>,
    /// The number of offsets that were ever inserted.
    inserted: u64,
}

#[derive(Clone, Debug)]
struct Entry {
    committed: Committed,
    /// Increases with the position of the record in the log.
    order: u64,
}

impl Borrow<Committed> for Entry {
    fn borrow(&self) -> &Committed {
        &self.committed
    }
}

impl PendingOffsets {
    /// Whether an open transaction may still change the committed offset of a partition.
    #[must_use]
    pub fn contains(&self, topic: &str, partition: i32) -> bool {
        self.of_partition(topic, partition).next().is_some()
    }

    /// The partitions of a topic whose committed offsets an open transaction may still change.
    #[must_use]
    pub fn partitions_of(&self, topic: &TopicImage) -> BTreeSet<i32> {
        let all = self.producers.values();
        all.flat_map(|own| own.at(own.key_of(topic).unwrap_or(&topic.name)))
            .filter(|(_, committed)| [topic.id, TopicId::ZERO].contains(&committed.topic_id))
            .map(|(partition, _)| partition)
            .collect()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// The producers, ordered by ID.
    pub fn producers(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.keys().copied()
    }

    /// All pending offsets, ordered by producer, topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i32, &Committed)> {
        let entries = self.producers.values().flat_map(Offsets::iter);
        entries.map(|(topic, partition, entry)| (topic, partition, &entry.committed))
    }

    /// Each key of each producer, with its first offset.
    pub(super) fn topics(&self) -> impl Iterator<Item = (&str, &Committed)> {
        self.producers.values().flat_map(Offsets::topics)
    }

    pub(super) fn offset_count(&self) -> usize {
        self.producers.values().map(Offsets::len).sum()
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.producers.values().map(Offsets::text_bytes).sum()
    }

    /// The pending offsets of all producers for one partition.
    pub(super) fn of_partition(
        &self,
        topic: &str,
        partition: i32,
    ) -> impl Iterator<Item = &Committed> {
        let entries = self.producers.values().filter_map(move |own| own.get(topic, partition));
        entries.map(|entry| &entry.committed)
    }

    /// Adds an offset, or replaces the producer's earlier one for the partition.
    pub(super) fn insert(
        &mut self,
        producer_id: ProducerId,
        topic: &str,
        partition: i32,
        committed: Committed,
    ) {
        let entry = Entry { committed, order: self.inserted };
        self.inserted += 1;
        self.producers.entry(producer_id).or_default().insert(topic, partition, entry);
    }

    /// A record outside of a transaction has committed or deleted the offset of a partition.
    pub(super) fn on_replaced(&mut self, topic: &str, partition: i32) {
        self.remove_before(self.inserted, topic, partition);
    }

    /// The transaction of a producer has ended. If it was committed, moves its offsets to
    /// `committed`, and returns their number.
    pub(super) fn on_marker(
        &mut self,
        producer_id: ProducerId,
        is_commit: bool,
        committed: &mut Offsets,
    ) -> usize {
        let Some(ended) = self.producers.remove(&producer_id).filter(|_| is_commit) else {
            return 0;
        };
        for (topic, partition, entry) in ended.iter() {
            committed.insert(topic, partition, entry.committed.clone());
            self.remove_before(entry.order, topic, partition);
        }
        ended.len()
    }

    fn remove_before(&mut self, order: u64, topic: &str, partition: i32) {
        self.producers.retain(|_, offsets| {
            if offsets.get(topic, partition).is_some_and(|entry| entry.order < order) {
                offsets.remove(topic, partition);
            }
            !offsets.is_empty()
        });
    }
}
