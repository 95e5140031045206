//! A modern group: its epochs, its members, their sessions, and who may commit.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, Now, PartitionIndex, TimestampMs, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::member::{Goal, MemberState, ModernMember, Partitions};
use super::records::{MemberValue, ModernKey, ReadTopicValue, RegexValue, WindowValue};
use super::request::ASSIGNORS;
use super::unwritten::Unwritten;
use crate::groups::classic::join::Join;
use crate::groups::commit::{Commit, CommitOffset};
use crate::groups::effect::{GroupEvent, RebalanceCause};
use crate::groups::ids::{GroupId, MemberId};
use crate::groups::names::{GroupType, StateName};
use crate::groups::session::{Disconnect, SessionTimer, members_after};
use crate::groups::step::Step;
use crate::groups::timer::Timer;
use crate::state_machine::Token;

/// A consumer group or a share group.
#[derive(Debug)]
pub struct ModernGroup {
    pub(super) id: GroupId,
    pub(super) group_type: GroupType,
    /// Rises when members, subscriptions or subscribed topics change.
    pub(super) epoch: i32,
    /// The epoch for which the members' targets were computed. In an empty group it equals `epoch`.
    pub(super) target_epoch: i32,
    pub(super) assigned_at: TimestampMs,
    /// When this coordinator last computed a target.
    pub(super) computed_at: Option<MonotonicMs>,
    /// Of the subscribed topics, and the number of the image in which they were last compared.
    pub(super) metadata_hash: i64,
    pub(super) image_number: Option<u64>,
    pub(super) members: BTreeMap<MemberId, ModernMember>,
    /// Invariant: the members with instance IDs, each once.
    pub(super) instances: BTreeMap<String, MemberId>,
    /// Invariant: in a consumer group, the partitions that members hold. No two hold the same one.
    pub(super) held: HashSet<TopicIdPartition>,
    /// Invariant: the expressions of the members.
    pub(super) regexes: BTreeMap<String, RegexValue>,
    /// Of a share group. Invariant: each partition of a target has one.
    pub(super) windows: BTreeMap<TopicIdPartition, WindowValue>,
    /// Of a share group: the names of the topics that have windows, or had them until they were deleted.
    pub(super) read_topics: BTreeMap<String, ReadTopicValue>,
    /// Of a share group with members: the subscribed names when it got its target.
    pub(super) awaited_topics: BTreeSet<String>,
    pub(super) rebalances: BTreeMap<RebalanceCause, u64>,
    pub(super) unwritten: Unwritten,
    /// No append starts before this, after one has failed.
    pub(super) retry_at: Option<MonotonicMs>,
    /// The append that makes it a classic group is running. Nothing may change.
    pub(super) is_converting: bool,
    /// They wait until the group is classic.
    pub(super) waiting_joins: Vec<(Join, Token)>,
}

impl ModernGroup {
    pub(crate) fn new(id: GroupId, group_type: GroupType, now: Now) -> Self {
        let mut unwritten = Unwritten::default();
        unwritten.add(ModernKey::Group);
        unwritten.add(ModernKey::TargetEpoch);
        Self {
            id,
            group_type,
            epoch: 1,
            target_epoch: 1,
            assigned_at: now.wall,
            computed_at: None,
            metadata_hash: 0,
            image_number: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            held: HashSet::new(),
            regexes: BTreeMap::new(),
            windows: BTreeMap::new(),
            read_topics: BTreeMap::new(),
            awaited_topics: BTreeSet::new(),
            rebalances: BTreeMap::new(),
            unwritten,
            retry_at: None,
            is_converting: false,
            waiting_joins: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> &GroupId {
        &self.id
    }

    #[must_use]
    pub fn group_type(&self) -> GroupType {
        self.group_type
    }

    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch
    }

    #[must_use]
    pub fn state(&self) -> StateName {
        match self.group_type {
            _ if self.members.is_empty() => StateName::Empty,
            GroupType::Share => StateName::Stable,
            _ if self.epoch != self.target_epoch => StateName::Assigning,
            _ if self.members().all(|member| member.is_settled(self.epoch)) => StateName::Stable,
            _ => StateName::Reconciling,
        }
    }

    /// The assignor that most members name. The default wins a tie.
    #[must_use]
    pub fn assignor(&self) -> &'static str {
        let votes = |name: &&str| {
            self.members()
                .filter(|member| member.metadata.assignor.as_deref() == Some(name))
                .count()
        };
        match self.group_type {
            GroupType::Share => "simple",
            _ => ASSIGNORS.into_iter().rev().max_by_key(votes).expect("there are assignors"),
        }
    }

    /// The members, ordered by ID.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &ModernMember> {
        self.members.values()
    }

    pub(crate) fn member(&self, id: &str) -> Option<&ModernMember> {
        self.members.get(id)
    }

    /// The member that has this instance ID, or else this ID.
    pub(crate) fn find(&self, id: &str, instance_id: Option<&str>) -> Option<&ModernMember> {
        self.member(
            instance_id.and_then(|instance_id| self.instances.get(instance_id)).map_or(id, |id| id),
        )
    }

    /// The members that hold partitions outside their targets.
    pub(crate) fn awaited_members(&self) -> impl Iterator<Item = &ModernMember> {
        let is_exclusive = self.group_type == GroupType::Consumer;
        self.members()
            .filter(move |member| is_exclusive && !member.held().is_subset(&member.target))
    }

    pub(crate) fn rebalances(&self) -> &BTreeMap<RebalanceCause, u64> {
        &self.rebalances
    }

    /// When the group got its target, or became empty.
    pub(crate) fn assigned_at(&self) -> TimestampMs {
        self.assigned_at
    }

    /// The number of partitions that members read.
    pub(crate) fn partition_count(&self) -> usize {
        match self.group_type {
            GroupType::Share if !self.members.is_empty() => self.windows.len(),
            _ => self.held.len(),
        }
    }

    pub(crate) fn matched_topics(&self, regex: &str) -> Option<&[String]> {
        self.regexes.get(regex).map(|regex| &*regex.topics)
    }

    /// The regular expressions of the members that match no topic.
    pub fn unmatched_expressions(&self) -> impl Iterator<Item = &str> {
        self.regexes.iter().filter(|(_, regex)| regex.topics.is_empty()).map(|(text, _)| &**text)
    }

    pub(crate) fn all_matched_topics(&self) -> impl Iterator<Item = &[String]> {
        self.regexes.values().map(|regex| &*regex.topics)
    }

    /// The sorted lists of the topics that a member names, and of those that it matches.
    pub(super) fn topics_of<'a>(&'a self, member: &'a ModernMember) -> [&'a [String]; 2] {
        let matched = member.metadata.regex.as_deref().and_then(|regex| self.matched_topics(regex));
        [&member.metadata.topics, matched.unwrap_or_default()]
    }

    fn subscribes(&self, member: &ModernMember, topic: &str) -> bool {
        self.topics_of(member)
            .iter()
            .any(|list| list.binary_search_by(|name| name.as_str().cmp(topic)).is_ok())
    }

    pub(crate) fn subscribed_topics(&self) -> BTreeSet<&str> {
        let named = self.members().map(|member| &*member.metadata.topics);
        let mut topics = BTreeSet::new();
        topics.extend(named.chain(self.all_matched_topics()).flatten().map(String::as_str));
        topics
    }

    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.members().any(|member| self.subscribes(member, topic))
    }

    /// The member check that every request makes, except for a join.
    pub(super) fn validate_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
    ) -> Result<&ModernMember, ErrorCode> {
        match instance_id.map(|instance_id| self.instances.get(instance_id)) {
            Some(None) => Err(ErrorCode::UnknownMemberId),
            Some(Some(owner)) if **owner != *id => Err(ErrorCode::FencedInstanceId),
            _ => self.member(id).ok_or(ErrorCode::UnknownMemberId),
        }
    }

    /// A member may commit with its epoch. An older one is valid for the partitions that it has held
    /// since then (KIP-1251).
    pub(crate) fn validate_commit(
        &self,
        commit: &Commit,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        if self.group_type == GroupType::Share {
            return Err(ErrorCode::GroupIdNotFound);
        }
        if (commit.generation < 0 && self.members.is_empty())
            || (is_transactional && !commit.has_member())
        {
            return Ok(());
        }
        let member = self.member(&commit.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let uses_generations =
            member.is_classic() || (is_transactional && !commit.knows_member_epochs);
        if !uses_generations && !commit.knows_member_epochs {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let is_held = |offset: &CommitOffset| {
            member.epoch_of(&partition_of(offset)).is_some_and(|since| since <= commit.generation)
                || sabotage::is_on(Sabotage::CommitWithOldEpochs)
        };
        match commit.generation {
            epoch if epoch == member.epoch => Ok(()),
            epoch if epoch < member.epoch && commit.offsets.iter().all(is_held) => Ok(()),
            _ if uses_generations => Err(ErrorCode::IllegalGeneration),
            _ => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    /// Drops the offsets that a member has read from a deleted topic. If a commit names the topic, those would
    /// apply to the next topic with that name, and its first records would be skipped.
    pub(crate) fn drop_deleted(&self, commit: &mut Commit, image: &MetadataImage) {
        let Some(member) = self.member(&commit.member_id) else { return };
        let held = member.assigned.keys().chain(member.revoking.keys());
        let deleted: BTreeSet<i32> = held
            .filter(|partition| image.topic_by_id(partition.topic_id).is_none())
            .map(|partition| partition.partition.0)
            .collect();
        commit.offsets.retain(|offset| {
            !deleted.contains(&offset.partition) || member.epoch_of(&partition_of(offset)).is_some()
        });
    }

    /// Checks the member that OffsetFetch names.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, STALE_MEMBER_EPOCH and ILLEGAL_GENERATION.
    pub fn validate_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        match self.member(member_id) {
            // It has no committed offsets, and Kafka responds as for a missing group.
            _ if self.group_type == GroupType::Share => Ok(()),
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.epoch == epoch => Ok(()),
            Some(member) if member.is_classic() => Err(ErrorCode::IllegalGeneration),
            Some(_) => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    /// Reads a setting that both types of groups have.
    pub(super) fn setting(&self, step: &Step<'_>, [consumer, share]: [&str; 2]) -> i64 {
        let name = if self.group_type == GroupType::Share { share } else { consumer };
        step.context.image.group_values(&self.id).integer(name)
    }

    /// Makes the target old. The next heartbeat computes a new one.
    pub(super) fn raise_epoch(
        &mut self,
        step: &mut Step<'_>,
        cause: RebalanceCause,
        reason: String,
    ) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.unwritten.add(ModernKey::Group);
        *self.rebalances.entry(cause).or_default() += 1;
        step.event(GroupEvent::RebalanceStarted { group: self.id.clone(), reason });
    }

    pub(super) fn insert_member(&mut self, member: ModernMember) {
        if self.group_type == GroupType::Consumer {
            self.held.extend(member.held());
        }
        self.instances.extend(
            member.metadata.instance_id.clone().map(|instance_id| (instance_id, member.id.clone())),
        );
        self.touch_member(&member.id);
        let earlier = self.members.insert(member.id.clone(), member);
        assert!(earlier.is_none(), "a member joins once");
    }

    /// Leaves its regular expression in the group.
    pub(super) fn take_member(&mut self, id: &str) -> Option<ModernMember> {
        let member = self.members.remove(id)?;
        for partition in member.held() {
            self.held.remove(&partition);
        }
        if let Some(instance_id) = &member.metadata.instance_id {
            self.instances.remove(instance_id);
        }
        self.touch_member(&member.id);
        Some(member)
    }

    fn touch_member(&mut self, id: &MemberId) {
        for key in [ModernKey::Member, ModernKey::Target, ModernKey::Assignment] {
            self.unwritten.add(key(id.clone()));
        }
    }

    pub(super) fn remove_member(&mut self, step: &mut Step<'_>, id: &str, cause: RebalanceCause) {
        let Some(member) = self.take_member(id) else { return };
        // The expression may have been matched with the rights of this member.
        if let Some(regex) =
            member.metadata.regex.as_ref().and_then(|regex| self.regexes.get_mut(regex))
        {
            regex.version = -1;
        }
        self.forget_if_unused(member.metadata.regex);
        let what = match cause {
            RebalanceCause::Expired => "timed out",
            RebalanceCause::NotSynced => "did not revoke its partitions in time",
            _ => "left",
        };
        self.raise_epoch(step, cause, format!("member {id} {what}"));
        if self.members.is_empty() {
            self.awaited_topics.clear();
            self.target_epoch = self.epoch;
            self.assigned_at = step.now.wall;
            self.computed_at = None;
            self.unwritten.add(ModernKey::TargetEpoch);
            step.event(GroupEvent::GroupEmptied { group: self.id.clone(), generation: self.epoch });
        }
    }

    fn forget_if_unused(&mut self, regex: Option<String>) {
        if !self.members().any(|member| member.metadata.regex == regex)
            && let Some(regex) = regex
        {
            self.regexes.remove(&regex);
            self.unwritten.add(ModernKey::Regex(regex));
        }
    }

    /// Adds a member, or gives a static one its new ID. Returns whether it is new to the group.
    pub(super) fn admit_member(&mut self, id: &MemberId, instance_id: Option<&str>) -> bool {
        let earlier = self.find(id, instance_id).map(|member| member.id.clone());
        match earlier {
            Some(earlier) if earlier == *id => return false,
            Some(earlier) => {
                let old = self.take_member(&earlier).expect("it was found");
                let ModernMember { metadata, state, assigned, revoking, target, .. } = old;
                let new = ModernMember::new(id.clone());
                self.insert_member(ModernMember {
                    metadata,
                    state,
                    assigned,
                    revoking,
                    target,
                    ..new
                });
                return false;
            }
            None => self.insert_member(ModernMember::new(id.clone())),
        }
        true
    }

    /// Replaces what a member has said about itself. Returns whether that affects the target.
    pub(super) fn update_member(&mut self, id: &MemberId, new: MemberValue) -> bool {
        let member = self.members.get_mut(id).expect("the caller has found it");
        if member.metadata == new {
            return false;
        }
        let old = std::mem::replace(&mut member.metadata, new);
        let new = &member.metadata;
        let affects_target = (&old.topics, &old.regex, &old.assignor, &old.rack)
            != (&new.topics, &new.regex, &new.assignor, &new.rack);
        if let Some(instance_id) = &old.instance_id {
            self.instances.remove(instance_id);
        }
        self.instances.extend(new.instance_id.clone().map(|instance_id| (instance_id, id.clone())));
        self.forget_if_unused(old.regex);
        self.touch_member(id);
        affects_target
    }

    /// Moves a member towards its target. `known_epoch` is the epoch in its request. Returns whether
    /// its assigned partitions have changed.
    pub(super) fn reconcile(
        &mut self,
        step: &mut Step<'_>,
        id: &MemberId,
        known_epoch: i32,
        owned: Option<&Partitions>,
    ) -> bool {
        let member = &self.members[id];
        let image = &step.context.image;
        let is_current = self.epoch == self.target_epoch;
        if is_current && member.is_settled(self.epoch) {
            return false;
        }
        let is_wanted = |partition: &&TopicIdPartition| {
            is_current
                || image
                    .topic_by_id(partition.topic_id)
                    .is_some_and(|topic| self.subscribes(member, &topic.name))
        };
        let partitions = member.target.iter().filter(is_wanted).copied().collect();
        let goal = Goal { epoch: self.target_epoch, partitions, owned };
        let member = self.members.get_mut(id).expect("found above");
        let before = (member.epoch, member.state, member.revoking.len());
        let has_changed = match self.group_type {
            GroupType::Share => member.adopt(&goal),
            _ => member.reconcile(&goal, &mut self.held),
        };
        if member.epoch != before.0 {
            member.previous_epoch =
                if sabotage::is_on(Sabotage::ForgetPreviousEpoch) { 0 } else { known_epoch };
        }
        if has_changed || before != (member.epoch, member.state, member.revoking.len()) {
            self.unwritten.add(ModernKey::Assignment(id.clone()));
        }
        match member.state {
            MemberState::Unrevoked => self.require_action(step, id),
            _ => member.due_at = None,
        }
        has_changed
    }

    /// Gives a member its rebalance timeout, unless that is running.
    pub(super) fn require_action(&mut self, step: &mut Step<'_>, id: &MemberId) {
        let member = self.members.get_mut(id).expect("the caller has found it");
        if member.due_at.is_none() {
            let at = step.now.monotonic.after(member.metadata.rebalance_timeout_ms.into());
            member.due_at = Some(at);
            step.out.timers.arm(at, Timer::Revocation(self.id.clone(), id.clone()));
        }
    }

    pub(super) fn renew_session(&mut self, step: &mut Step<'_>, id: &MemberId) {
        let timeout_ms =
            self.setting(step, ["consumer.session.timeout.ms", "share.session.timeout.ms"]);
        let member = self.members.get_mut(id).expect("the caller has found it");
        let timeout_ms = member
            .metadata
            .classic
            .as_ref()
            .map_or(timeout_ms, |classic| classic.session_timeout_ms.into());
        if let Some(at) = member.session.extend(step.now.monotonic, timeout_ms) {
            step.out.timers.arm(at, Timer::Session(self.id.clone(), id.clone()));
        }
    }

    /// Gives every member a whole session, and a whole rebalance timeout.
    pub(crate) fn restart_timers(&mut self, step: &mut Step<'_>) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let member = self.members.get_mut(&id).expect("listed above");
            (member.session, member.due_at) = Default::default();
            if member.state == MemberState::Unrevoked {
                self.require_action(step, &id);
            }
            self.renew_session(step, &id);
        }
    }

    pub(crate) fn on_disconnected(
        &mut self,
        step: &mut Step<'_>,
        id: &str,
        disconnect: Disconnect,
    ) {
        let Some(member) = self.members.get_mut(id) else { return };
        let is_static = member.metadata.instance_id.is_some();
        if let Some(at) = member.session.on_disconnected(step.now.monotonic, disconnect, is_static)
        {
            step.out.timers.arm(at, Timer::Session(self.id.clone(), member.id.clone()));
        }
    }

    pub(crate) fn awaits(&self, timer: &Timer, entry: MonotonicMs) -> bool {
        match timer {
            Timer::Session(_, id) => {
                self.member(id).is_some_and(|member| member.session.awaits(entry))
            }
            Timer::Revocation(_, id) => {
                self.member(id).is_some_and(|member| member.due_at == Some(entry))
            }
            Timer::Write(_) => true,
            Timer::Join(_) | Timer::Sync(_) => false,
        }
    }

    /// An emptied collection keeps its memory.
    pub(crate) fn free_empty_maps(&mut self) {
        if self.members.is_empty() {
            self.members = BTreeMap::new();
            self.instances = BTreeMap::new();
            self.held.shrink_to_fit();
        }
    }

    pub(crate) fn on_timer(&mut self, step: &mut Step<'_>, timer: &Timer, entry: MonotonicMs) {
        let (Timer::Session(_, id) | Timer::Revocation(_, id)) = timer else { return };
        let Some(member) = self.members.get(id).filter(|_| !self.is_converting) else { return };
        if matches!(timer, Timer::Revocation(..)) {
            if member.due_at == Some(entry) {
                self.remove_member(step, id, RebalanceCause::NotSynced);
            }
            return;
        }
        let others = members_after(&self.members, id).map(|other| (&other.session, false));
        let others = member.session.compare(step.now.monotonic, others);
        let member = self.members.get_mut(id).expect("found above");
        match member.session.on_timer(entry, step.now.monotonic, others) {
            SessionTimer::Stale => {}
            SessionTimer::Rearm(at) => step.out.timers.arm(at, timer.clone()),
            SessionTimer::Expired => {
                step.event(GroupEvent::MemberExpired {
                    group: self.id.clone(),
                    member: id.clone(),
                    is_early: member.session.is_shortened(),
                });
                self.remove_member(step, id, RebalanceCause::Expired);
            }
        }
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.target_epoch <= self.epoch, "a target belongs to an earlier state");
        assert!(
            !self.members.is_empty() || self.target_epoch == self.epoch,
            "an empty group is assigned"
        );
        let mut held = HashSet::new();
        for member in self.members() {
            assert!(member.epoch <= self.target_epoch, "a member has the epoch of a target");
            assert_eq!(member.state == MemberState::Unrevoked, !member.revoking.is_empty());
            match self.group_type {
                GroupType::Share => assert!(member.revoking.is_empty(), "nothing is exclusive"),
                _ => assert!(
                    member.held().into_iter().all(|partition| held.insert(partition)),
                    "a partition has one holder"
                ),
            }
        }
        assert_eq!(held, self.held);
        let instances = self
            .members()
            .filter_map(|member| Some((member.metadata.instance_id.clone()?, member.id.clone())));
        assert_eq!(instances.collect::<BTreeMap<_, _>>(), self.instances);
        let regexes: BTreeSet<_> =
            self.members().filter_map(|member| member.metadata.regex.as_ref()).collect();
        assert!(self.regexes.keys().eq(regexes), "each expression has a member, and is matched");
    }
}

fn partition_of(offset: &CommitOffset) -> TopicIdPartition {
    TopicIdPartition { topic_id: offset.topic_id, partition: PartitionIndex(offset.partition) }
}
