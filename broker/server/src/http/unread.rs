//! The memory of responses that clients have not read yet.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// One reader may use this share of a budget, or have one larger response.
const READER_SHARE: usize = 8;

/// Whom a response counts against. A handler that knows the user adds this to its response.
/// Otherwise it is the client's address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseReader(pub String);

#[derive(Debug)]
pub(super) struct UnreadBudget {
    bytes_max: usize,
    /// Locked for a sum. No entry is zero.
    held: Mutex<BTreeMap<ResponseReader, usize>>,
}

/// Returns its bytes when it is dropped.
#[derive(Debug)]
pub(super) struct Reservation<'a> {
    budget: &'a UnreadBudget,
    reader: ResponseReader,
    bytes: usize,
}

impl UnreadBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, held: Mutex::default() }
    }

    pub(super) fn reserve(&self, reader: ResponseReader, bytes: usize) -> Option<Reservation<'_>> {
        let bytes = bytes.min(self.bytes_max);
        let mut held = self.held.lock();
        let is_fair =
            held.get(&reader).is_none_or(|own| own + bytes <= self.bytes_max / READER_SHARE);
        if !is_fair || held.values().sum::<usize>() + bytes > self.bytes_max {
            return None;
        }
        *held.entry(reader.clone()).or_default() += bytes;
        Some(Reservation { budget: self, reader, bytes })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.budget.held.lock().retain(|reader, bytes| {
            *bytes -= if *reader == self.reader { self.bytes } else { 0 };
            *bytes > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_cannot_use_the_whole_budget() {
        let budget = UnreadBudget::new(80);
        let reserve = |name: &str, bytes| budget.reserve(ResponseReader(name.to_owned()), bytes);
        let held: Vec<_> = (0..20).filter_map(|_| reserve("a", 5)).collect();
        assert_eq!(held.len(), 2);
        let large = reserve("b", 70);
        assert!(large.is_some() && reserve("c", 1).is_none());
        drop((held, large));
        assert!(reserve("a", 80).is_some());
    }
}
