//! Restores a classic group from its record.

use bytes::Bytes;
use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_sabotage::{self as sabotage, Sabotage};

use super::assigned_topics::AssignedTopics;
use super::group::{ClassicGroup, GENERATION_STRIDE, State, SyncPhase};
use super::member::{Member, Protocol};
use crate::groups::ids::{GroupId, MemberId};
use crate::groups::records::GroupMetadata;
use crate::groups::session::MemberSession;
use crate::groups::step::Step;

impl ClassicGroup {
    /// A group as the log knows it: stable if it has members, whose sessions begin now.
    pub(crate) fn restored(
        id: GroupId,
        metadata: Option<GroupMetadata>,
        step: &mut Step<'_>,
    ) -> Self {
        let mut group = Self::new(id, step.now);
        let Some(metadata) = metadata else {
            group.state_since = None;
            return group;
        };
        let GroupMetadata { protocol_type, generation, protocol, leader, state_since, members } =
            metadata;
        group.generation = generation;
        group.persisted_generation = Some(generation);
        let is_forgetful = sabotage::is_on(Sabotage::ForgetGenerations);
        let stride = if is_forgetful { 1 } else { GENERATION_STRIDE };
        group.generation_floor = generation.saturating_add(stride);
        group.protocol_type = (!protocol_type.is_empty()).then_some(protocol_type);
        group.state_since = Some(state_since).filter(|since| since.0 >= 0);
        let Some(name) = protocol else {
            group.subscribed = group.compute_subscribed(&step.context.image);
            return group;
        };
        for member in members {
            let id: MemberId = member.member_id.into();
            // Without copies, the last member would keep the record of all members in memory.
            let metadata = Bytes::copy_from_slice(&member.subscription);
            let protocols = vec![Protocol { name: name.clone(), metadata }];
            let mut topics = AssignedTopics::restored(member.topics);
            // Records of older cluster versions, and of converted groups, have only the names.
            if topics.as_slice().is_empty() && group.protocol_type() == Some(PROTOCOL_TYPE) {
                topics.on_assigned(member.assignment.clone(), &step.context.image);
            }
            group.add_member(Member {
                id: id.clone(),
                instance_id: member.group_instance_id,
                client_id: member.client_id,
                client_host: member.client_host,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                session_timeout_ms: member.session_timeout_ms,
                protocols,
                assignment: Bytes::copy_from_slice(&member.assignment),
                topics,
                awaiting_join: None,
                awaiting_sync: None,
                is_new: false,
                is_fenced: false,
                seniority: 0,
                session: MemberSession::default(),
            });
            group.renew_session(step, &id);
        }
        if !group.members.is_empty() {
            group.protocol_name = Some(name);
            if let Some(leader) = leader
                && let Some((leader, _)) = group.members.get_key_value(leader.as_str())
            {
                group.leader = Some(leader.clone());
            }
            group.state = State::Stable(SyncPhase::default());
        }
        group.subscribed = group.compute_subscribed(&step.context.image);
        group
    }
}
