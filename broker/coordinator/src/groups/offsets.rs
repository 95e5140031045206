//! The committed offsets of one group.
//!
//! The map contains only durable commits. It always equals the result of replaying the durable
//! records of the partition.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicId};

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
    /// See [`mirror_epoch`]. A copy from the source of a mirror has none.
    pub mirror_epoch: Option<LeaderEpoch>,
}

/// What marks an offset that a client commits now in a mirror: the first epoch of the partition. No copy
/// replaces it. The marks of a topic lapse when it becomes a mirror again.
#[must_use]
pub fn mirror_epoch(topic: &TopicImage, partition: i32) -> Option<LeaderEpoch> {
    topic.source.as_ref()?;
    Some(topic.partition(PartitionIndex(partition))?.mirror?.first_epoch)
}

impl Committed {
    /// Its topic, also if that is deleted and can return. `key` is the topic in the key of its record.
    #[must_use]
    pub fn stored_topic<'a>(&self, key: &str, image: &'a MetadataImage) -> Option<&'a TopicImage> {
        find_stored_topic(image, key, self.topic_id)
    }

    /// Its topic, unless that is deleted.
    #[must_use]
    pub fn live_topic<'a>(&self, key: &str, image: &'a MetadataImage) -> Option<&'a TopicImage> {
        self.stored_topic(key, image).filter(|topic| topic.deleted_by.is_none())
    }
}

/// The topic of an offset. An offset without a topic ID belongs to the last topic with its name.
#[must_use]
pub fn find_stored_topic<'a>(
    image: &'a MetadataImage,
    key: &str,
    id: TopicId,
) -> Option<&'a TopicImage> {
    let deleted = || image.history().deletions_of(key).last()?.action.topic_id();
    let id = if id == TopicId::ZERO { image.topic_id(key).or_else(deleted)? } else { id };
    image.stored_topic(id).map(|topic| &**topic)
}

/// A value for each partition, by topic. By default, the value is the committed offset.
///
/// The topic is the one in the key of the record. That is not always the name which the topic has now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offsets<T = Committed> {
    topics: BTreeMap<String, BTreeMap<i32, T>>,
    /// Invariant: the number of positions of each topic ID that has any.
    ids: BTreeMap<TopicId, usize>,
    /// Invariant: the number of positions.
    count: usize,
    /// Invariant: the sum of the lengths of the topic and the metadata of each position.
    text_bytes: usize,
}

impl<T> Default for Offsets<T> {
    fn default() -> Self {
        Self { topics: BTreeMap::new(), ids: BTreeMap::new(), count: 0, text_bytes: 0 }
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
        self.count
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

impl Offsets {
    /// The offsets of the topics that are not deleted, with the names that those have now.
    pub fn live<'a>(
        &'a self,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = (&'a str, i32, &'a Committed)> {
        self.iter().filter_map(move |(key, partition, committed)| {
            Some((&*committed.live_topic(key, image)?.name, partition, committed))
        })
    }

    /// Returns a function that finds the offset of a partition of this topic.
    pub fn of_topic<'a>(&'a self, topic: &TopicImage) -> impl Fn(i32) -> Option<&'a Committed> {
        let id = topic.id;
        let key = self.key_of(topic);
        let partitions = self.topics.get(key.unwrap_or(&topic.name));
        move |partition| {
            let committed = partitions?.get(&partition)?;
            [id, TopicId::ZERO].contains(&committed.topic_id).then_some(committed)
        }
    }

    /// Whether an undo can bring back a topic of these offsets.
    #[must_use]
    pub fn has_deleted_topic(&self, image: &MetadataImage) -> bool {
        let mut topics = self.topics().filter_map(|(key, first)| first.stored_topic(key, image));
        image.stored_partition_count() > image.partition_count()
            && topics.any(|topic| topic.deleted_by.is_some())
    }
}

impl<T: Borrow<Committed>> Offsets<T> {
    /// Each key, with its first offset.
    pub(super) fn topics(&self) -> impl Iterator<Item = (&str, &Committed)> {
        self.topics.iter().filter_map(|(key, partitions)| {
            Some((key.as_str(), partitions.first_key_value()?.1.borrow()))
        })
    }

    /// The ID of the topic that uses a key.
    pub(super) fn id_at(&self, key: &str) -> Option<TopicId> {
        self.at(key).next().map(|(_, committed)| committed.topic_id)
    }

    pub(super) fn at(&self, key: &str) -> impl Iterator<Item = (i32, &Committed)> {
        let partitions = self.topics.get(key).into_iter().flatten();
        partitions.map(|(partition, value)| (*partition, value.borrow()))
    }

    /// The key of a topic's offsets, unless it is the name.
    pub(super) fn key_of(&self, topic: &TopicImage) -> Option<&str> {
        if self.id_at(&topic.name) == Some(topic.id) || !self.ids.contains_key(&topic.id) {
            return None;
        }
        self.topics().find(|(_, first)| first.topic_id == topic.id).map(|(key, _)| key)
    }

    pub(super) fn insert(&mut self, topic: &str, partition: i32, value: T) {
        self.count += 1;
        *self.ids.entry(value.borrow().topic_id).or_default() += 1;
        self.text_bytes += text_bytes(topic, value.borrow());
        let Some(partitions) = self.topics.get_mut(topic) else {
            self.topics.insert(topic.to_owned(), BTreeMap::from([(partition, value)]));
            return;
        };
        if let Some(replaced) = partitions.insert(partition, value) {
            self.on_removed(topic, replaced.borrow());
        }
    }

    pub(super) fn remove(&mut self, topic: &str, partition: i32) {
        let Some(partitions) = self.topics.get_mut(topic) else { return };
        let Some(removed) = partitions.remove(&partition) else { return };
        if partitions.is_empty() {
            self.topics.remove(topic);
        }
        self.on_removed(topic, removed.borrow());
    }

    fn on_removed(&mut self, topic: &str, removed: &Committed) {
        self.count -= 1;
        let count = self.ids.get_mut(&removed.topic_id).expect("each position is counted");
        *count -= 1;
        if *count == 0 {
            self.ids.remove(&removed.topic_id);
        }
        self.text_bytes -= text_bytes(topic, removed);
    }
}

fn text_bytes(topic: &str, committed: &Committed) -> usize {
    topic.len() + committed.metadata.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_follow_the_positions() {
        let committed = |metadata: &str| Committed {
            offset: Offset(0),
            leader_epoch: -1,
            metadata: metadata.to_owned(),
            committed_at: TimestampMs(0),
            expires_at: None,
            topic_id: TopicId(1),
            mirror_epoch: None,
        };
        let mut offsets: Offsets = Offsets::default();
        offsets.insert("t", 0, committed("long"));
        offsets.insert("t", 1, committed("a"));
        offsets.insert("t", 0, committed("bc"));
        offsets.remove("t", 2);
        assert_eq!([offsets.len(), offsets.text_bytes()], [2, 5]);
        offsets.remove("t", 0);
        offsets.remove("t", 1);
        assert_eq!(offsets, Offsets::default());
    }
}
