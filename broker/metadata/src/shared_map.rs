//! A map whose copies share their unchanged parts.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use varve_protocol::vocabulary::TopicId;

const PARTS: usize = 64;
/// The number of bits that choose a part.
const PART_BITS: u32 = PARTS.ilog2();

pub(crate) trait SharedMapKey: Ord {
    /// The index of the part that contains this key. It is the same for the borrowed form of a key.
    fn part(&self) -> usize;
}

impl SharedMapKey for TopicId {
    /// The first bits, so that the parts are in the order of the keys.
    fn part(&self) -> usize {
        usize::try_from(self.0 >> (u128::BITS - PART_BITS)).expect("it has a few bits")
    }
}

impl SharedMapKey for str {
    fn part(&self) -> usize {
        // Its keys are constant, so that equal maps have equal parts.
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        usize::try_from(hasher.finish() % PARTS as u64).expect("it is below the number of parts")
    }
}

impl SharedMapKey for Arc<str> {
    fn part(&self) -> usize {
        (**self).part()
    }
}

/// A map that can be copied at the cost of 64 pointers. A change then copies a part of the map, and
/// not all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SharedMap<K, V> {
    /// Invariant: there are `PARTS`.
    parts: Vec<Arc<BTreeMap<K, V>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        let empty = Arc::new(BTreeMap::new());
        Self { parts: vec![empty; PARTS], len: 0 }
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: SharedMapKey + ?Sized,
    {
        self.parts[key.part()].get(key)
    }

    pub(crate) fn contains_key<Q>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: SharedMapKey + ?Sized,
    {
        self.get(key).is_some()
    }

    /// All values. If the keys are topic ids, they are in the order of the keys.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.parts.iter().flat_map(|part| part.values())
    }
}

impl<K: SharedMapKey + Clone, V: Clone> SharedMap<K, V> {
    pub(crate) fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: SharedMapKey + ?Sized,
    {
        Arc::make_mut(&mut self.parts[key.part()]).get_mut(key)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let part = Arc::make_mut(&mut self.parts[key.part()]);
        let earlier = part.insert(key, value);
        self.len += usize::from(earlier.is_none());
    }

    pub(crate) fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: SharedMapKey + ?Sized,
    {
        let removed = Arc::make_mut(&mut self.parts[key.part()]).remove(key);
        self.len -= usize::from(removed.is_some());
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ids that differ in their first bits, as random ones do.
    fn id(number: u128) -> TopicId {
        TopicId(number << 118 | number)
    }

    fn thousand() -> SharedMap<TopicId, u128> {
        let mut map = SharedMap::default();
        (0..1_000).rev().for_each(|number| map.insert(id(number), number));
        map
    }

    #[test]
    fn values_are_found_and_ordered_by_topic_id() {
        let mut map = thousand();
        map.insert(id(5), 5);
        assert_eq!(map.len(), 1_000);
        assert!(map.values().copied().eq(0..1_000));
        assert_eq!(map.remove(&id(7)), Some(7));
        assert_eq!(map.remove(&id(7)), None);
        assert_eq!((map.len(), map.contains_key(&id(7)), map.get(&id(8))), (999, false, Some(&8)));
    }

    #[test]
    fn names_are_found() {
        let mut map: SharedMap<Arc<str>, usize> = SharedMap::default();
        (0..1_000).for_each(|number| map.insert(format!("topic-{number}").into(), number));
        assert!(
            (0..1_000).all(|number| map.get(format!("topic-{number}").as_str()) == Some(&number))
        );
        assert_eq!(map.get("topic"), None);
        let largest = map.parts.iter().map(|part| part.len()).max();
        assert!(largest < Some(50), "{largest:?}");
    }

    #[test]
    fn a_change_copies_one_part() {
        let mut map = thousand();
        let before = map.clone();
        *map.get_mut(&id(5)).unwrap() = 0;
        assert_eq!(before.get(&id(5)), Some(&5));
        let parts = before.parts.iter().zip(&map.parts);
        assert_eq!(parts.filter(|(before, after)| !Arc::ptr_eq(before, after)).count(), 1);
    }
}
