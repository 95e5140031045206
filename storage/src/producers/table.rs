//! The entries of a log's producers in memory.
//!
//! Most entries of a large table belong to short-lived producers that have written one batch. They
//! have a short form. Callers see the same [`ProducerEntry`] in both forms.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{BatchMetadata, ProducerEntry};

/// The memory of a short entry. It includes the unused slots of a B-tree with ascending keys.
const SHORT_BYTES: u64 = 100;
/// The memory of a full entry, with the header of its allocation.
const FULL_BYTES: u64 = SHORT_BYTES + size_of::<ProducerEntry>() as u64 + 16;

/// Identifies those entries of one log whose memory the caller counts together. Accounts are not
/// stored, and have no effect on what a log accepts or forgets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerAccount(u32);

impl ProducerAccount {
    /// The account of an entry until the caller assigns one.
    pub const NONE: Self = Self(0);

    /// Never [`Self::NONE`].
    #[must_use]
    pub fn successor(self) -> Self {
        Self(self.0.checked_add(1).unwrap_or(1))
    }
}

/// What a batch adds to the producer state of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerGrowth {
    pub bytes: u64,
    /// The log has no entry for the producer yet.
    pub is_new_producer: bool,
}

/// The entries by producer ID.
#[derive(Debug, Clone, Default)]
pub(super) struct ProducerTable {
    entries: BTreeMap<i64, StoredEntry>,
    usage: Usage,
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
            self.usage.subtract(stored);
            *stored = StoredEntry::Full { account: stored.account(), entry };
            self.usage.add(stored);
        }
        stored.full_mut()
    }

    /// Adds an entry, or replaces the earlier one. It has no account.
    pub(super) fn insert(&mut self, producer: i64, entry: ProducerEntry) {
        let stored = StoredEntry::new(entry);
        self.usage.add(&stored);
        if let Some(replaced) = self.entries.insert(producer, stored) {
            self.usage.subtract(&replaced);
        }
    }

    pub(super) fn remove(&mut self, producer: i64) {
        if let Some(removed) = self.entries.remove(&producer) {
            self.usage.subtract(&removed);
        }
    }

    /// What the next batch of a producer adds. `None` if its entry cannot grow.
    pub(super) fn growth(&self, producer: i64, is_transactional: bool) -> Option<ProducerGrowth> {
        let stored = self.entries.get(&producer);
        let bytes = match stored {
            Some(StoredEntry::Full { .. }) => return None,
            Some(StoredEntry::Short { .. }) => FULL_BYTES - SHORT_BYTES,
            None if is_transactional => FULL_BYTES,
            None => SHORT_BYTES,
        };
        Some(ProducerGrowth { bytes, is_new_producer: stored.is_none() })
    }

    pub(super) fn assign(&mut self, producer: i64, new: ProducerAccount) {
        let Some(stored) = self.entries.get_mut(&producer) else { return };
        self.usage.subtract(stored);
        match &mut *stored {
            StoredEntry::Short { account, .. } | StoredEntry::Full { account, .. } => {
                *account = new
            }
        }
        self.usage.add(stored);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.usage.bytes
    }

    pub(super) fn account_bytes(&self, account: ProducerAccount) -> u64 {
        self.usage.by_account.get(&account).copied().unwrap_or(0)
    }

    /// Whether one of the `count` entries with the lowest last offsets may repeat a batch, and has a
    /// write since this time. Entries with an open transaction do not count.
    pub(super) fn has_active_among_oldest(&self, count: usize, since_ms: i64) -> bool {
        let idle = self.entries.values().filter(|stored| stored.idle_since_ms().is_some());
        let recent = idle.clone().filter(|stored| stored.idle_since_ms() >= Some(since_ms));
        let active = recent.map(StoredEntry::entry).filter(|entry| entry.may_repeat_batch());
        let first = active.map(|entry| entry.last_offset()).min();
        let Some(first) = first else { return false };
        idle.filter(|stored| stored.entry().last_offset() < first).take(count).count() < count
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
            let stays = idle_since_ms
                .is_none_or(|since_ms| now_ms.saturating_sub(since_ms) < expiration_ms);
            if !stays {
                self.usage.subtract(stored);
            }
            stays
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

/// The memory of all entries of a table.
#[derive(Debug, Clone, Default)]
struct Usage {
    /// Invariant: the sum of `by_account`.
    bytes: u64,
    /// Invariant: no amount is 0.
    by_account: BTreeMap<ProducerAccount, u64>,
}

impl Usage {
    fn add(&mut self, stored: &StoredEntry) {
        self.bytes += stored.bytes();
        *self.by_account.entry(stored.account()).or_default() += stored.bytes();
    }

    fn subtract(&mut self, stored: &StoredEntry) {
        self.bytes -= stored.bytes();
        let bytes = self.by_account.get_mut(&stored.account()).expect("each entry is counted");
        *bytes -= stored.bytes();
        if *bytes == 0 {
            self.by_account.remove(&stored.account());
        }
    }
}

#[derive(Debug, Clone)]
enum StoredEntry {
    /// One batch, and neither a transaction nor a marker. The fields are not a struct, because the
    /// discriminant would then take eight more bytes.
    Short {
        account: ProducerAccount,
        epoch: i16,
        base_sequence: i32,
        last_sequence: i32,
        base_offset: i64,
        timestamp: i64,
        last_write_ms: i64,
    },
    Full {
        account: ProducerAccount,
        entry: Box<ProducerEntry>,
    },
}

impl StoredEntry {
    /// Chooses the short form only if that gives the same entry back.
    fn new(entry: ProducerEntry) -> Self {
        let BatchMetadata { base_sequence, last_sequence, base_offset, timestamp, .. } =
            entry.batches[0];
        let account = ProducerAccount::NONE;
        let short = Self::Short {
            account,
            epoch: entry.epoch,
            base_sequence,
            last_sequence,
            base_offset,
            timestamp,
            last_write_ms: entry.last_write_ms,
        };
        let is_same = *short.entry() == entry;
        if is_same { short } else { Self::Full { account, entry: Box::new(entry) } }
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
                ..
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

    fn account(&self) -> ProducerAccount {
        match self {
            Self::Short { account, .. } | Self::Full { account, .. } => *account,
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Short { .. } => SHORT_BYTES,
            Self::Full { .. } => FULL_BYTES,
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

    #[test]
    fn accounts_follow_their_entries() {
        let account = ProducerAccount::NONE.successor();
        let mut table = ProducerTable::default();
        for producer in [1, 2, 3, 3] {
            table.insert(producer, entry(0, 2, 12));
        }
        table.assign(1, account);
        assert!(table.get_mut(1).is_some());
        table.remove(2);
        assert_eq!(table.account_bytes(account), FULL_BYTES);
        assert_eq!(table.account_bytes(ProducerAccount::NONE), SHORT_BYTES);
        table.expire(15, 10);
        assert_eq!(table.bytes(), 0);
        assert!(table.usage.by_account.is_empty());
    }
}
