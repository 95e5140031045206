//! The requests of consumer groups and share groups, and the change between protocols.

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::store_windows::WindowUpdate;
use varve_protocol::vocabulary::{Now, TopicId, TopicIdPartition};

use super::super::classic::group::ClassicGroup;
use super::super::effect::{HeartbeatResponse, RebalanceCause, Response};
use super::super::group::{Group, GroupKind};
use super::super::ids::GroupId;
use super::super::modern::group::ModernGroup;
use super::super::modern::request::{MatchedRegex, MemberHeartbeat};
use super::super::names::GroupType;
use super::super::pending::Reservation;
use super::super::records::GroupMetadata;
use super::super::settings::TEXT_BYTES_MAX;
use super::{Coordinator, step};
use crate::state_machine::Token;

const OVER_BUDGET: &str = "The groups of this user have reached their share of \
    memory.group_bytes_max or groups.groups_max. Delete unused groups, or raise the limit.";

impl Coordinator {
    /// ConsumerGroupHeartbeat and ShareGroupHeartbeat. The response shows only what is durable.
    pub fn on_member_heartbeat(&mut self, now: Now, beat: MemberHeartbeat, token: Token) {
        let reserved = match self.admit(now, &beat) {
            Ok(reserved) => reserved,
            Err(rejection) => return self.out.respond(token, Response::Heartbeat(rejection)),
        };
        let id = beat.group_id.clone();
        self.with_modern(now, &id, |group, step| group.on_heartbeat(step, beat, token))
            .expect("an admitted heartbeat has its group");
        reserved.into_iter().for_each(|reserved| self.on_added(&id, reserved));
    }

    /// Checks a heartbeat. A join creates or converts its group.
    fn admit(
        &mut self,
        now: Now,
        beat: &MemberHeartbeat,
    ) -> Result<Option<Reservation>, HeartbeatResponse> {
        beat.validate(self.context.settings.member_metadata_bytes_max, &self.context.image)?;
        self.require_usable(&beat.group_id)?;
        let id = beat.group_id.as_str();
        let kind = beat.group_type.as_str();
        let not_found = |why: &str| {
            HeartbeatResponse::rejected(ErrorCode::GroupIdNotFound, format!("Group {id} {why}."))
        };
        let may_convert = beat.group_type == GroupType::Consumer;
        let converted = match self.groups.get(id) {
            Some(group) if group.group_type() == beat.group_type => None,
            None if beat.epoch != 0 => return Err(not_found("not found")),
            None => Some(ModernGroup::new(id.into(), beat.group_type, now)),
            Some(Group { kind: GroupKind::Classic(group), .. })
                if may_convert && beat.epoch == 0 =>
            {
                let members = group.members().filter(|member| !member.is_fenced);
                if members.count() >= self.context.settings.members_max {
                    return Err(ErrorCode::GroupMaxSizeReached.into());
                }
                Some(
                    ModernGroup::from_classic(group, &self.context.image, now)
                        .map_err(not_found)?,
                )
            }
            // The removal of this member has converted the group. It may join again.
            Some(group) if may_convert && group.was_modern => {
                return Err(ErrorCode::UnknownMemberId.into());
            }
            Some(_) => return Err(not_found(&format!("is not a {kind} group"))),
        };
        if beat.adds_nothing() {
            return Ok(None);
        }
        let reserved = self
            .reserve_for_heartbeat(beat)
            .map_err(|error| HeartbeatResponse::rejected(error, OVER_BUDGET))?;
        converted.into_iter().for_each(|group| self.install(now, &beat.owner, group));
        Ok(Some(reserved))
    }

    /// Creates a modern group, or replaces the classic one.
    fn install(&mut self, now: Now, owner: &Owner, mut modern: ModernGroup) {
        let id = modern.id().clone();
        let new = || Group::new(id.clone(), owner, &self.context.settings, now);
        let group = self.groups.entry(id.clone()).or_insert_with(new);
        if let Some(classic) = group.classic_mut() {
            classic.fail_waiting(&mut self.out, ErrorCode::RebalanceInProgress);
        }
        modern.restart_timers(&mut step(&self.context, &mut self.out, now));
        self.context.members_here += modern.members().len();
        group.kind = GroupKind::Modern(Box::new(modern));
    }

    /// The append that makes a consumer group classic has ended.
    pub(super) fn on_converted(
        &mut self,
        now: Now,
        id: &GroupId,
        metadata: GroupMetadata,
        result: Result<(), ErrorCode>,
    ) {
        if result.is_err() {
            self.with_modern(now, id, |group, step| group.on_written(step, result));
            return;
        }
        let group = self.groups.get_mut(id).expect("its removal would come later in the log");
        let modern = group.modern_mut().expect("it takes no requests while it is converted");
        let joins = modern.take_waiting_joins();
        let rebalances = modern.rebalances().clone();
        self.context.members_here -= modern.members().len();
        let mut step = step(&self.context, &mut self.out, now);
        let mut classic = ClassicGroup::restored(id.clone(), Some(metadata), &mut step);
        classic.rebalances = rebalances;
        if classic.members().len() > 0 {
            classic.rebalance(
                &mut step,
                RebalanceCause::Converted,
                "only classic members are left",
            );
        }
        group.kind = GroupKind::Classic(Box::new(classic));
        group.was_modern = true;
        joins.into_iter().for_each(|(join, token)| self.on_join(now, join, token));
    }

    /// The topics that an expression matches with the rights of this member, after
    /// [`HeartbeatResponse::stale_regex`].
    pub fn on_regex_matched(
        &mut self,
        now: Now,
        group_id: &str,
        member_id: &str,
        regex: MatchedRegex,
    ) {
        let group = self.groups.get(group_id).and_then(Group::modern);
        let Some(known) = group.and_then(|group| group.replaced_topics(member_id, &regex)) else {
            return;
        };
        let added = regex.topics.iter().filter(|name| known.binary_search(name).is_err());
        let added: Vec<_> = added.cloned().collect();
        if let Ok(reserved) = self.reserve_for_matches(group_id, &added) {
            self.with_modern(now, group_id, |group, step| group.on_regex_matched(step, regex));
            self.on_added(group_id, reserved);
        }
    }

    /// Responds with [`Response::Commit`] once the present state of a group is durable.
    pub fn on_wait_until_stored(&mut self, now: Now, group_id: &str, token: Token) {
        let usable = self.require_usable(group_id);
        let response = Response::Commit(usable.err().unwrap_or(ErrorCode::None));
        let respond = |group: &mut ModernGroup, step: &mut super::Step<'_>| {
            group.respond_when_stored(step, token, response.clone())
        };
        if usable.is_err() || self.with_modern(now, group_id, respond).is_none() {
            self.out.respond(token, response);
        }
    }

    /// The group with this ID, if it is a share group.
    ///
    /// # Errors
    /// GROUP_ID_NOT_FOUND, and the coordinator's own state.
    pub fn share_group(&self, group_id: &str) -> Result<&ModernGroup, ErrorCode> {
        self.require_usable(group_id)?;
        let group = self.groups.get(group_id).and_then(Group::modern);
        group
            .filter(|group| group.group_type() == GroupType::Share)
            .ok_or(ErrorCode::GroupIdNotFound)
    }

    /// A partition's leader opens or writes the window of a share group.
    pub fn on_window_update(&mut self, now: Now, update: WindowUpdate, token: Token) {
        if let Err(error) = self.share_group(&update.group_id) {
            return self.out.respond(token, Response::Window(Err(error)));
        }
        let id = update.group_id.clone();
        self.with_modern(now, &id, |group, step| group.on_window_update(step, update, token));
    }

    /// AlterShareGroupOffsets: responds with [`Response::Commit`]. Creates the group if necessary.
    /// The partitions must exist, and are sorted.
    pub fn on_reset_windows(
        &mut self,
        now: Now,
        owner: &Owner,
        group_id: &str,
        starts: &[(TopicIdPartition, i64)],
        token: Token,
    ) {
        if starts.is_empty() && self.group(group_id).is_ok_and(|group| group.is_none()) {
            return self.out.respond(token, Response::Commit(ErrorCode::None));
        }
        if let Err(error) = self.admit_reset(now, owner, group_id, starts) {
            return self.out.respond(token, Response::Commit(error));
        }
        self.with_modern(now, group_id, |group, step| {
            group.reset_windows(&step.context.image, starts);
            group.respond_when_stored(step, token, Response::Commit(ErrorCode::None));
        });
        self.recount(group_id);
    }

    fn admit_reset(
        &mut self,
        now: Now,
        owner: &Owner,
        group_id: &str,
        starts: &[(TopicIdPartition, i64)],
    ) -> Result<(), ErrorCode> {
        if group_id.is_empty() || group_id.len() > TEXT_BYTES_MAX {
            return Err(ErrorCode::InvalidGroupId);
        }
        let is_new = self.group(group_id)?.is_none();
        if !is_new {
            self.require_empty_share_group(group_id)?;
        }
        let known = self.share_group(group_id).ok();
        let topics: std::collections::BTreeSet<_> =
            starts.iter().map(|(at, _)| at.topic_id).collect();
        let topics =
            topics.into_iter().filter(|id| known.is_none_or(|group| !group.has_windows_in(*id)));
        let count = topics
            .filter_map(|id| self.context.image.topic_by_id(id))
            .map(|topic| topic.partitions.len())
            .sum();
        self.reserve_for_windows(owner, group_id, count)?;
        if is_new {
            self.install(now, owner, ModernGroup::new(group_id.into(), GroupType::Share, now));
        }
        Ok(())
    }

    /// DeleteShareGroupOffsets: responds with [`Response::Delete`]. The topics are sorted.
    pub fn on_delete_windows(
        &mut self,
        now: Now,
        group_id: &str,
        topics: &[TopicId],
        token: Token,
    ) {
        if let Err(error) = self.require_empty_share_group(group_id) {
            return self.out.respond(token, Response::Delete(error));
        }
        self.with_modern(now, group_id, |group, step| {
            group.forget_topics(&step.context.image, topics);
            group.respond_when_stored(step, token, Response::Delete(ErrorCode::None));
        });
        self.recount(group_id);
    }

    pub(super) fn require_empty_share_group(&self, group_id: &str) -> Result<(), ErrorCode> {
        let is_empty = self.share_group(group_id)?.members().len() == 0;
        if is_empty { Ok(()) } else { Err(ErrorCode::NonEmptyGroup) }
    }

    pub(super) fn forget_deleted_windows(&mut self, now: Now) {
        let shared = self.groups.values().filter(|group| group.group_type() == GroupType::Share);
        for id in shared.map(|group| group.id.clone()).collect::<Vec<_>>() {
            self.with_modern(now, &id, |group, step| {
                group.remove_windows(|topic| step.context.image.stored_topic(topic).is_none());
            });
        }
    }
}
