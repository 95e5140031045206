//! The end of groups.

use std::collections::BTreeSet;

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::Now;

use super::super::classic::membership::LeavingMember;
use super::super::effect::Response;
use super::super::group::Group;
use super::super::ids::GroupId;
use super::super::modern::group::ModernGroup;
use super::super::names::StateName;
use super::super::pending::Pending;
use super::super::records::CoordinatorRecord;
use super::{Coordinator, step};
use crate::state_machine::Token;

impl Coordinator {
    /// DeleteGroups, for one group.
    pub fn on_delete_group(&mut self, now: Now, group_id: &str, token: Token) {
        match self.validate_delete_group(group_id) {
            Ok(()) => self.remove_group(now, &group_id.into(), Some(token)),
            Err(error) => self.out.respond(token, Response::Delete(error)),
        }
    }

    pub(super) fn validate_delete_group(&self, group_id: &str) -> Result<(), ErrorCode> {
        match self.group(group_id)?.map(Group::state) {
            None | Some(StateName::Dead) => Err(ErrorCode::GroupIdNotFound),
            Some(StateName::Empty) => Ok(()),
            Some(_) => Err(ErrorCode::NonEmptyGroup),
        }
    }

    /// DeleteUnused, for one group: deletes it with its dead members, if it is idle and belongs to
    /// `owner`.
    pub fn on_delete_idle_group(
        &mut self,
        now: Now,
        group_id: &str,
        owner: &Owner,
        idle_ms: i64,
        token: Token,
    ) {
        let result = self.remove_dead_members(now, group_id, owner, idle_ms);
        // A group that has stored nothing ends with its last member.
        if result.is_ok() && self.groups.contains_key(group_id) {
            self.on_delete_group(now, group_id, token);
        } else {
            self.out.respond(token, Response::Delete(result.err().unwrap_or(ErrorCode::None)));
        }
    }

    pub(super) fn idle_group(
        &self,
        now: Now,
        group_id: &str,
        owner: &Owner,
        idle_ms: i64,
    ) -> Result<&Group, ErrorCode> {
        let group = self.group(group_id)?.filter(|group| !group.is_dead && group.owner() == owner);
        let group = group.ok_or(ErrorCode::GroupIdNotFound)?;
        let is_committing = self.out.appends.values().any(
            |pending| matches!(pending, Pending::Commit { group, .. } if **group == *group_id),
        );
        if is_committing || !group.is_idle(now, idle_ms) {
            return Err(ErrorCode::NonEmptyGroup);
        }
        Ok(group)
    }

    fn remove_dead_members(
        &mut self,
        now: Now,
        group_id: &str,
        owner: &Owner,
        idle_ms: i64,
    ) -> Result<(), ErrorCode> {
        let group = self.idle_group(now, group_id, owner, idle_ms)?;
        let members = group.silences_ms(now.monotonic).into_iter();
        let leaving: Vec<_> = members
            .map(|(member_id, _)| LeavingMember {
                member_id: member_id.to_owned(),
                instance_id: None,
                reason: Some("the group is deleted".to_owned()),
            })
            .collect();
        if !leaving.is_empty() {
            self.on_leave(now, group_id, &leaving)?;
        }
        Ok(())
    }

    /// Writes a group's end.
    pub(super) fn remove_group(&mut self, now: Now, id: &GroupId, token: Option<Token>) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let stored = group.offsets.iter().map(|(topic, partition, _)| (topic, partition));
        // Commits under way come before the tombstones in the log.
        let under_way = self.out.appends.values().filter_map(|pending| match pending {
            Pending::Commit { group, offsets, .. }
            | Pending::MoveOffsets { group, offsets, .. }
                if group == id =>
            {
                Some(offsets)
            }
            _ => None,
        });
        let under_way =
            under_way.flatten().map(|(topic, partition, _)| (topic.as_str(), *partition));
        let in_transactions =
            group.pending_offsets.iter().map(|(topic, partition, _)| (topic, partition));
        let doomed: BTreeSet<(&str, i32)> =
            stored.chain(under_way).chain(in_transactions).collect();
        let mut records: Vec<CoordinatorRecord> =
            doomed.into_iter().map(|(topic, partition)| tombstone(id, topic, partition)).collect();
        records.extend(group.modern().into_iter().flat_map(ModernGroup::tombstones));
        records.push(CoordinatorRecord::GroupMetadata { group: id.to_string(), value: None });
        group.is_dead = true;
        let pending = Pending::DeleteGroup { group: id.clone(), token };
        step(&self.context, &mut self.out, now).append(pending, records);
    }
}

pub(super) fn tombstone(group: &GroupId, topic: &str, partition: i32) -> CoordinatorRecord {
    CoordinatorRecord::OffsetCommit {
        group: group.to_string(),
        topic: topic.to_owned(),
        partition,
        value: None,
    }
}
