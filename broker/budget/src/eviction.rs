//! Which entries a full cache removes, so that one owner cannot flush those of others.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::owner::Owner;

/// An entry of a cache.
#[derive(Debug)]
pub struct Evictable<'a, K> {
    pub key: K,
    pub owner: &'a Owner,
    pub amount: u64,
    /// Larger for an entry that was used later.
    pub used_at: i64,
}

/// Returns the entries to remove so that the rest holds at most `kept_max`. The largest owners lose
/// their oldest entries, so an owner with less than an equal share loses none.
///
/// It sorts all entries. Callers free much at once, so that they rarely call it.
#[must_use]
pub fn choose_evicted<K>(mut entries: Vec<Evictable<'_, K>>, kept_max: u64) -> Vec<K> {
    entries.sort_by_key(|entry| Reverse(entry.used_at));
    // The rank of an entry is what its owner holds with it and all newer entries.
    let mut by_owner: BTreeMap<&Owner, u64> = BTreeMap::new();
    let mut ranked = Vec::with_capacity(entries.len());
    for entry in entries {
        let held = by_owner.entry(entry.owner).or_default();
        *held += entry.amount;
        ranked.push((*held, entry));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut total = 0;
    let mut evicted = Vec::new();
    for (_, entry) in ranked {
        total += entry.amount;
        if total > kept_max {
            evicted.push(entry.key);
        }
    }
    evicted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_owner_loses_its_oldest_entries() {
        let small = Owner::parse("User:small");
        let large = Owner::parse("User:large");
        let entry = |key: i64| {
            let owner = if key < 2 { &small } else { &large };
            Evictable { key, owner, amount: 10, used_at: key }
        };
        assert_eq!(choose_evicted((0..7).map(entry).collect(), 50), [3, 2]);
        assert!(choose_evicted((0..7).map(entry).collect(), 70).is_empty());
    }
}
