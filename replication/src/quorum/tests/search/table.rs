//! Numbers for values, so that the states of a search are small.

use std::collections::HashMap;
use std::hash::Hash;

/// Numbers distinct values, from 0.
#[derive(Default)]
pub(super) struct Table<T> {
    values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Table<T> {
    pub(super) fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            u32::try_from(self.values.len() - 1).unwrap()
        })
    }

    pub(super) fn value(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}
