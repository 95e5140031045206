//! A list whose copies share their unchanged parts.

use std::sync::Arc;

/// How many items a change copies, at most.
const CHUNK_LEN: usize = 64;

/// A list that can be copied at the cost of one pointer for every 64 items. A change then copies 64
/// items, and not the whole list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedList<T> {
    /// Invariant: all but the last one have `CHUNK_LEN` items, and none is empty.
    chunks: Vec<Arc<Vec<T>>>,
}

impl<T> Default for SharedList<T> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<T> SharedList<T> {
    /// The number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_LEN;
        full + self.chunks.last().map_or(0, |last| last.len())
    }

    /// Whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.chunks.get(index / CHUNK_LEN)?.get(index % CHUNK_LEN)
    }

    #[must_use]
    pub fn first(&self) -> Option<&T> {
        self.get(0)
    }

    /// All items, in order.
    #[must_use]
    pub fn iter(&self) -> SharedListIter<'_, T> {
        SharedListIter { chunks: self.chunks.iter(), items: Default::default() }
    }
}

impl<T: Clone> SharedList<T> {
    /// One item, to change it.
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let chunk = self.chunks.get_mut(index / CHUNK_LEN)?;
        Arc::make_mut(chunk).get_mut(index % CHUNK_LEN)
    }

    /// Adds an item at the end.
    pub(crate) fn push(&mut self, item: T) {
        if self.chunks.last().is_none_or(|last| last.len() == CHUNK_LEN) {
            self.chunks.push(Arc::new(Vec::new()));
        }
        let last = self.chunks.last_mut().expect("there is a chunk with room");
        Arc::make_mut(last).push(item);
    }
}

impl<'a, T> IntoIterator for &'a SharedList<T> {
    type Item = &'a T;
    type IntoIter = SharedListIter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The items of a [`SharedList`].
#[derive(Debug, Clone)]
pub struct SharedListIter<'a, T> {
    chunks: std::slice::Iter<'a, Arc<Vec<T>>>,
    items: std::slice::Iter<'a, T>,
}

impl<'a, T> Iterator for SharedListIter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(item) = self.items.next() {
                return Some(item);
            }
            self.items = self.chunks.next()?.iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(len: usize) {
        let mut list = SharedList::default();
        (0..len).for_each(|number| list.push(number));
        assert_eq!((list.len(), list.is_empty()), (len, len == 0));
        assert!(list.iter().copied().eq(0..len));
        assert!((0..len).all(|index| list.get(index) == Some(&index)));
        assert_eq!(list.get(len), None);
        assert_eq!(list.get_mut(len), None);
    }

    #[test]
    fn items_are_found_by_their_index() {
        for len in [0, 1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, 3 * CHUNK_LEN] {
            check(len);
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut list = SharedList::default();
        (0..3 * CHUNK_LEN).for_each(|number| list.push(number));
        let before = list.clone();
        *list.get_mut(CHUNK_LEN).unwrap() = 0;
        list.push(7);
        assert_eq!(before.get(CHUNK_LEN), Some(&CHUNK_LEN));
        assert_eq!((before.len(), list.len()), (3 * CHUNK_LEN, 3 * CHUNK_LEN + 1));
        let is_shared = |index| std::ptr::eq(before.get(index).unwrap(), list.get(index).unwrap());
        assert_eq!([0, 1, 2].map(|chunk| is_shared(chunk * CHUNK_LEN)), [true, false, true]);
    }
}
