//! A request can name a large stored item with a few bytes, so its response has each item once.

use std::collections::HashSet;
use std::hash::Hash;

/// Keeps the first of the items with the same key.
pub(super) fn retain_first<T, K: Eq + Hash>(items: &mut Vec<T>, key: impl Fn(&T) -> K) {
    if items.len() > 1 {
        let mut seen = HashSet::new();
        items.retain(|item| seen.insert(key(item)));
    }
}
