//! The entries of a log's producers in memory.
//!
//! Most entries of a large table belong to short-lived producers that have written one batch. They
//! have a short form. Callers see the same [`ProducerEntry`] in both forms.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{BatchMetadata, ProducerEntry};

/// The entries by producer ID.
#[derive(Debug, Clone, Default)]
pub(super) struct ProducerTable {
    entries: BTreeMap<i64, StoredEntry>,
}

impl ProducerTable {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn contains(&self, producer: i64) -> bool {
        self.entries.contains_key(&producer)
    }

    pub(super) fn get(&self, producer: i64) -> Option<Cow<'_, ProducerEntry>> {
        self.entries.get(&producer).map(StoredEntry::entry)
    }

    /// The entry has the full form afterwards.
    pub(super) fn get_mut(&mut self, producer: i64) -> Option<&mut ProducerEntry> {
        let stored = self.entries.get_mut(&producer)?;
        if matches!(stored, StoredEntry::Short { .. }) {
            let entry = Box::new(stored.entry().into_owned());
            *stored = StoredEntry::Full { entry };
        }
        stored.full_mut()
    }

    /// Adds an entry, or replaces the earlier one.
    pub(super) fn insert(&mut self, producer: i64, entry: ProducerEntry) {
        self.entries.insert(producer, StoredEntry::new(entry));
    }

    pub(super) fn remove(&mut self, producer: i64) {
        self.entries.remove(&producer);
    }

    /// In the order of the IDs.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, Cow<'_, ProducerEntry>)> {
        self.entries.iter().map(|(producer, stored)| (*producer, stored.entry()))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = Cow<'_, ProducerEntry>> {
        self.entries.values().map(StoredEntry::entry)
    }

    /// The entries that have an open transaction.
    pub(super) fn open_mut(&mut self) -> impl Iterator<Item = &mut ProducerEntry> {
        let full = self.entries.values_mut().filter_map(StoredEntry::full_mut);
        full.filter(|entry| entry.open_transaction >= 0)
    }

    /// Removes the entries without an open transaction whose last write is too old.
    pub(super) fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        self.entries.retain(|_, stored| {
            let idle_since_ms = stored.idle_since_ms();
            idle_since_ms.is_none_or(|since_ms| now_ms.saturating_sub(since_ms) < expiration_ms)
        });
    }

    /// The oldest time of a last write, among the entries without an open transaction.
    pub(super) fn oldest_write_ms(&self) -> Option<i64> {
        self.entries.values().filter_map(StoredEntry::idle_since_ms).min()
    }

    pub(super) fn set_last_writes(&mut self, now_ms: i64) {
        for stored in self.entries.values_mut() {
            match stored {
                StoredEntry::Short { last_write_ms, .. } => *last_write_ms = now_ms,
                StoredEntry::Full { entry, .. } => entry.last_write_ms = now_ms,
            }
        }
    }
}

/// Compares what a snapshot stores.
impl PartialEq for ProducerTable {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for ProducerTable {}

#[derive(Debug, Clone)]
enum StoredEntry {
    /// One batch, and neither a transaction nor a marker. The fields are not a struct, because the
    /// discriminant would then take eight more bytes.
    Short {
        epoch: i16,
        base_sequence: i32,
        last_sequence: i32,
        base_offset: i64,
        timestamp: i64,
        last_write_ms: i64,
    },
    Full {
        entry: Box<ProducerEntry>,
    },
}

impl StoredEntry {
    /// Chooses the short form only if that gives the same entry back.
    fn new(entry: ProducerEntry) -> Self {
        let BatchMetadata { base_sequence, last_sequence, base_offset, timestamp, .. } =
            entry.batches[0];
        let short = Self::Short {
            epoch: entry.epoch,
            base_sequence,
            last_sequence,
            base_offset,
            timestamp,
            last_write_ms: entry.last_write_ms,
        };
        let is_same = *short.entry() == entry;
        if is_same { short } else { Self::Full { entry: Box::new(entry) } }
    }

    fn entry(&self) -> Cow<'_, ProducerEntry> {
        match *self {
            Self::Full { ref entry, .. } => Cow::Borrowed(&**entry),
            Self::Short {
                epoch,
                base_sequence,
                last_sequence,
                base_offset,
                timestamp,
                last_write_ms,
            } => {
                let offset_delta = last_sequence.wrapping_sub(base_sequence) & i32::MAX;
                let last_offset = base_offset.wrapping_add(i64::from(offset_delta));
                let mut entry = ProducerEntry::new(last_write_ms);
                entry.epoch = epoch;
                entry.last_timestamp = timestamp;
                entry.add_batch(BatchMetadata {
                    base_sequence,
                    last_sequence,
                    base_offset,
                    last_offset,
                    timestamp,
                });
                Cow::Owned(entry)
            }
        }
    }

    fn full_mut(&mut self) -> Option<&mut ProducerEntry> {
        match self {
            Self::Short { .. } => None,
            Self::Full { entry, .. } => Some(&mut **entry),
        }
    }

    /// The time of the last write. `None` during a transaction.
    fn idle_since_ms(&self) -> Option<i64> {
        match self {
            Self::Short { last_write_ms, .. } => Some(*last_write_ms),
            Self::Full { entry, .. } => (entry.open_transaction < 0).then_some(entry.last_write_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(base_sequence: i32, last_sequence: i32, last_offset: i64) -> ProducerEntry {
        let mut entry = ProducerEntry { epoch: 3, last_timestamp: 7, ..ProducerEntry::new(5) };
        let batch = BatchMetadata {
            base_sequence,
            last_sequence,
            base_offset: 10,
            last_offset,
            timestamp: 7,
        };
        entry.add_batch(batch);
        entry
    }

    #[track_caller]
    fn check(entry: ProducerEntry, is_short: bool) {
        let stored = StoredEntry::new(entry.clone());
        assert_eq!(matches!(stored, StoredEntry::Short { .. }), is_short);
        assert_eq!(stored.entry().into_owned(), entry);
    }

    /// Regression: a producer with one batch took as much memory as one with five and a marker.
    #[test]
    fn an_entry_with_one_batch_is_short() {
        assert!(size_of::<StoredEntry>() <= 40);
        check(entry(0, 2, 12), true);
        check(entry(i32::MAX, 1, 12), true);
        check(entry(-1, -1, 12), false);
        check(ProducerEntry { open_transaction: 10, ..entry(0, 2, 12) }, false);
        check(ProducerEntry::new(5), false);
    }
}
