//! Members of the classic protocol in a consumer group, and the conversion between the two types.
//!
//! JoinGroup is their heartbeat with owned partitions, and their generation is their epoch. Nobody
//! is the leader. Heartbeat makes them join again when their assignment can change.

use std::sync::Arc;

use bytes::Bytes;
use varve_metadata::MetadataImage;
use varve_protocol::consumer_protocol::{
    Assignment, PROTOCOL_TYPE, Subscription, TopicPartition, VERSION,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{Now, PartitionIndex, TopicIdPartition};

use super::group::ModernGroup;
use super::member::{MemberState, ModernMember, Partitions};
use super::records::{ClassicProtocol, ClassicValue, MemberValue, ModernKey};
use crate::groups::classic::group::ClassicGroup;
use crate::groups::classic::join::Join;
use crate::groups::classic::member::Protocol;
use crate::groups::classic::membership::{Heartbeat, LeavingMember};
use crate::groups::classic::subscription::subscribed_topics;
use crate::groups::classic::sync::Sync;
use crate::groups::effect::{JoinResponse, RebalanceCause, Response, SyncResponse};
use crate::groups::ids::MemberId;
use crate::groups::names::{GroupType, StateName};
use crate::groups::records::{GroupMetadata, MemberMetadata};
use crate::groups::settings::TEXT_BYTES_MAX;
use crate::groups::step::Step;
use crate::state_machine::Token;

impl ModernGroup {
    /// Converts a classic group. The error completes the sentence "Group X …".
    pub(crate) fn from_classic(
        classic: &ClassicGroup,
        image: &MetadataImage,
        now: Now,
    ) -> Result<Self, &'static str> {
        const UNREADABLE: &str =
            "has members that are not consumers, or that use their own assignor";
        let mut group = Self::new(classic.id.clone(), GroupType::Consumer, now);
        group.unwritten.replace_classic();
        group.epoch = classic.generation.max(1);
        group.target_epoch = group.epoch;
        group.rebalances = classic.rebalances.clone();
        let mut claims = Vec::new();
        // An outdated member must join again without its positions.
        for old in classic.members().filter(|old| !old.is_fenced && !old.topics.is_outdated(image))
        {
            let assignment = Assignment::decode(old.assignment.clone()).ok();
            let assignment = assignment
                .filter(|assignment| assignment.user_data.as_ref().is_none_or(Bytes::is_empty));
            let (metadata, owned) =
                describe(classic.protocol_type(), &old.protocols, image).ok_or(UNREADABLE)?;
            let mut member = ModernMember::new(old.id.clone());
            member.metadata = MemberValue {
                instance_id: old.instance_id.clone(),
                client_id: old.client_id.clone(),
                client_host: old.client_host.clone(),
                rebalance_timeout_ms: old.rebalance_timeout_ms,
                ..with_session_timeout(metadata, old.session_timeout_ms)
            };
            member.target = by_id(&assignment.ok_or(UNREADABLE)?.partitions, image);
            member.target.retain(|partition| !group.held.contains(partition));
            member.assigned =
                member.target.iter().map(|partition| (*partition, classic.generation)).collect();
            member.epoch = classic.generation;
            member.previous_epoch = classic.generation;
            claims.push((old.id.clone(), owned));
            group.insert_member(member);
        }
        // During a rebalance, a cooperative member can still read what it has lost.
        for (id, owned) in claims {
            let member = group.members.get_mut(&id).expect("it was just added");
            let unassigned = owned.into_iter().filter(|partition| group.held.insert(*partition));
            member.revoking.extend(unassigned.map(|partition| (partition, classic.generation)));
            if !member.revoking.is_empty() {
                member.state = MemberState::Unrevoked;
            }
        }
        // Generations up to this one may have been returned before a failover.
        group.epoch = group.epoch.max(classic.generation_floor);
        if group.members.is_empty() {
            group.target_epoch = group.epoch;
        }
        Ok(group)
    }

    /// The classic group that this one is to become: because only classic members are left, or because
    /// one wants to join the empty group. All members have the same epoch then, so none is fenced.
    pub(super) fn as_classic(&mut self, step: &mut Step<'_>) -> Option<GroupMetadata> {
        if !self.members.is_empty() {
            for (join, token) in self.take_waiting_joins() {
                step.join(
                    token,
                    JoinResponse::error(ErrorCode::RebalanceInProgress, &join.member_id),
                );
            }
        }
        let is_due = match self.members.is_empty() {
            true => !self.waiting_joins.is_empty(),
            false => {
                self.members().all(ModernMember::is_classic) && self.state() == StateName::Stable
            }
        };
        if !is_due {
            return None;
        }
        let offered = self.members().take(1).flat_map(protocols);
        let protocol =
            offered.map(|protocol| protocol.name.clone()).find(|name| self.all_support(name, ""));
        let members = self.members().map(|member| {
            let metadata = &member.metadata;
            let chosen = protocols(member).find(|offered| Some(&offered.name) == protocol.as_ref());
            MemberMetadata {
                member_id: member.id.to_string(),
                group_instance_id: metadata.instance_id.clone(),
                client_id: metadata.client_id.clone(),
                client_host: metadata.client_host.clone(),
                rebalance_timeout_ms: metadata.rebalance_timeout_ms,
                session_timeout_ms: metadata
                    .classic
                    .as_ref()
                    .map_or(0, |classic| classic.session_timeout_ms),
                subscription: chosen.map(|protocol| protocol.metadata.clone()).unwrap_or_default(),
                assignment: classic_assignment(member, &step.context.image),
                topics: Vec::new(),
            }
        });
        Some(GroupMetadata {
            protocol_type: PROTOCOL_TYPE.to_owned(),
            generation: self.epoch,
            leader: self.members.keys().next().map(ToString::to_string),
            state_since: self.assigned_at,
            members: members.collect(),
            protocol,
        })
    }

    pub(crate) fn take_waiting_joins(&mut self) -> Vec<(Join, Token)> {
        std::mem::take(&mut self.waiting_joins)
    }

    /// Whether all classic members support a protocol, except for one.
    fn all_support(&self, protocol: &str, except: &str) -> bool {
        let mut others =
            self.members().filter(|member| member.is_classic() && *member.id != *except);
        others.all(|member| protocols(member).any(|offered| offered.name == protocol))
    }

    pub(crate) fn on_join(&mut self, step: &mut Step<'_>, join: Join, token: Token) {
        if self.group_type == GroupType::Consumer && (self.members.is_empty() || self.is_converting)
        {
            return self.waiting_joins.push((join, token));
        }
        match self.join(step, &join) {
            Err(ErrorCode::MemberIdRequired) => {
                step.join(
                    token,
                    JoinResponse::error(ErrorCode::MemberIdRequired, &join.new_member_id),
                );
            }
            Err(error) => step.join(token, JoinResponse::error(error, &join.member_id)),
            Ok(id) => {
                let response = JoinResponse {
                    generation: self.members[&id].epoch,
                    protocol_type: Some(join.protocol_type),
                    protocol_name: join.protocols.first().map(|protocol| protocol.name.clone()),
                    ..JoinResponse::error(ErrorCode::None, &id)
                };
                self.unwritten.respond_after(
                    Some(&ModernKey::Assignment(id)),
                    step.out,
                    token,
                    Response::Join(response),
                );
            }
        }
    }

    fn join(&mut self, step: &mut Step<'_>, join: &Join) -> Result<MemberId, ErrorCode> {
        let is_unknown = join.member_id.is_empty();
        let instance_id = join.instance_id.as_deref();
        let id = MemberId::from(if is_unknown { &*join.new_member_id } else { &join.member_id });
        let known = self.find(&id, instance_id);
        let has_common = join.protocols.iter().any(|protocol| {
            self.all_support(&protocol.name, known.map_or("", |member| &member.id))
        });
        let described = describe(Some(&join.protocol_type), &join.protocols, &step.context.image);
        let described = described.filter(|_| has_common && self.group_type == GroupType::Consumer);
        let (metadata, owned) = described.ok_or(ErrorCode::InconsistentGroupProtocol)?;
        if known.is_none() && self.members.len() >= step.settings.members_max {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if let Some(member) = known
            && !is_unknown
            && member.id == id
            && claims_successor(member, &owned, &step.context.image)
        {
            self.remove_member(step, &id, RebalanceCause::Left);
            return Err(ErrorCode::UnknownMemberId);
        }
        match instance_id {
            None if is_unknown && join.requires_known_member_id => {
                return Err(ErrorCode::MemberIdRequired);
            }
            Some(_) if !is_unknown => drop(self.validate_member(&id, instance_id)?),
            _ if id.len() > TEXT_BYTES_MAX => return Err(ErrorCode::InvalidRequest),
            _ => {}
        }
        let is_new = self.admit_member(&id, instance_id);
        let metadata = MemberValue {
            instance_id: join.instance_id.clone(),
            client_id: join.client_id.clone(),
            client_host: join.client_host.clone(),
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            ..with_session_timeout(metadata, join.session_timeout_ms)
        };
        if self.update_member(&id, metadata) || is_new {
            let cause = if is_new { RebalanceCause::Joined } else { RebalanceCause::JoinedAgain };
            self.raise_epoch(step, cause, format!("classic member {id} joined"));
        }
        self.update_target(step);
        let member = self.members.get_mut(&id).expect("it was admitted");
        member.due_at = None;
        // A new process reads nothing, whatever it says.
        let epoch = member.epoch;
        let owned = if member.epoch == 0 { Partitions::new() } else { owned };
        self.reconcile(step, &id, epoch, Some(&owned));
        self.renew_session(step, &id);
        Ok(id)
    }

    fn classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<&ModernMember, ErrorCode> {
        match self.validate_member(id, instance_id)? {
            member if !member.is_classic() => Err(ErrorCode::UnknownMemberId),
            member if member.epoch != generation => Err(ErrorCode::IllegalGeneration),
            member => Ok(member),
        }
    }

    pub(crate) fn on_sync(&mut self, step: &mut Step<'_>, sync: &Sync, token: Token) {
        let member = match self.classic_member(
            &sync.member_id,
            sync.instance_id.as_deref(),
            sync.generation,
        ) {
            Ok(member) => member,
            Err(error) => return step.sync(token, SyncResponse::error(error)),
        };
        let is_other_type =
            sync.protocol_type.as_ref().is_some_and(|protocol_type| protocol_type != PROTOCOL_TYPE);
        let is_offered = |name: &String| protocols(member).any(|protocol| protocol.name == *name);
        if is_other_type || !sync.protocol_name.as_ref().is_none_or(is_offered) {
            return step.sync(token, SyncResponse::error(ErrorCode::InconsistentGroupProtocol));
        }
        if member.epoch != self.target_epoch && member.state != MemberState::Unrevoked {
            return step.sync(token, SyncResponse::error(ErrorCode::RebalanceInProgress));
        }
        let response = SyncResponse {
            error: ErrorCode::None,
            protocol_type: sync.protocol_type.clone(),
            protocol_name: sync.protocol_name.clone(),
            assignment: classic_assignment(member, &step.context.image),
        };
        let id = member.id.clone();
        self.renew_session(step, &id);
        self.members.get_mut(&id).expect("found above").session.on_synced(sync.connection);
        self.unwritten.respond_after(
            Some(&ModernKey::Assignment(id)),
            step.out,
            token,
            Response::Sync(response),
        );
    }

    pub(crate) fn on_classic_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        beat: &Heartbeat<'_>,
    ) -> ErrorCode {
        let id = match self.classic_member(beat.member_id, beat.instance_id, beat.generation) {
            Ok(_) if self.is_converting => return ErrorCode::None,
            Ok(member) => member.id.clone(),
            Err(error) => return error,
        };
        self.update_target(step);
        self.renew_session(step, &id);
        let member = self.members.get_mut(&id).expect("found above");
        member.session.on_heartbeat(step.now.monotonic, beat.connection, None);
        let must_join = match member.state {
            _ if member.epoch != self.target_epoch => true,
            MemberState::Stable => false,
            MemberState::Unrevoked => true,
            MemberState::Unreleased => {
                member.target.iter().any(|partition| !self.held.contains(partition))
            }
        };
        if !must_join {
            return ErrorCode::None;
        }
        self.require_action(step, &id);
        ErrorCode::RebalanceInProgress
    }

    /// LeaveGroup. An administrator can also remove members of the consumer protocol with it.
    pub(crate) fn on_leave(
        &mut self,
        step: &mut Step<'_>,
        leaving: &[LeavingMember],
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        match self.group_type {
            _ if self.is_converting => return Err(ErrorCode::CoordinatorLoadInProgress),
            GroupType::Share => return Err(ErrorCode::UnknownMemberId),
            _ => {}
        }
        let leave = |LeavingMember { member_id, instance_id, .. }: &LeavingMember| {
            let found = match member_id.is_empty() {
                true => self.find("", instance_id.as_deref()).ok_or(ErrorCode::UnknownMemberId),
                false => self.validate_member(member_id, instance_id.as_deref()),
            };
            let removed = found
                .map(|member| member.id.clone())
                .map(|id| self.remove_member(step, &id, RebalanceCause::Left));
            removed.err().unwrap_or(ErrorCode::None)
        };
        Ok(leaving.iter().map(leave).collect())
    }
}

/// Whether a member holds a deleted topic, and reports a partition that it never got. Clients report
/// names, so it would continue in the next topic with that name, at its old position.
fn claims_successor(member: &ModernMember, owned: &Partitions, image: &MetadataImage) -> bool {
    let held = member.held();
    held.iter().any(|partition| image.topic_by_id(partition.topic_id).is_none())
        && owned.iter().any(|partition| !held.contains(partition))
}

fn protocols(member: &ModernMember) -> impl Iterator<Item = &ClassicProtocol> {
    member.metadata.classic.iter().flat_map(|classic| &classic.protocols)
}

/// The subscription of a classic consumer, and the partitions that it reads.
fn describe(
    protocol_type: Option<&str>,
    protocols: &[Protocol],
    image: &MetadataImage,
) -> Option<(MemberValue, Partitions)> {
    let first = protocols.first().filter(|_| protocol_type == Some(PROTOCOL_TYPE))?;
    // This limits the names before they are copied.
    subscribed_topics(std::slice::from_ref(&first.metadata), image)?;
    let Subscription { mut topics, owned, rack, .. } =
        Subscription::decode(first.metadata.clone()).ok()?;
    topics.sort_unstable();
    topics.dedup();
    let protocols = protocols.iter().map(|protocol| ClassicProtocol {
        name: protocol.name.clone(),
        metadata: protocol.metadata.clone(),
    });
    let classic = Some(ClassicValue { protocols: protocols.collect(), session_timeout_ms: 0 });
    let rack = rack.filter(|rack| !rack.is_empty());
    Some((MemberValue { topics, rack, classic, ..MemberValue::default() }, by_id(&owned, image)))
}

fn with_session_timeout(mut metadata: MemberValue, session_timeout_ms: i32) -> MemberValue {
    metadata.classic.iter_mut().for_each(|classic| classic.session_timeout_ms = session_timeout_ms);
    metadata
}

fn by_id(partitions: &[TopicPartition], image: &MetadataImage) -> Partitions {
    let found = partitions.iter().filter_map(|named| {
        let topic = image.topic(&named.topic)?;
        let partition = PartitionIndex(named.partition);
        topic.partition(partition).map(|_| TopicIdPartition { topic_id: topic.id, partition })
    });
    found.collect()
}

/// The assigned partitions, in the version of the member's subscription.
fn classic_assignment(member: &ModernMember, image: &MetadataImage) -> Bytes {
    let version =
        protocols(member).next().and_then(|protocol| protocol.metadata.first_chunk().copied());
    let partitions = member.assigned.keys().filter_map(|partition| {
        Some(TopicPartition {
            topic: Arc::clone(&image.topic_by_id(partition.topic_id)?.name),
            partition: partition.partition.0,
        })
    });
    let assignment = Assignment { partitions: partitions.collect(), user_data: None };
    assignment.encode(version.map_or(0, i16::from_be_bytes).clamp(0, VERSION))
}
