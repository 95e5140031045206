//! Committed offsets: commits, their deletion, and their end with topics and time.

use std::collections::BTreeSet;

use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Now, ProducerId, TopicId};
use varve_sabotage::{self as sabotage, Sabotage};

use super::super::commit::Commit;
use super::super::effect::{Effect, GroupEvent, Response};
use super::super::ids::GroupId;
use super::super::names::{GroupType, StateName};
use super::super::offsets::{Committed, Positions};
use super::super::pending::{Pending, Reservation};
use super::super::records::CoordinatorRecord;
use super::super::settings::TEXT_BYTES_MAX;
use super::removal::tombstone;
use super::{Coordinator, step};
use crate::state_machine::Token;

impl Coordinator {
    /// OffsetCommit: one error code for all positions.
    pub fn on_commit(&mut self, now: Now, mut commit: Commit, token: Token) {
        assert!(!commit.offsets.is_empty(), "a commit has positions");
        self.drop_outdated(now, &mut commit);
        let accepted =
            self.accept_commit(now, &commit).and_then(|()| self.choose_keys(&mut commit));
        match accepted.and_then(|()| self.reserve_for_commit(&commit, false)) {
            Ok(reserved) if !commit.offsets.is_empty() => {
                let (pending, records) = commit_append(commit, None, reserved, now, Some(token));
                step(&self.context, &mut self.out, now).append(pending, records);
            }
            other => {
                let error = other.err().unwrap_or(ErrorCode::None);
                self.out.respond(token, Response::Commit(error));
                if sabotage::is_on(Sabotage::EvictOffsets)
                    && error == ErrorCode::PolicyViolation
                    && let Some(id) = self.groups.keys().next().cloned()
                {
                    self.remove_group(now, &id, None);
                }
            }
        }
    }

    /// Whether the group exists, and rejects this commit with UNKNOWN_MEMBER_ID.
    #[must_use]
    pub fn lacks_member_of(&self, commit: &Commit) -> bool {
        self.groups.get(commit.group_id.as_str()).is_some_and(|group| {
            group.validate_commit(commit, false) == Err(ErrorCode::UnknownMemberId)
        })
    }

    /// Offsets outside of a transaction are durable.
    pub(super) fn on_committed(&mut self, id: &str, offsets: Vec<(String, i32, Committed)>) {
        let event = GroupEvent::OffsetsCommitted { count: offsets.len() };
        self.out.effects.push_back(Effect::Event(event));
        let group = self.groups.get_mut(id).expect("the caller has created it");
        for (topic, partition, committed) in offsets {
            group.offsets.insert(&topic, partition, committed);
            group.pending_offsets.on_replaced(&topic, partition);
        }
        group.recharge();
    }

    fn accept_commit(&mut self, now: Now, commit: &Commit) -> Result<(), ErrorCode> {
        self.require_active()?;
        if commit.group_id.len() > TEXT_BYTES_MAX {
            return Err(ErrorCode::InvalidGroupId);
        }
        commit.validate_size()?;
        match self.groups.get_mut(commit.group_id.as_str()) {
            Some(group) => {
                group.validate_commit(commit, false)?;
                if let Some(group) = group.classic_mut() {
                    group.on_commit_accepted(
                        &mut step(&self.context, &mut self.out, now),
                        &commit.member_id,
                    );
                }
                Ok(())
            }
            None if commit.generation < 0 => Ok(()),
            None if commit.knows_member_epochs => Err(ErrorCode::GroupIdNotFound),
            None => Err(ErrorCode::IllegalGeneration),
        }
    }

    /// OffsetDelete. Positions of topics that the group subscribes to must not be among `offsets`;
    /// check with [`Coordinator::is_subscribed`].
    pub fn on_delete_offsets(
        &mut self,
        now: Now,
        group_id: &str,
        mut offsets: Positions,
        token: Token,
    ) {
        for of_topic in offsets.chunk_by_mut(|(left, _), (right, _)| left == right) {
            let name = &of_topic[0].0;
            let Some(id) = self.context.image.topic_id(name) else { continue };
            match self.topic_key(group_id, name, id) {
                Ok(None) => {}
                Ok(Some(key)) => of_topic.iter_mut().for_each(|(name, _)| name.clone_from(&key)),
                Err(error) => return self.out.respond(token, Response::Delete(error)),
            }
        }
        self.forget_offsets(now, &group_id.into(), offsets, Some(token));
    }

    /// Whether offsets of the group may be deleted at all.
    ///
    /// # Errors
    /// GROUP_ID_NOT_FOUND; NON_EMPTY_GROUP for a group whose subscriptions cannot be known; the
    /// coordinator's own state.
    pub fn validate_delete_offsets(&self, group_id: &str) -> Result<(), ErrorCode> {
        self.require_active()?;
        let group = self.groups.get(group_id).ok_or(ErrorCode::GroupIdNotFound)?;
        match group.state() {
            StateName::Dead => Err(ErrorCode::GroupIdNotFound),
            _ if group.group_type() == GroupType::Share => Err(ErrorCode::GroupIdNotFound),
            StateName::Empty => Ok(()),
            _ if group.protocol_type() == Some(PROTOCOL_TYPE) => Ok(()),
            _ => Err(ErrorCode::NonEmptyGroup),
        }
    }

    /// Whether the group's members subscribe to a topic.
    #[must_use]
    pub fn is_subscribed(&self, group_id: &str, topic: &str) -> bool {
        self.groups.get(group_id).is_some_and(|group| group.is_subscribed(topic))
    }

    /// Removes the offsets of topics that cannot return.
    pub(super) fn forget_deleted_topics(
        &mut self,
        now: Now,
        is_live: impl Fn(&str, TopicId) -> bool,
    ) {
        self.forget_deleted_windows(now);
        let is_gone = |topic: &str, committed: &Committed| !is_live(topic, committed.topic_id);
        let doomed: Vec<(GroupId, Positions)> = self
            .groups
            .values()
            .map(|group| {
                let all = group.offsets.iter().chain(group.pending_offsets.iter());
                let gone: BTreeSet<(&str, i32)> = all
                    .filter(|(topic, _, committed)| is_gone(topic, committed))
                    .map(|(topic, partition, _)| (topic, partition))
                    .collect();
                // A tombstone would also delete an offset of a new topic with the same name.
                let gone = gone.into_iter().filter(|(topic, partition)| {
                    let mut pending = group.pending_offsets.of_partition(topic, *partition);
                    pending.all(|committed| is_gone(topic, committed))
                });
                let gone = gone.map(|(topic, partition)| (topic.to_owned(), partition));
                (group.id.clone(), gone.collect())
            })
            .collect();
        for (group, mut offsets) in doomed.into_iter().filter(|(_, gone)| !gone.is_empty()) {
            let running = self.offsets_under_way(&group);
            let replaced: BTreeSet<(&str, i32)> = running
                .filter(|(topic, _, committed)| !is_gone(topic, committed))
                .map(|(topic, partition, _)| (topic.as_str(), *partition))
                .collect();
            offsets.retain(|(topic, partition)| !replaced.contains(&(topic.as_str(), *partition)));
            self.forget_offsets(now, &group, offsets, None);
        }
        self.move_offsets(now);
    }

    /// Deletes committed and pending offsets.
    pub(super) fn forget_offsets(
        &mut self,
        now: Now,
        group: &GroupId,
        mut offsets: Positions,
        token: Option<Token>,
    ) {
        let known = self.groups.get(group);
        offsets.retain(|(topic, partition)| {
            known.is_some_and(|known| {
                known.offsets.get(topic, *partition).is_some()
                    || known.pending_offsets.contains(topic, *partition)
            })
        });
        let records: Vec<CoordinatorRecord> =
            offsets.iter().map(|(topic, partition)| tombstone(group, topic, *partition)).collect();
        let mut step = step(&self.context, &mut self.out, now);
        if !records.is_empty() {
            let pending = Pending::RemoveOffsets { group: group.clone(), offsets, token };
            step.append(pending, records);
        } else if let Some(token) = token {
            step.respond(token, Response::Delete(ErrorCode::None));
        }
    }

    /// Removes expired offsets, and groups that then have neither members nor offsets.
    pub(super) fn expire_offsets(&mut self, now: Now) {
        let retention_ms = self.context.settings.offsets_retention_ms;
        let expired: Vec<(GroupId, Positions, bool)> = self
            .groups
            .values()
            .filter_map(|group| {
                let (offsets, is_all) =
                    group.expired_offsets(now, retention_ms, &self.context.image);
                let is_over = is_all && group.is_abandoned(now);
                (is_over || !offsets.is_empty()).then(|| (group.id.clone(), offsets, is_over))
            })
            .collect();
        for (id, offsets, is_over) in expired {
            if self.offsets_under_way(&id).next().is_some() {
                // It may replace an expired offset. The next check decides.
                continue;
            }
            if !offsets.is_empty() {
                let event = GroupEvent::OffsetsExpired { group: id.clone(), count: offsets.len() };
                self.out.effects.push_back(Effect::Event(event));
            }
            if is_over {
                self.remove_group(now, &id, None);
            } else {
                self.forget_offsets(now, &id, offsets, None);
            }
        }
    }

    /// The offsets of a group in appends that have not completed.
    pub(super) fn offsets_under_way(
        &self,
        id: &str,
    ) -> impl Iterator<Item = &(String, i32, Committed)> {
        self.out.appends.values().flat_map(move |pending| match pending {
            Pending::Commit { group, offsets, .. }
            | Pending::MoveOffsets { group, offsets, .. }
                if **group == *id =>
            {
                offsets.as_slice()
            }
            _ => &[],
        })
    }
}

pub(super) fn commit_record(
    group: &str,
    topic: &str,
    partition: i32,
    committed: &Committed,
) -> CoordinatorRecord {
    CoordinatorRecord::OffsetCommit {
        group: group.to_owned(),
        topic: topic.to_owned(),
        partition,
        value: Some(committed.clone()),
    }
}

/// The records of a commit, and what follows when they are durable.
pub(super) fn commit_append(
    commit: Commit,
    producer_id: Option<ProducerId>,
    reserved: Reservation,
    now: Now,
    token: Option<Token>,
) -> (Pending, Vec<CoordinatorRecord>) {
    let Commit { group_id, offsets, retention_ms, .. } = commit;
    let offsets: Vec<(String, i32, Committed)> = offsets
        .into_iter()
        .map(|entry| {
            let committed = entry.committed(retention_ms, now);
            (entry.topic, entry.partition, committed)
        })
        .collect();
    let records = offsets.iter().map(|(topic, partition, committed)| {
        commit_record(&group_id, topic, *partition, committed)
    });
    let records = records.collect();
    (
        Pending::Commit {
            group: group_id.into(),
            producer_id,
            offsets,
            removed: Vec::new(),
            token,
            reserved,
        },
        records,
    )
}

/// Lets the append of [`commit_append`] also delete offsets of its group.
pub(super) fn also_remove(
    pending: &mut Pending,
    records: &mut Vec<CoordinatorRecord>,
    offsets: Positions,
) {
    let Pending::Commit { group, removed, .. } = pending else {
        unreachable!("it belongs to a commit")
    };
    records.extend(offsets.iter().map(|(key, partition)| tombstone(group, key, *partition)));
    *removed = offsets;
}
