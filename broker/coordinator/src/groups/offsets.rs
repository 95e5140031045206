//! The committed offsets of one group.
//!
//! The map contains only durable commits. It always equals the result of replaying the durable
//! records of the partition.

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{Offset, TimestampMs, TopicId};

/// Topics and partitions, without what was committed for them.
pub(super) type Positions = Vec<(String, i32)>;

/// One committed position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, or −1.
    pub leader_epoch: i32,
    /// The consumer's metadata, which is returned unchanged.
    pub metadata: String,
    /// When it was committed, by the broker's wall clock.
    pub committed_at: TimestampMs,
    /// When it expires, if the request had a retention time (OffsetCommit v2 to v4).
    pub expires_at: Option<TimestampMs>,
    /// The id of its topic; `ZERO` if the record has none.
    pub topic_id: TopicId,
}

/// A value for each partition, by topic. By default, the value is the committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offsets<T = Committed> {
    topics: BTreeMap<String, BTreeMap<i32, T>>,
}

impl<T> Default for Offsets<T> {
    fn default() -> Self {
        Self { topics: BTreeMap::new() }
    }
}

impl<T> Offsets<T> {
    /// The position of a partition.
    #[must_use]
    pub fn get(&self, topic: &str, partition: i32) -> Option<&T> {
        self.topics.get(topic)?.get(&partition)
    }

    /// All positions, ordered by topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i32, &T)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(move |(partition, committed)| (topic.as_str(), *partition, committed))
        })
    }

    /// How many positions there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.values().map(BTreeMap::len).sum()
    }

    pub(super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn insert(&mut self, topic: &str, partition: i32, value: T) {
        match self.topics.get_mut(topic) {
            Some(partitions) => {
                partitions.insert(partition, value);
            }
            None => {
                self.topics.insert(topic.to_owned(), BTreeMap::from([(partition, value)]));
            }
        }
    }

    pub(super) fn remove(&mut self, topic: &str, partition: i32) {
        if let Some(partitions) = self.topics.get_mut(topic) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.topics.remove(topic);
            }
        }
    }
}
