//! Continues a quorum that has lost the majority of its voters for good.
//!
//! One survivor treats its whole log as committed, and becomes the only voter. No other survivor may
//! have a later last entry. Its log then has all entries that any of them has committed (Raft
//! §5.4.1), so the others follow it like any new leader.

use bytes::Bytes;
use varve_protocol::vocabulary::BrokerId;

use super::entry::{HardState, Membership, Payload, QuorumSnapshot};
use super::vocabulary::{Persist, RecoveredQuorum};

impl RecoveredQuorum {
    /// The term and the index of the last entry. Zeros if the log is empty.
    #[must_use]
    pub fn last_position(&self) -> (u64, u64) {
        let of_snapshot = self.snapshot.as_ref().map_or((0, 0), |it| (it.term, it.index));
        self.entries.last().map_or(of_snapshot, |entry| (entry.term, entry.index))
    }

    /// The voters after the last entry.
    #[must_use]
    pub fn last_voters(&self, first_voters: &[BrokerId]) -> Vec<BrokerId> {
        let first = || Membership { voters: first_voters.to_vec(), learners: Vec::new() };
        let mut members = self.snapshot.as_ref().map_or_else(first, |it| it.membership.clone());
        for entry in &self.entries {
            if let Payload::Membership(change) = entry.payload {
                members.apply(change);
            }
        }
        members.voters
    }

    /// Replaces the log by a snapshot with these members and this state. `term` must be higher than
    /// that of every survivor.
    #[must_use]
    pub fn refound(&self, membership: Membership, term: u64, data: Bytes) -> Persist {
        let index = self.last_position().1 + 1;
        let mut terms = self.snapshot.as_ref().map(|it| it.terms.clone()).unwrap_or_default();
        self.entries.iter().for_each(|entry| terms.push(entry.index, entry.term));
        terms.push(index, term);
        Persist {
            snapshot: Some(QuorumSnapshot { index, term, membership, terms, data }),
            entries: Vec::new(),
            hard_state: Some(HardState { term, vote: None, commit: index, doubt: None }),
            is_kept: true,
        }
    }
}
