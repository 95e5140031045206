//! Continues a quorum that has lost the majority of its voters for good.
//!
//! The log of the survivor with the latest last entry counts as committed. It has all entries that
//! any survivor has committed (Raft §5.4.1). All survivors then install the same snapshot, which
//! follows that log and has new members.

use bytes::Bytes;
use varve_protocol::vocabulary::BrokerId;

use super::entry::{HardState, Membership, Payload, QuorumSnapshot};
use super::vocabulary::{Persist, RecoveredQuorum};

/// The number of terms among which a new quorum starts.
const TERM_CHOICES: u64 = 1 << 20;

impl RecoveredQuorum {
    /// The whole log as a snapshot, with uncommitted entries too. `data` is the state after them.
    #[must_use]
    pub fn into_snapshot(self, first_voters: Vec<BrokerId>, data: Bytes) -> QuorumSnapshot {
        let mut all = match self.snapshot {
            Some(snapshot) => QuorumSnapshot { data, ..snapshot },
            None => {
                let membership = Membership { voters: first_voters, learners: Vec::new() };
                QuorumSnapshot { index: 0, term: 0, membership, terms: <_>::default(), data }
            }
        };
        for entry in self.entries {
            all.index = entry.index;
            all.term = entry.term;
            all.terms.push(entry.index, entry.term);
            if let Payload::Membership(change) = entry.payload {
                all.membership.apply(change);
            }
        }
        all
    }
}

impl QuorumSnapshot {
    /// The term and the index of the last entry that says something about the cluster. An entry that
    /// only begins the term of a sole voter, as that of [`Self::refound`] does, is not counted.
    #[must_use]
    pub fn last_evidence(&self) -> (u64, u64) {
        let previous = self.index.saturating_sub(1);
        match self.terms.term_at(previous) {
            Some(term) if term < self.term && self.membership.voters.len() == 1 => (term, previous),
            _ => (self.term, self.index),
        }
    }

    /// Whether this snapshot is known to continue the log of `other` (Raft §5.3).
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        other.index == 0 || self.terms.term_at(other.index) == Some(other.term)
    }

    /// The snapshot after this one, with these members and this state. `term` is the newest one of
    /// any survivor.
    ///
    /// Raft takes equal positions for equal content. The new term therefore depends on
    /// `fingerprint`, a hash of the state, in case survivors are recovered with different plans.
    #[must_use]
    pub fn refound(
        &self,
        membership: Membership,
        data: Bytes,
        term: u64,
        fingerprint: u64,
    ) -> Persist {
        let index = self.index + 1;
        let term = term + 1 + fingerprint % TERM_CHOICES;
        let mut terms = self.terms.clone();
        terms.push(index, term);
        Persist {
            snapshot: Some(Self { index, term, membership, terms, data }),
            entries: Vec::new(),
            hard_state: Some(HardState { term, vote: None, commit: index, doubt: None }),
            is_kept: true,
        }
    }
}
