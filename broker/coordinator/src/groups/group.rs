//! One group: its committed offsets, and its members in one of the protocols.
//!
//! The offsets stay when the group changes its protocol.

use std::collections::{BTreeMap, BTreeSet};

use varve_budget::{Charge, Owner};
use varve_metadata::MetadataImage;
use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, TimestampMs, TopicId};
use varve_sabotage::{self as sabotage, Sabotage};

use super::classic::group::ClassicGroup;
use super::commit::Commit;
use super::effect::RebalanceCause;
use super::ids::GroupId;
use super::modern::group::ModernGroup;
use super::names::{GroupType, StateName};
use super::offsets::{Committed, Offsets, Positions};
use super::pending_offsets::PendingOffsets;
use super::settings::GroupSettings;
use super::step::Outbox;
use super::timer::Timer;

/// A member that was removed fails for good if its group is gone too. So an empty group stays this long.
const EMPTY_MS_MIN: i64 = 600_000;

#[derive(Debug)]
pub struct Group {
    pub(super) id: GroupId,
    pub(super) kind: GroupKind,
    pub(super) offsets: Offsets,
    pub(super) pending_offsets: PendingOffsets,
    /// The topics whose offsets are being written under another key.
    pub(super) moving_topics: BTreeSet<TopicId>,
    /// Its removal is being written to the log. Invariant: it has no members then.
    pub(super) is_dead: bool,
    /// Whether this coordinator has converted it to a classic group.
    pub(super) was_modern: bool,
    /// Its size without its offsets, when it was last counted.
    pub(super) counted_bytes: usize,
    /// `counted_bytes` and the size of its offsets.
    pub(super) bytes: Charge,
    /// Its place among the groups of the broker. It has the same owner.
    pub(super) count: Charge,
}

/// The members of a group.
#[derive(Debug)]
pub enum GroupKind {
    Classic(Box<ClassicGroup>),
    /// A consumer group of KIP-848, or a share group.
    Modern(Box<ModernGroup>),
}

impl Group {
    /// A group without members and offsets.
    pub(super) fn new(id: GroupId, owner: &Owner, settings: &GroupSettings, now: Now) -> Self {
        let kind = GroupKind::Classic(Box::new(ClassicGroup::new(id.clone(), now)));
        Self {
            id,
            kind,
            offsets: Offsets::default(),
            pending_offsets: PendingOffsets::default(),
            moving_topics: BTreeSet::new(),
            is_dead: false,
            was_modern: false,
            counted_bytes: 0,
            bytes: settings.bytes.hold(owner, 0),
            count: settings.count.hold(owner, 1),
        }
    }

    /// Whom the group is charged to: the user that has created it.
    #[must_use]
    pub fn owner(&self) -> &Owner {
        self.bytes.owner()
    }

    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    #[must_use]
    pub fn kind(&self) -> &GroupKind {
        &self.kind
    }

    #[must_use]
    pub fn classic(&self) -> Option<&ClassicGroup> {
        if let GroupKind::Classic(group) = &self.kind { Some(group) } else { None }
    }

    #[must_use]
    pub fn modern(&self) -> Option<&ModernGroup> {
        if let GroupKind::Modern(group) = &self.kind { Some(group) } else { None }
    }

    pub(super) fn classic_mut(&mut self) -> Option<&mut ClassicGroup> {
        if let GroupKind::Classic(group) = &mut self.kind { Some(group) } else { None }
    }

    pub(super) fn modern_mut(&mut self) -> Option<&mut ModernGroup> {
        if let GroupKind::Modern(group) = &mut self.kind { Some(group) } else { None }
    }

    #[must_use]
    pub fn group_type(&self) -> GroupType {
        self.modern().map_or(GroupType::Classic, ModernGroup::group_type)
    }

    #[must_use]
    pub fn state(&self) -> StateName {
        match &self.kind {
            _ if self.is_dead => StateName::Dead,
            GroupKind::Classic(group) => group.state(),
            GroupKind::Modern(group) => group.state(),
        }
    }

    /// Such as `consumer`, `share` or `connect`; `None` if the group only holds offsets.
    #[must_use]
    pub fn protocol_type(&self) -> Option<&str> {
        match &self.kind {
            GroupKind::Classic(group) => group.protocol_type(),
            GroupKind::Modern(group) => Some(group.group_type().as_str()),
        }
    }

    #[must_use]
    pub fn member_count(&self) -> usize {
        match &self.kind {
            GroupKind::Classic(group) => group.members().len(),
            GroupKind::Modern(group) => group.members().len(),
        }
    }

    /// The ID of each member, and the time since its last heartbeat.
    #[must_use]
    pub fn silences_ms(&self, now: MonotonicMs) -> Vec<(&str, i64)> {
        match &self.kind {
            GroupKind::Classic(group) => {
                group.members().map(|member| (&*member.id, member.silence_ms(now))).collect()
            }
            GroupKind::Modern(group) => {
                group.members().map(|member| (&*member.id, member.silence_ms(now))).collect()
            }
        }
    }

    /// The IDs of the members for which a rebalance waits.
    #[must_use]
    pub fn awaited_members(&self) -> Vec<&str> {
        match &self.kind {
            GroupKind::Classic(group) => {
                group.awaited_members().map(|member| &*member.id).collect()
            }
            GroupKind::Modern(group) => group.awaited_members().map(|member| &*member.id).collect(),
        }
    }

    /// The topics that the members subscribe to, where that can be known.
    #[must_use]
    pub fn subscribed_topics(&self) -> BTreeSet<&str> {
        match &self.kind {
            GroupKind::Classic(group) => {
                group.subscribed.iter().flatten().map(String::as_str).collect()
            }
            GroupKind::Modern(group) => group.subscribed_topics(),
        }
    }

    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.kind {
            GroupKind::Classic(group) => group.is_subscribed(topic),
            GroupKind::Modern(group) => group.is_subscribed(topic),
        }
    }

    /// How many rebalances began while this coordinator had the group, by their cause.
    #[must_use]
    pub fn rebalances(&self) -> &BTreeMap<RebalanceCause, u64> {
        match &self.kind {
            GroupKind::Classic(group) => &group.rebalances,
            GroupKind::Modern(group) => group.rebalances(),
        }
    }

    /// When the group entered its state or got its target assignment, if that is known.
    #[must_use]
    pub fn state_since(&self) -> Option<TimestampMs> {
        match &self.kind {
            GroupKind::Classic(group) => group.state_since,
            GroupKind::Modern(group) => Some(group.assigned_at()),
        }
    }

    #[must_use]
    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    /// The offsets of open transactions.
    #[must_use]
    pub fn pending_offsets(&self) -> &PendingOffsets {
        &self.pending_offsets
    }

    /// The tombstones of these offsets are durable.
    pub(super) fn remove_offsets(&mut self, offsets: &[(String, i32)]) {
        for (topic, partition) in offsets {
            self.offsets.remove(topic, *partition);
            self.pending_offsets.on_replaced(topic, *partition);
        }
    }

    /// Whether the group has no members, no offsets and no records in the log.
    pub(super) fn is_unused(&self) -> bool {
        let has_offsets = !self.offsets.is_empty() || !self.pending_offsets.is_empty();
        !self.is_dead && !has_offsets && self.classic().is_some_and(ClassicGroup::is_unused)
    }

    /// Whether the group may be removed once it has no offsets. Share groups never expire.
    pub(super) fn is_abandoned(&self, now: Now) -> bool {
        self.state() == StateName::Empty
            && match &self.kind {
                GroupKind::Classic(group) => group.pending_members.is_empty(),
                GroupKind::Modern(group) => {
                    group.group_type() == GroupType::Consumer
                        && now.wall.0 - group.assigned_at().0 >= EMPTY_MS_MIN
                }
            }
    }

    /// Whether all members are static and gone, and no client has used the group for `idle_ms`.
    /// Any other member keeps the group until its session ends.
    #[must_use]
    pub fn is_idle(&self, now: Now, idle_ms: i64) -> bool {
        let are_members_gone = match &self.kind {
            GroupKind::Classic(group) => group.members().all(|member| {
                let is_waiting = member.awaiting_join.is_some() || member.awaiting_sync.is_some();
                !is_waiting && member.instance_id.is_some() && member.session.is_gone(now.monotonic)
            }),
            GroupKind::Modern(group) => group.members().all(|member| {
                member.metadata.instance_id.is_some() && member.session.is_gone(now.monotonic)
            }),
        };
        let is_old = |at: TimestampMs| now.wall.0.saturating_sub(at.0) >= idle_ms;
        !self.is_dead
            && are_members_gone
            && self.silences_ms(now.monotonic).iter().all(|(_, silence_ms)| *silence_ms >= idle_ms)
            && self.pending_offsets.is_empty()
            && self.state_since().is_none_or(is_old)
            && self.offsets.iter().all(|(_, _, committed)| is_old(committed.committed_at))
    }

    /// Whether the group still waits for this entry of a timer.
    pub(super) fn awaits(&self, timer: &Timer, entry: MonotonicMs) -> bool {
        match &self.kind {
            GroupKind::Classic(group) => group.awaits(timer, entry),
            GroupKind::Modern(group) => group.awaits(timer, entry),
        }
    }

    /// Fails the requests that wait for the group.
    pub(super) fn end(self, out: &mut Outbox, error: ErrorCode) {
        match self.kind {
            GroupKind::Classic(mut group) => group.fail_waiting(out, error),
            GroupKind::Modern(mut group) => group.fail_waiting(out, error),
        }
    }

    /// Whether the sender of a commit may commit now.
    pub(super) fn validate_commit(
        &self,
        commit: &Commit,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        match &self.kind {
            _ if sabotage::is_on(Sabotage::CommitWithoutFencing) && !is_transactional => Ok(()),
            _ if self.is_dead => Err(ErrorCode::CoordinatorNotAvailable),
            GroupKind::Classic(group) => group.validate_commit(commit, is_transactional),
            GroupKind::Modern(group) => group.validate_commit(commit, is_transactional),
        }
    }

    /// The expired offsets, and whether the group has no others, pending ones included.
    ///
    /// In a group without members, the retention time starts when the last member leaves. In a
    /// stable group of consumers, it starts at the commit, and applies only to topics without a
    /// subscriber. In a group that only stores offsets, it starts at the commit. An expiry time in
    /// the request overrides all of these. The offsets of a deleted topic stay while it can return,
    /// and those of a mirror until it is forgotten.
    pub(super) fn expired_offsets(
        &self,
        now: Now,
        retention_ms: i64,
        image: &MetadataImage,
    ) -> (Positions, bool) {
        let knows_topics = self.classic().is_none_or(|group| group.subscribed.is_some());
        let since_empty = match (self.protocol_type(), self.state()) {
            (Some(_), StateName::Empty) => self.state_since(),
            (Some(PROTOCOL_TYPE), StateName::Stable) if knows_topics => None,
            (Some(_), _) | (None, StateName::Dead) => return (Vec::new(), false),
            (None, _) => None,
        };
        let is_expired = |committed: &Committed| match committed.expires_at {
            Some(at) => now.wall >= at,
            None => {
                let since = since_empty.unwrap_or(committed.committed_at);
                now.wall.0.saturating_sub(since.0) >= retention_ms
            }
        };
        let is_needed = |key: &str, committed: &Committed| match committed.stored_topic(key, image)
        {
            Some(topic) => {
                topic.deleted_by.is_some()
                    || topic.source.is_some()
                    || self.is_subscribed(&topic.name)
            }
            None => self.is_subscribed(key),
        };
        let expired: Positions = self
            .offsets
            .iter()
            .filter(|(topic, _, committed)| is_expired(committed) && !is_needed(topic, committed))
            // A tombstone would delete the pending offset too.
            .filter(|(topic, partition, _)| !self.pending_offsets.contains(topic, *partition))
            .map(|(topic, partition, _)| (topic.to_owned(), partition))
            .collect();
        let is_all = expired.len() == self.offsets.len() && self.pending_offsets.is_empty();
        (expired, is_all)
    }

    /// Checks the invariants that hold between two inputs.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_invariants(&self) {
        assert!(!self.is_dead || self.member_count() == 0, "a dead group has no members");
        match &self.kind {
            GroupKind::Classic(group) => group.assert_invariants(),
            GroupKind::Modern(group) => group.assert_invariants(),
        }
    }
}
