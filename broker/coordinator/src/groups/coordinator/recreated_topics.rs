//! Makes a group read a recreated topic from its start.
//!
//! A commit names its topic, so the position of a member in a deleted topic would apply to the next
//! topic with that name. The rule: a member commits only for the topic that was assigned to it.
//! Consumer groups assign by ID, and classic groups note the IDs (`classic/assigned_topics.rs`).
//! Commits from outside of a group are not affected.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_metadata::TopicImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Now, Offset};

use super::super::classic::member::Member;
use super::super::classic::membership::Heartbeat;
use super::super::classic::sync::Sync;
use super::super::commit::{Commit, CommitOffset};
use super::super::group::{Group, GroupKind};
use super::positions::commit_append;
use super::{Coordinator, step};

impl Coordinator {
    /// Drops the offsets that a member may have read from a deleted topic. The others are stored.
    pub(super) fn drop_outdated(&mut self, now: Now, commit: &mut Commit) {
        let Some(group) = self.groups.get(commit.group_id.as_str()) else { return };
        match &group.kind {
            GroupKind::Modern(modern) => modern.drop_deleted(commit, &self.context.image),
            GroupKind::Classic(classic) => {
                let Some(member) = classic.members.get(commit.member_id.as_str()) else { return };
                let count = commit.offsets.len();
                commit.offsets.retain(|offset| {
                    !member.topics.is_outdated_for(&offset.topic, offset.topic_id)
                });
                if commit.offsets.len() < count {
                    self.commit_starts(now, &commit.group_id, &commit.member_id);
                }
            }
        }
    }

    /// Like [`Self::drop_outdated`], in a transaction.
    ///
    /// # Errors
    /// ILLEGAL_GENERATION for a classic group, so that the producer aborts. The member may have read
    /// the new topic, and its results must not be committed without its offsets.
    pub(super) fn check_outdated(&self, commit: &mut Commit) -> Result<(), ErrorCode> {
        let classic = match self.groups.get(commit.group_id.as_str()).map(Group::kind) {
            None => return Ok(()),
            Some(GroupKind::Modern(modern)) => {
                modern.drop_deleted(commit, &self.context.image);
                return Ok(());
            }
            Some(GroupKind::Classic(classic)) => classic,
        };
        let ids: BTreeSet<_> = commit.offsets.iter().map(|offset| offset.topic_id).collect();
        let is_affected = |member: &Member| {
            member.topics.successors(&self.context.image).any(|topic| ids.contains(&topic.id))
        };
        let is_outdated = if commit.has_member() {
            classic.members.get(commit.member_id.as_str()).is_some_and(is_affected)
        } else {
            // Older producers do not name their member, so it can be any that is outdated.
            classic
                .members()
                .any(|member| is_affected(member) && member.topics.is_outdated(&self.context.image))
        };
        if is_outdated { Err(ErrorCode::IllegalGeneration) } else { Ok(()) }
    }

    /// Fences an outdated member of a classic group before its heartbeat is handled.
    pub(super) fn fence_if_outdated(&mut self, now: Now, beat: &Heartbeat<'_>) {
        let group = self.groups.get(beat.group_id).and_then(Group::classic);
        if group.is_some_and(|group| group.is_outdated(beat, &self.context.image)) {
            self.fence(now, beat.group_id, beat.member_id);
        }
    }

    /// Before a new member joins. An earlier coordinator may have fenced the outdated members that have
    /// not reached this one. They would not return, and the rebalance would wait for their sessions.
    pub(super) fn fence_absent_outdated(&mut self, now: Now, group_id: &str) {
        let Some(group) = self.groups.get(group_id).and_then(Group::classic) else { return };
        let absent = group.members().filter(|member| {
            !member.session.has_arrived()
                && member.awaiting_join.is_none()
                && member.awaiting_sync.is_none()
                && member.topics.is_outdated(&self.context.image)
        });
        for id in Vec::from_iter(absent.map(|member| member.id.clone())) {
            self.fence(now, group_id, &id);
        }
    }

    fn fence(&mut self, now: Now, group_id: &str, member_id: &str) {
        self.commit_starts(now, group_id, member_id);
        self.with_classic(now, group_id, |group, _| group.fence(member_id));
    }

    /// The leader's assignment makes the group forget revoked topics, and the members then fetch their
    /// offsets. Only now are all subscriptions known.
    pub(super) fn commit_starts_before_assignment(&mut self, now: Now, sync: &Sync) {
        let group = self.groups.get(sync.group_id.as_str()).and_then(Group::classic);
        let Some(group) = group.filter(|group| group.is_leader(&sync.member_id)) else { return };
        let image = &self.context.image;
        let affected =
            group.members().filter(|member| member.topics.successors(image).next().is_some());
        for id in Vec::from_iter(affected.map(|member| member.id.clone())) {
            self.commit_starts(now, &sync.group_id, &id);
        }
    }

    /// Commits offset 0 in the topics for which a member is outdated, unless the group has offsets
    /// there. All their records are newer than the subscription, so `auto.offset.reset=latest` must
    /// not skip them.
    fn commit_starts(&mut self, now: Now, group_id: &str, member_id: &str) {
        let image = Arc::clone(&self.context.image);
        let Some(group) = self.groups.get(group_id) else { return };
        let Some(classic) = group.classic() else { return };
        let Some(member) = classic.members.get(member_id) else { return };
        // A mirror gets its offsets from its source.
        let is_wanted =
            |topic: &&TopicImage| topic.source.is_none() && classic.is_subscribed(&topic.name);
        let successors = member.topics.successors(&image).filter(is_wanted);
        let offsets: Vec<_> =
            successors.flat_map(|topic| self.missing_starts(group, topic)).collect();
        if offsets.is_empty() {
            return;
        }
        let mut commit =
            Commit::without_member(group.owner().clone(), group_id.to_owned(), offsets);
        // After a failure, the reset policy of the consumers decides.
        let accepted = commit.validate_size().and_then(|()| self.choose_keys(&mut commit));
        if let Ok(reserved) = accepted.and_then(|()| self.reserve_for_commit(&commit, false)) {
            let (pending, records) = commit_append(commit, None, reserved, now, None);
            step(&self.context, &mut self.out, now).append(pending, records);
        }
    }

    fn missing_starts(&self, group: &Group, topic: &TopicImage) -> Vec<CommitOffset> {
        let committed = group.offsets.of_topic(topic);
        let mut changing = group.pending_offsets.partitions_of(topic);
        for (_, partition, offset) in self.offsets_under_way(&group.id) {
            if offset.topic_id == topic.id {
                changing.insert(*partition);
            }
        }
        let missing = (0..topic.partition_count())
            .filter(|partition| committed(*partition).is_none() && !changing.contains(partition));
        let start = |partition| CommitOffset {
            topic: topic.name.to_string(),
            topic_id: topic.id,
            partition,
            offset: Offset(0),
            leader_epoch: -1,
            metadata: String::new(),
            mirror_epoch: None,
        };
        missing.map(start).collect()
    }
}
