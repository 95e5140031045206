//! The terms of the entries that a snapshot has replaced.
//!
//! Raft does not need them, because committed entries never differ. After an election with an old
//! copy of a disk they can, and a broker must notice that before a snapshot replaces its own.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::malformed::{MalformedBytes, SHORT};

/// Older terms are dropped. A broker that has missed so many elections cannot be checked.
const TERMS_MAX: usize = 4_096;

/// The index and the term of the last entry of each term, oldest first. Entries before the first of
/// them have unknown terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermHistory(Vec<(u64, u64)>);

impl TermHistory {
    /// Adds the next entry.
    pub(super) fn push(&mut self, index: u64, term: u64) {
        match self.0.as_mut_slice() {
            [_, .., last] if last.1 == term => last.0 = index,
            _ => self.0.push((index, term)),
        }
        if self.0.len() > TERMS_MAX {
            self.0.remove(0);
        }
    }

    /// The term of an entry, if it is known.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        let position = self.0.partition_point(|(last, _)| *last < index);
        self.0
            .get(position)
            .filter(|(last, _)| position > 0 || *last == index)
            .map(|(_, term)| *term)
    }

    /// Puts the history in front of a state.
    pub(super) fn join(&self, state: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(4 + 16 * self.0.len() + state.len());
        out.put_u32(u32::try_from(self.0.len()).expect("the terms are limited"));
        for (index, term) in &self.0 {
            out.put_u64(*index);
            out.put_u64(*term);
        }
        out.put_slice(state);
        out.freeze()
    }

    /// Reverses [`Self::join`].
    pub(super) fn split(mut bytes: Bytes) -> Result<(Self, Bytes), MalformedBytes> {
        let count = bytes.try_get_u32().map_err(|_| SHORT)? as usize;
        if count > TERMS_MAX || bytes.len() < 16 * count {
            return Err(MalformedBytes("invalid number of terms in a snapshot"));
        }
        let terms = (0..count).map(|_| (bytes.get_u64(), bytes.get_u64())).collect();
        Ok((Self(terms), bytes))
    }
}
