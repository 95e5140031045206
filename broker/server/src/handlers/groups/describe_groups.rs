//! DescribeGroups (API 15): returns the state and the members of groups.
//!
//! Unlike Kafka, varve also describes modern groups here, so that older tools do not call them dead.

use std::sync::Arc;

use varve_coordinator::groups::{ClassicGroup, GroupKind, ModernGroup, ModernMember, StateName};
use varve_metadata::MetadataImage;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::consumer_protocol::{Assignment, Subscription, TopicPartition, VERSION};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};

use crate::broker::Broker;
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext, response_size};

/// The first version with an error code for groups that do not exist (KIP-1043).
const NOT_FOUND_VERSION_MIN: i16 = 6;

impl Handler for DescribeGroupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(mut self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        retain_first(&mut self.groups, Clone::clone);
        let mut groups = Vec::with_capacity(self.groups.len());
        for group_id in self.groups {
            let operations = match self.include_authorized_operations {
                true => context.gate.operations(Resource::group(&group_id)),
                false => i32::MIN,
            };
            let found = broker.groups.read_durable(&group_id, |core| {
                let group = core.group(&group_id)?.filter(|group| group.state() != StateName::Dead);
                let described = match group.ok_or(ErrorCode::GroupIdNotFound)?.kind() {
                    GroupKind::Classic(group) => describe_classic(group),
                    GroupKind::Modern(group) => {
                        describe_modern(group, &broker.metadata.committed(), context)
                    }
                };
                context.reserve(broker, response_size::of_group(&described)).map(|()| described)
            });
            let found = found.await.map_err(|error| super::or_not_found(broker, error));
            groups.push(match found {
                Ok(group) => {
                    DescribedGroup { group_id, authorized_operations: operations, ..group }
                }
                Err(ErrorCode::GroupIdNotFound) => {
                    not_found(context.api_version, group_id, operations)
                }
                Err(error) => {
                    DescribedGroup { error_code: error.code(), group_id, ..Default::default() }
                }
            });
        }
        context.note_codes(groups.iter().map(|group| group.error_code));
        DescribeGroupsResponse { groups, ..Default::default() }
    }
}

fn describe_modern(
    group: &ModernGroup,
    image: &MetadataImage,
    context: &RequestContext,
) -> DescribedGroup {
    let is_shown = |topic: &str| context.gate.shows(Operation::Describe, Resource::topic(topic));
    let describe = |member: &ModernMember| {
        let mut metadata = member.metadata.clone();
        metadata.topics.retain(|topic| is_shown(topic));
        let partitions = member.held().into_iter().filter_map(|partition| {
            Some(TopicPartition {
                topic: Arc::clone(&image.topic_by_id(partition.topic_id)?.name),
                partition: partition.partition.0,
            })
        });
        let subscription = Subscription {
            topics: metadata.topics,
            generation: member.epoch(),
            ..Subscription::default()
        };
        DescribedGroupMember {
            member_id: member.id.to_string(),
            group_instance_id: metadata.instance_id,
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            member_metadata: subscription.encode(),
            member_assignment: Assignment {
                partitions: partitions.filter(|partition| is_shown(&partition.topic)).collect(),
                user_data: None,
            }
            .encode(VERSION),
        }
    };
    let state = match group.state() {
        StateName::Assigning => StateName::PreparingRebalance,
        StateName::Reconciling => StateName::CompletingRebalance,
        state => state,
    };
    DescribedGroup {
        group_state: state.as_str().to_owned(),
        protocol_type: group.group_type().as_str().to_owned(),
        protocol_data: group.members().next().map_or("", |_| group.assignor()).to_owned(),
        members: group.members().map(describe).collect(),
        ..Default::default()
    }
}

fn describe_classic(group: &ClassicGroup) -> DescribedGroup {
    // The metadata and assignments of members are valid only in a stable generation.
    let protocol = match group.state() {
        StateName::Stable => group.protocol_name(),
        _ => None,
    };
    let members = group.members().map(|member| {
        let metadata = protocol.and_then(|name| {
            member.protocols.iter().find(|known| known.name == name).map(|known| &known.metadata)
        });
        DescribedGroupMember {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            member_metadata: metadata.cloned().unwrap_or_default(),
            member_assignment: match protocol {
                Some(_) => member.assignment.clone(),
                None => Default::default(),
            },
        }
    });
    DescribedGroup {
        group_state: group.state().as_str().to_owned(),
        protocol_type: group.protocol_type().unwrap_or_default().to_owned(),
        protocol_data: protocol.unwrap_or_default().to_owned(),
        members: members.collect(),
        ..Default::default()
    }
}

fn not_found(version: i16, group_id: String, operations: i32) -> DescribedGroup {
    let dead = DescribedGroup {
        group_state: StateName::Dead.as_str().to_owned(),
        group_id: group_id.clone(),
        ..Default::default()
    };
    if version < NOT_FOUND_VERSION_MIN {
        return DescribedGroup { authorized_operations: operations, ..dead };
    }
    DescribedGroup {
        error_code: ErrorCode::GroupIdNotFound.code(),
        error_message: Some(format!("Group {group_id} not found.")),
        ..dead
    }
}
