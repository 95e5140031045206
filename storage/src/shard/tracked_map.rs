//! A sorted map that remembers which of its values may have changed.
//!
//! Periodic work visits only these values, so that idle ones cost nothing. Nobody has to report a
//! change: whatever was borrowed for one counts as changed.

use std::collections::{BTreeMap, BTreeSet};

/// A sorted map that remembers which values were added or mutably borrowed.
#[derive(Debug)]
pub struct TrackedMap<K, V> {
    entries: BTreeMap<K, TrackedValue<V>>,
    /// Invariant: the keys of the entries with `is_changed`.
    changed: BTreeSet<K>,
}

#[derive(Debug)]
struct TrackedValue<V> {
    value: V,
    /// Makes repeated borrows cheap.
    is_changed: bool,
}

impl<K, V> Default for TrackedMap<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), changed: BTreeSet::new() }
    }
}

impl<K: Copy + Ord, V> FromIterator<(K, V)> for TrackedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Copy + Ord, V> TrackedMap<K, V> {
    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        Some(&self.entries.get(key)?.value)
    }

    /// Returns a value, which counts as changed from now on.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let entry = self.entries.get_mut(key)?;
        if !entry.is_changed {
            entry.is_changed = true;
            self.changed.insert(*key);
        }
        Some(&mut entry.value)
    }

    /// Whether there is a value.
    #[must_use]
    pub fn contains_key(&self, key: &K) -> bool {
        self.entries.contains_key(key)
    }

    /// Adds a value, or replaces the earlier one. It counts as changed.
    pub fn insert(&mut self, key: K, value: V) {
        self.entries.insert(key, TrackedValue { value, is_changed: true });
        self.changed.insert(key);
    }

    /// Removes a value. It no longer counts as changed.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.changed.remove(key);
        Some(self.entries.remove(key)?.value)
    }

    /// Returns the keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries.keys()
    }

    /// Returns all keys and values, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, entry)| (key, &entry.value))
    }

    /// Returns all values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.values().map(|entry| &entry.value)
    }

    /// Returns all values, in the order of their keys. Each counts as changed from now on.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let changed = &mut self.changed;
        self.entries.iter_mut().map(move |(key, entry)| {
            if !entry.is_changed {
                entry.is_changed = true;
                changed.insert(*key);
            }
            &mut entry.value
        })
    }

    /// Returns the keys of the values that may have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<K> {
        let changed = std::mem::take(&mut self.changed);
        for key in &changed {
            if let Some(entry) = self.entries.get_mut(key) {
                entry.is_changed = false;
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_were_added_or_borrowed_count_as_changed_once() {
        let mut map: TrackedMap<_, _> = [3, 1, 2].map(|key| (key, 10 * key)).into_iter().collect();
        assert_eq!(map.take_changed(), BTreeSet::from([1, 2, 3]));
        assert_eq!(map.get(&1), Some(&10));
        assert_eq!(map.iter().count(), 3);
        assert!(map.take_changed().is_empty(), "reading is no change");
        for _ in 0..2 {
            *map.get_mut(&2).unwrap() += 1;
        }
        assert_eq!(map.get_mut(&4), None);
        assert_eq!(map.take_changed(), BTreeSet::from([2]));
        assert!(map.take_changed().is_empty());
        assert_eq!(map.values_mut().map(|value| *value).collect::<Vec<_>>(), [10, 22, 30]);
        assert_eq!(map.take_changed(), BTreeSet::from([1, 2, 3]));
    }

    #[test]
    fn a_value_that_was_removed_and_added_again_counts_as_changed() {
        let mut map = TrackedMap::default();
        map.insert(1, 'a');
        assert_eq!(map.remove(&1), Some('a'));
        assert!(!map.contains_key(&1));
        assert!(map.take_changed().is_empty());
        map.insert(1, 'b');
        assert_eq!(map.take_changed(), BTreeSet::from([1]));
    }
}
