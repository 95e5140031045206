//! Maps each key to the offset of its newest record, with limited memory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, RandomState};

use varve_sabotage::{self as sabotage, Sabotage};

/// The size of a slot in the hash table: hash, offset, and the table's control byte.
const SLOT_BYTES: u64 = 16 + 8 + 1;
/// The minimum number of slots, whatever the limit is.
const SLOTS_MIN: u64 = 8;

/// Maps a 128-bit hash of each key to the newest offset. The hash uses two random seeds, so that
/// clients cannot create collisions, and accidental ones are practically impossible.
#[derive(Debug)]
pub(crate) struct KeyMap {
    states: (RandomState, RandomState),
    newest: HashMap<(u64, u64), i64>,
    keys_max: usize,
}

impl KeyMap {
    /// Creates a map with the size that [`table_bytes`] has returned. All memory is allocated at
    /// once, because a growing table temporarily needs half as much again.
    pub(super) fn new(table_bytes: u64) -> Self {
        let slots = usize::try_from(table_bytes / SLOT_BYTES).expect("a table fits into memory");
        let keys_max = slots / 8 * 7;
        let newest = HashMap::with_capacity(keys_max);
        Self { states: (RandomState::new(), RandomState::new()), newest, keys_max }
    }

    fn hash(&self, key: &[u8]) -> (u64, u64) {
        (self.states.0.hash_one(key), self.states.1.hash_one(key))
    }

    /// Stores a record, which must be newer than all earlier ones. Returns false if its key is new
    /// and the map is full.
    pub(super) fn note(&mut self, key: &[u8], offset: i64) -> bool {
        let hash = self.hash(key);
        let is_full = self.newest.len() >= self.keys_max;
        match self.newest.entry(hash) {
            Entry::Occupied(mut newest) => {
                newest.insert(offset);
            }
            Entry::Vacant(_) if is_full => return false,
            Entry::Vacant(free) => {
                free.insert(offset);
            }
        }
        true
    }

    /// Whether the map has no newer record of this key.
    pub(super) fn is_newest(&self, key: &[u8], offset: i64) -> bool {
        let first_kept = i64::from(sabotage::is_on(Sabotage::DropLatestRecord));
        let newest = self.newest.get(&self.hash(key));
        newest.is_none_or(|newest| offset >= *newest + first_kept)
    }
}

/// The size of the smallest table that has space for all keys, or of the largest one that fits into
/// `bytes_max`. The number of slots is a power of two, and seven of eight are used.
pub(super) fn table_bytes(keys: u64, bytes_max: u64) -> u64 {
    let wanted = (keys.min(1 << 40) * 8).div_ceil(7).next_power_of_two();
    let allowed = (bytes_max / SLOT_BYTES).checked_ilog2().map_or(0, |log| 1 << log);
    wanted.min(allowed).max(SLOTS_MIN) * SLOT_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(keys: u64, bytes_max: u64, slots: u64) {
        let bytes = table_bytes(keys, bytes_max);
        assert_eq!(bytes, slots * SLOT_BYTES);
        // The standard library allocates a table of the same size.
        let map = KeyMap::new(bytes);
        assert_eq!(map.newest.capacity(), map.keys_max);
        assert_eq!(map.keys_max as u64, slots / 8 * 7);
    }

    #[test]
    fn a_table_is_as_large_as_needed_and_no_larger_than_allowed() {
        check(0, 0, 8);
        check(1_000_000, 0, 8);
        check(7, 1 << 20, 8);
        check(8, 1 << 20, 16);
        check(u64::MAX, 1 << 20, 32_768);
        check(1_000_000, 96 << 20, 2_097_152);
    }

    #[test]
    fn a_full_map_still_notes_the_keys_that_it_has() {
        let mut map = KeyMap::new(table_bytes(7, 0));
        for offset in 0..7 {
            assert!(map.note(&[u8::try_from(offset).unwrap()], offset));
        }
        assert!(!map.note(b"another", 7));
        assert!(map.note(&[3], 8));
        assert!(map.is_newest(b"another", 0));
        assert!(!map.is_newest(&[3], 3));
        assert!(map.is_newest(&[3], 8));
    }
}
