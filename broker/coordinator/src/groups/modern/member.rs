//! One member of a modern group, and how it reaches its target assignment.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::records::MemberValue;
use crate::groups::ids::MemberId;
use crate::groups::session::MemberSession;

pub type Partitions = BTreeSet<TopicIdPartition>;
/// Each partition with the epoch in which the member got it.
pub(super) type HeldPartitions = BTreeMap<TopicIdPartition, i32>;

/// ```text
/// Stable ── loses partitions ──► Unrevoked ── confirms ──► Unreleased ── others confirm ──► Stable
/// ```
///
/// A member skips the steps that it does not need. The numbers are those of the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberState {
    Stable = 0,
    /// It keeps its epoch until it has given up partitions.
    Unrevoked = 1,
    /// It has the target's epoch, and waits for partitions that others hold.
    Unreleased = 2,
}

#[derive(Debug)]
pub struct ModernMember {
    pub id: MemberId,
    pub metadata: MemberValue,
    /// Invariant: at most the epoch of the target.
    pub(super) epoch: i32,
    /// The epoch that the member has if it has missed the responses with later ones.
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: HeldPartitions,
    /// Invariant: empty unless the state is `Unrevoked`.
    pub(super) revoking: HeldPartitions,
    pub(super) target: Partitions,
    pub(in crate::groups) session: MemberSession,
    /// When it is removed, unless it has revoked its partitions or, if it is classic, joined again.
    pub(super) due_at: Option<MonotonicMs>,
}

/// The input of [`ModernMember::reconcile`].
pub(super) struct Goal<'a> {
    pub(super) epoch: i32,
    /// The target, without topics to which the member no longer subscribes.
    pub(super) partitions: Partitions,
    /// What the member has just reported to read.
    pub(super) owned: Option<&'a Partitions>,
}

impl ModernMember {
    pub(super) fn new(id: MemberId) -> Self {
        let (metadata, assigned, revoking, target, session) = Default::default();
        let state = MemberState::Stable;
        let due_at = None;
        Self {
            id,
            metadata,
            epoch: 0,
            previous_epoch: 0,
            state,
            assigned,
            revoking,
            target,
            session,
            due_at,
        }
    }

    /// -2 while a static member restarts.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    #[must_use]
    pub fn is_classic(&self) -> bool {
        self.metadata.classic.is_some()
    }

    /// The partitions that it may be reading, including those that it revokes.
    #[must_use]
    pub fn held(&self) -> Partitions {
        self.assigned.keys().chain(self.revoking.keys()).copied().collect()
    }

    #[must_use]
    pub fn target(&self) -> &Partitions {
        &self.target
    }

    /// The time since its last heartbeat.
    #[must_use]
    pub fn silence_ms(&self, now: MonotonicMs) -> i64 {
        self.session.silence_ms(now)
    }

    pub(super) fn is_settled(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch && self.state == MemberState::Stable
    }

    /// The epoch in which the member got a partition that it holds.
    pub(super) fn epoch_of(&self, partition: &TopicIdPartition) -> Option<i32> {
        self.assigned.get(partition).or_else(|| self.revoking.get(partition)).copied()
    }

    /// Goes as far towards the goal as is safe. `held` has the partitions of all members. Returns
    /// whether the assigned partitions have changed.
    pub(super) fn reconcile(
        &mut self,
        goal: &Goal<'_>,
        held: &mut HashSet<TopicIdPartition>,
    ) -> bool {
        let count_before = self.assigned.len();
        self.revoking.extend(
            self.assigned.extract_if(.., |partition, _| !goal.partitions.contains(partition)),
        );
        let kept_count = self.assigned.len();
        let is_confirmed =
            |owned: &Partitions| !self.revoking.keys().any(|partition| owned.contains(partition));
        if goal.owned.is_some_and(is_confirmed) || sabotage::is_on(Sabotage::ReleaseUnconfirmed) {
            self.release_revoked(held);
        }
        if !self.revoking.is_empty() {
            self.state = MemberState::Unrevoked;
            return kept_count != count_before;
        }
        self.epoch = goal.epoch;
        for partition in &goal.partitions {
            if held.insert(*partition) {
                self.assigned.insert(*partition, goal.epoch);
            }
        }
        let is_complete = self.assigned.len() == goal.partitions.len();
        self.state = if is_complete { MemberState::Stable } else { MemberState::Unreleased };
        kept_count != count_before || kept_count != self.assigned.len()
    }

    pub(super) fn release_revoked(&mut self, held: &mut HashSet<TopicIdPartition>) {
        for partition in std::mem::take(&mut self.revoking).into_keys() {
            held.remove(&partition);
        }
    }

    /// Members of a share group may hold the same partition, so they take their goal at once.
    pub(super) fn adopt(&mut self, goal: &Goal<'_>) -> bool {
        let has_changed = !self.assigned.keys().eq(&goal.partitions);
        self.assigned = goal.partitions.iter().map(|partition| (*partition, goal.epoch)).collect();
        self.epoch = goal.epoch;
        has_changed
    }
}
