//! The table of assigned partitions. A partition has an index as long as it is assigned, so that names are compared
//! only where the application or a response refers to a partition by its name.
//!
//! The table also records which partitions have changed, so that a fetcher looks at those only.

use super::super::partition::Partition;
use super::super::partition_index::PartitionIndex;
use crate::record::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::consumer) struct PartitionTable {
    slots: Vec<Slot>,
    /// Slots without a partition.
    free: Vec<PartitionIndex>,
    names: BTreeMap<Arc<str>, BTreeMap<i32, PartitionIndex>>,
    /// Each slot with the version of its last change.
    changes: BTreeSet<(u64, PartitionIndex)>,
    /// Increases whenever changes are read.
    version: u64,
}

#[derive(Debug)]
struct Slot {
    at: TopicPartition,
    partition: Option<Partition>,
    /// The version of the table at the last change of this slot.
    changed_in: u64,
}

impl PartitionTable {
    pub(in crate::consumer) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(in crate::consumer) fn index_of(
        &self,
        topic: &str,
        partition: i32,
    ) -> Option<PartitionIndex> {
        self.names.get(topic)?.get(&partition).copied()
    }

    pub(in crate::consumer) fn get(&self, at: &TopicPartition) -> Option<&Partition> {
        let index = self.index_of(&at.topic, at.partition)?;
        Some(self.by_index(index)?.1)
    }

    /// As [`by_index_mut`](Self::by_index_mut).
    pub(in crate::consumer) fn get_mut(&mut self, at: &TopicPartition) -> Option<&mut Partition> {
        let index = self.index_of(&at.topic, at.partition)?;
        self.by_index_mut(index)
    }

    pub(in crate::consumer) fn by_index(
        &self,
        index: PartitionIndex,
    ) -> Option<(&TopicPartition, &Partition)> {
        let slot = &self.slots[index.0];
        Some((&slot.at, slot.partition.as_ref()?))
    }

    /// The partition counts as changed, even if the caller only reads it.
    pub(in crate::consumer) fn by_index_mut(
        &mut self,
        index: PartitionIndex,
    ) -> Option<&mut Partition> {
        self.mark_changed(index);
        self.slots[index.0].partition.as_mut()
    }

    /// As [`by_index_mut`](Self::by_index_mut), as long as the partition has this token.
    pub(in crate::consumer) fn current_mut(
        &mut self,
        index: PartitionIndex,
        token: u64,
    ) -> Option<&mut Partition> {
        self.by_index_mut(index).filter(|partition| partition.token == token)
    }

    /// Adds a partition that is not in the table.
    pub(in crate::consumer) fn insert(&mut self, at: TopicPartition, partition: Partition) {
        let index = self.free.pop().unwrap_or(PartitionIndex(self.slots.len()));
        let numbers = self.names.entry(Arc::clone(&at.topic)).or_default();
        let previous = numbers.insert(at.partition, index);
        assert!(previous.is_none(), "a partition is in the table once");
        if index.0 == self.slots.len() {
            let changed_in = self.version;
            self.slots.push(Slot { at, partition: Some(partition), changed_in });
            self.changes.insert((changed_in, index));
        } else {
            let slot = &mut self.slots[index.0];
            slot.at = at;
            slot.partition = Some(partition);
            self.mark_changed(index);
        }
    }

    pub(in crate::consumer) fn remove(&mut self, at: &TopicPartition) -> Option<Partition> {
        let numbers = self.names.get_mut(&at.topic)?;
        let index = numbers.remove(&at.partition)?;
        if numbers.is_empty() {
            self.names.remove(&at.topic);
        }
        self.free.push(index);
        self.mark_changed(index);
        self.slots[index.0].partition.take()
    }

    /// All partitions, by name.
    pub(in crate::consumer) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &Partition)> {
        let indexes = self.names.values().flat_map(|numbers| numbers.values());
        indexes.filter_map(move |index| self.by_index(*index))
    }

    /// All partitions, by index. They count as changed.
    pub(in crate::consumer) fn iter_mut(
        &mut self,
    ) -> impl Iterator<Item = (&TopicPartition, &mut Partition)> {
        for index in 0..self.slots.len() {
            self.mark_changed(PartitionIndex(index));
        }
        self.slots.iter_mut().filter_map(|slot| Some((&slot.at, slot.partition.as_mut()?)))
    }

    /// Returns the slots that have changed since the last call with `seen`, which starts at 0. Removed partitions are
    /// among them.
    pub(in crate::consumer) fn changed_since(&mut self, seen: &mut u64) -> Vec<PartitionIndex> {
        let changed = self.changes.range((*seen, PartitionIndex(0))..);
        let changed = changed.map(|(_, index)| *index).collect();
        self.version += 1;
        *seen = self.version;
        changed
    }

    fn mark_changed(&mut self, index: PartitionIndex) {
        let slot = &mut self.slots[index.0];
        if slot.changed_in != self.version {
            self.changes.remove(&(slot.changed_in, index));
            self.changes.insert((self.version, index));
            slot.changed_in = self.version;
        }
    }
}

impl<'a> IntoIterator for &'a PartitionTable {
    type Item = (&'a TopicPartition, &'a Partition);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter().collect::<Vec<_>>().into_iter()
    }
}

impl<'a> IntoIterator for &'a mut PartitionTable {
    type Item = (&'a TopicPartition, &'a mut Partition);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut().collect::<Vec<_>>().into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::consumer::partition::Phase;

    fn table(names: &[(&str, i32)]) -> PartitionTable {
        let mut table = PartitionTable::default();
        for (token, name) in (1..).zip(names) {
            insert(&mut table, name.0, name.1, token);
        }
        table
    }

    fn insert(table: &mut PartitionTable, topic: &str, partition: i32, token: u64) {
        let partition_state = Partition::new(token, Phase::Committed, clock::now());
        table.insert(TopicPartition::new(topic, partition), partition_state);
    }

    fn names(table: &PartitionTable) -> String {
        let names: Vec<String> = table.iter().map(|(at, _)| at.to_string()).collect();
        names.join(" ")
    }

    #[test]
    fn partitions_are_found_by_name_and_by_index() {
        let mut table = table(&[("b", 0), ("a", 10), ("a", 9)]);
        assert_eq!(names(&table), "a-9 a-10 b-0");
        let index = table.index_of("a", 10).unwrap();
        assert_eq!(table.by_index(index).unwrap().1.token, 2);
        assert!(table.current_mut(index, 2).is_some());
        assert!(table.current_mut(index, 3).is_none());
        assert_eq!(table.get(&TopicPartition::new("a", 9)).unwrap().token, 3);
        assert!(table.get(&TopicPartition::new("a", 0)).is_none());
        assert!(table.get(&TopicPartition::new("c", 0)).is_none());
    }

    #[test]
    fn a_free_slot_is_used_again_under_another_token() {
        let mut table = table(&[("a", 0), ("b", 0)]);
        let index = table.index_of("a", 0).unwrap();
        assert_eq!(table.remove(&TopicPartition::new("a", 0)).unwrap().token, 1);
        assert!(table.remove(&TopicPartition::new("a", 0)).is_none());
        assert!(table.by_index(index).is_none());
        insert(&mut table, "c", 5, 7);
        assert_eq!(table.index_of("c", 5), Some(index));
        assert!(table.current_mut(index, 1).is_none());
        assert_eq!(names(&table), "b-0 c-5");
        table.remove(&TopicPartition::new("b", 0));
        table.remove(&TopicPartition::new("c", 5));
        assert!(table.is_empty());
    }

    #[test]
    fn every_reader_sees_each_change_once() {
        let mut table = table(&[("a", 0), ("a", 1), ("a", 2)]);
        let at = |partition| TopicPartition::new("a", partition);
        let mut first = 0;
        let mut second = 0;
        assert_eq!(table.changed_since(&mut first).len(), 3);
        assert!(table.changed_since(&mut first).is_empty());
        let index = table.index_of("a", 1).unwrap();
        assert!(table.get(&at(1)).is_some());
        assert!(table.changed_since(&mut first).is_empty(), "it was only read");
        table.get_mut(&at(1));
        table.get_mut(&at(1));
        assert_eq!(table.changed_since(&mut first), [index]);
        assert_eq!(table.changed_since(&mut second).len(), 3);
        table.remove(&at(1));
        assert_eq!(table.changed_since(&mut first), [index]);
        assert_eq!(table.changed_since(&mut second), [index]);
        assert_eq!(table.iter_mut().count(), 2);
        assert_eq!(table.changed_since(&mut second).len(), 3, "with the free slot");
    }
}
