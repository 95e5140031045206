//! A list whose copies share their unchanged parts.

use std::iter::Map;
use std::sync::Arc;

use imbl::Vector;

/// A [`Vector`] that keeps each item behind a pointer, and hides that pointer.
///
/// A `Vector` allocates room for 64 items at once. Without the pointers, a topic of one partition
/// would need 15 kB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedList<T>(Vector<Arc<T>>);

type Iter<'a, T> = Map<<&'a Vector<Arc<T>> as IntoIterator>::IntoIter, fn(&'a Arc<T>) -> &'a T>;

impl<T> Default for SharedList<T> {
    fn default() -> Self {
        Self(Vector::new())
    }
}

impl<T> SharedList<T> {
    /// The number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.0.get(index).map(Arc::as_ref)
    }

    #[must_use]
    pub fn first(&self) -> Option<&T> {
        self.get(0)
    }

    /// All items, in order.
    pub fn iter(&self) -> Iter<'_, T> {
        self.0.iter().map(Arc::as_ref)
    }
}

impl<T: Clone> SharedList<T> {
    /// One item, to change it.
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.0.get_mut(index).map(Arc::make_mut)
    }

    /// Adds an item at the end.
    pub(crate) fn push(&mut self, item: T) {
        self.0.push_back(Arc::new(item));
    }
}

impl<'a, T> IntoIterator for &'a SharedList<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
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
        for len in [0, 1, 63, 64, 65, 192] {
            check(len);
        }
    }

    #[test]
    fn a_change_copies_one_item() {
        let mut list = SharedList::default();
        (0..3).for_each(|number| list.push(number));
        let before = list.clone();
        *list.get_mut(1).unwrap() = 0;
        list.push(7);
        assert!(before.iter().eq(&[0, 1, 2]));
        assert!(list.iter().eq(&[0, 0, 2, 7]));
        let is_shared = |index| std::ptr::eq(before.get(index).unwrap(), list.get(index).unwrap());
        assert_eq!([0, 1, 2].map(is_shared), [true, false, true]);
    }
}
