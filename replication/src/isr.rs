//! The in-sync replicas as the leader knows them: the committed set, and a pending proposal
//! (KIP-497).
//!
//! ```text
//!               propose                     on_committed (newer partition epoch)
//!   Committed ───────────► Proposed ─────────────────────────────► Committed
//!       ▲                     │ on_rejected
//!       └─────────────────────┘
//! ```

use std::collections::BTreeSet;

use thiserror::Error;
use varve_protocol::vocabulary::BrokerId;

/// The in-sync replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InSyncReplicas {
    /// The set that the controller committed last.
    ///
    /// Invariant: not empty.
    committed: BTreeSet<BrokerId>,
    /// The partition epoch of that commit. The controller accepts a proposal only for this epoch.
    partition_epoch: i32,
    /// The pending proposal.
    proposed: Option<BTreeSet<BrokerId>>,
}

/// A proposed set of in-sync replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedMembers {
    pub isr: BTreeSet<BrokerId>,
    /// The partition epoch that it is based on. The controller rejects it at any other.
    pub partition_epoch: i32,
}

/// A committed set that is not newer than the known one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("stale partition epoch {given}: the ISR has epoch {known}")]
pub struct StaleIsr {
    /// Its partition epoch.
    pub given: i32,
    /// The known partition epoch.
    pub known: i32,
}

impl InSyncReplicas {
    /// A committed set.
    ///
    /// # Panics
    /// If it is empty: a partition without in-sync replica has no leader.
    #[must_use]
    pub fn committed(isr: BTreeSet<BrokerId>, partition_epoch: i32) -> Self {
        assert!(!isr.is_empty(), "a leader is in sync with itself");
        Self { committed: isr, partition_epoch, proposed: None }
    }

    /// The committed set.
    #[must_use]
    pub fn members(&self) -> &BTreeSet<BrokerId> {
        &self.committed
    }

    /// The epoch of the committed set.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// Whether a proposal is pending. There is one at a time.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.proposed.is_some()
    }

    /// The members of the committed or the proposed set. A leader may be elected from either, so
    /// all of them must have the committed records.
    pub fn maximal(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let proposed = self.proposed.iter().flatten();
        proposed.filter(|id| !self.committed.contains(id)).chain(&self.committed).copied()
    }

    /// Whether `id` is in the maximal set.
    #[must_use]
    pub fn maximal_contains(&self, id: BrokerId) -> bool {
        self.committed.contains(&id)
            || self.proposed.as_ref().is_some_and(|proposed| proposed.contains(&id))
    }

    /// The replicas that are in both sets, if a proposal is pending. `min.insync.replicas` is
    /// checked against these.
    pub fn minimal(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let stays =
            |id: &BrokerId| self.proposed.as_ref().is_none_or(|proposed| proposed.contains(id));
        self.committed.iter().copied().filter(stays)
    }

    /// Makes `isr` the pending proposal; `None` if there is one already, or nothing would change.
    #[must_use]
    pub fn propose(&mut self, isr: BTreeSet<BrokerId>) -> Option<ProposedMembers> {
        if self.is_pending() || isr == self.committed {
            return None;
        }
        self.proposed = Some(isr.clone());
        Some(ProposedMembers { isr, partition_epoch: self.partition_epoch })
    }

    /// Makes a handover the pending proposal. It keeps the members.
    ///
    /// # Panics
    /// If another proposal is pending.
    pub fn propose_handover(&mut self) {
        assert!(!self.is_pending(), "there is one proposal at a time");
        self.proposed = Some(self.committed.clone());
    }

    /// Whether the pending proposal lets another broker lead: it is a handover, or it lacks the leader.
    #[must_use]
    pub fn may_replace(&self, leader: BrokerId) -> bool {
        self.proposed
            .as_ref()
            .is_some_and(|proposed| *proposed == self.committed || !proposed.contains(&leader))
    }

    /// The controller committed a set, the proposed one or another.
    ///
    /// # Errors
    /// [`StaleIsr`] if its epoch is not newer; then nothing changes.
    pub fn on_committed(
        &mut self,
        isr: BTreeSet<BrokerId>,
        partition_epoch: i32,
    ) -> Result<(), StaleIsr> {
        if partition_epoch <= self.partition_epoch {
            return Err(StaleIsr { given: partition_epoch, known: self.partition_epoch });
        }
        *self = Self::committed(isr, partition_epoch);
        Ok(())
    }

    /// The controller rejected the proposal and will never commit it.
    pub fn on_rejected(&mut self) {
        self.proposed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[i32]) -> BTreeSet<BrokerId> {
        ids.iter().map(|id| BrokerId(*id)).collect()
    }

    #[track_caller]
    fn check(isr: &InSyncReplicas, maximal: &[i32], certain_count: usize) {
        assert_eq!(isr.maximal().collect::<BTreeSet<_>>(), set(maximal));
        assert_eq!(isr.minimal().count(), certain_count);
    }

    #[test]
    fn a_proposal_counts_both_ways_until_its_response() {
        let mut isr = InSyncReplicas::committed(set(&[1, 2]), 7);
        check(&isr, &[1, 2], 2);
        let proposal = isr.propose(set(&[1, 2, 3])).unwrap();
        assert_eq!(proposal.partition_epoch, 7);
        check(&isr, &[1, 2, 3], 2);
        assert_eq!(isr.propose(set(&[1])), None);
        isr.on_committed(set(&[1, 2, 3]), 8).unwrap();
        check(&isr, &[1, 2, 3], 3);
        isr.propose(set(&[1, 3])).unwrap();
        check(&isr, &[1, 2, 3], 2);
        isr.on_rejected();
        check(&isr, &[1, 2, 3], 3);
    }

    #[test]
    fn an_old_response_changes_nothing() {
        let mut isr = InSyncReplicas::committed(set(&[1, 2]), 7);
        assert_eq!(isr.on_committed(set(&[1]), 7), Err(StaleIsr { given: 7, known: 7 }));
        check(&isr, &[1, 2], 2);
    }
}
