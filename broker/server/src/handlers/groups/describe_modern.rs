//! ConsumerGroupDescribe and ShareGroupDescribe (APIs 69 and 77): the epochs, the members and the
//! assignments of groups.

use std::sync::Arc;

use varve_coordinator::groups::{
    Coordinator, GroupType, ModernGroup, ModernMember, Partitions, StateName,
};
use varve_metadata::MetadataImage;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedAssignment,
    DescribedConsumerGroup, DescribedConsumerMember, DescribedTopicPartitions,
};
use varve_protocol::messages::share_group_describe::{
    DescribedShareGroup, DescribedShareMember, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
};

use crate::broker::Broker;
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext, response_size};

impl Handler for ConsumerGroupDescribeRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let groups = describe_all(broker, context, GroupType::Consumer, self).await;
        ConsumerGroupDescribeResponse { groups, ..Default::default() }
    }
}

impl Handler for ShareGroupDescribeRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Self { group_ids, include_authorized_operations } = self;
        let request = ConsumerGroupDescribeRequest { group_ids, include_authorized_operations };
        let member = |member: DescribedConsumerMember| DescribedShareMember {
            member_id: member.member_id,
            rack_id: member.rack_id,
            member_epoch: member.member_epoch,
            client_id: member.client_id,
            client_host: member.client_host,
            subscribed_topic_names: member.subscribed_topic_names,
            assignment: member.assignment,
        };
        let group = |group: DescribedConsumerGroup| DescribedShareGroup {
            error_code: group.error_code,
            error_message: group.error_message,
            group_id: group.group_id,
            group_state: group.group_state,
            group_epoch: group.group_epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: group.assignor_name,
            members: group.members.into_iter().map(member).collect(),
            authorized_operations: group.authorized_operations,
        };
        let groups = describe_all(broker, context, GroupType::Share, request).await;
        ShareGroupDescribeResponse {
            groups: groups.into_iter().map(group).collect(),
            ..Default::default()
        }
    }
}

async fn describe_all(
    broker: &Broker,
    context: &RequestContext,
    group_type: GroupType,
    mut request: ConsumerGroupDescribeRequest,
) -> Vec<DescribedConsumerGroup> {
    retain_first(&mut request.group_ids, Clone::clone);
    let image = broker.metadata.committed();
    let mut groups = Vec::new();
    for group_id in request.group_ids {
        let read = |core: &Coordinator| {
            let group = core.group(&group_id)?.filter(|group| {
                group.group_type() == group_type && group.state() != StateName::Dead
            });
            group
                .and_then(|group| group.modern())
                .map(|group| describe(group, &image))
                .ok_or(ErrorCode::GroupIdNotFound)
                .and_then(|group| {
                    context
                        .reserve(broker, response_size::of_consumer_group(&group))
                        .map(|()| group)
                })
        };
        let found = match group_id.is_empty() {
            true => Err(ErrorCode::InvalidGroupId),
            false => broker
                .groups
                .read_durable(&group_id, read)
                .await
                .and_then(|group| check_topics(context, group)),
        };
        groups.push(match found.map_err(|error| super::or_not_found(broker, error)) {
            Ok(group) if request.include_authorized_operations => {
                let authorized_operations = context.gate.operations(Resource::group(&group_id));
                DescribedConsumerGroup { group_id, authorized_operations, ..group }
            }
            Ok(group) => DescribedConsumerGroup { group_id, ..group },
            Err(error) => {
                let error_message = (error == ErrorCode::GroupIdNotFound).then(|| {
                    format!("Group {group_id} not found, or not a {} group.", group_type.as_str())
                });
                DescribedConsumerGroup {
                    error_code: error.code(),
                    error_message,
                    group_id,
                    ..Default::default()
                }
            }
        });
    }
    context.note_codes(groups.iter().map(|group| group.error_code));
    groups
}

/// As in Kafka, a group is hidden from clients that may not describe all its assigned topics. Other
/// hidden topics are left out of the subscriptions.
fn check_topics(
    context: &RequestContext,
    mut group: DescribedConsumerGroup,
) -> Result<DescribedConsumerGroup, ErrorCode> {
    for member in &mut group.members {
        let names = &mut member.subscribed_topic_names;
        names.retain(|name| context.gate.shows(Operation::Describe, Resource::topic(name)));
    }
    let assignments =
        group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    let shows_all = topics
        .all(|topic| context.gate.shows(Operation::Describe, Resource::topic(&topic.topic_name)));
    drop(topics);
    if shows_all { Ok(group) } else { Err(ErrorCode::TopicAuthorizationFailed) }
}

fn describe(group: &ModernGroup, image: &MetadataImage) -> DescribedConsumerGroup {
    let assignment = |partitions: &Partitions| {
        let topics = super::grouped(
            partitions.iter().map(|partition| (partition.topic_id, partition.partition.0)),
        );
        let topics = topics.filter_map(|(topic_id, partitions)| {
            Some(DescribedTopicPartitions {
                topic_id,
                topic_name: image.topic_by_id(topic_id)?.name.to_string(),
                partitions,
            })
        });
        DescribedAssignment { topic_partitions: topics.collect() }
    };
    let member = |member: &ModernMember| {
        let metadata = member.metadata.clone();
        DescribedConsumerMember {
            member_id: member.id.to_string(),
            instance_id: metadata.instance_id,
            rack_id: metadata.rack,
            member_epoch: member.epoch(),
            client_id: metadata.client_id,
            client_host: metadata.client_host,
            subscribed_topic_names: metadata.topics,
            subscribed_topic_regex: Some(metadata.regex.unwrap_or_default()),
            assignment: assignment(&member.held()),
            target_assignment: assignment(member.target()),
            member_type: (!member.is_classic()).into(),
        }
    };
    DescribedConsumerGroup {
        group_state: group.state().as_str().to_owned(),
        group_epoch: group.epoch(),
        assignment_epoch: group.target_epoch(),
        assignor_name: group.assignor().to_owned(),
        members: group.members().map(member).collect(),
        ..Default::default()
    }
}
