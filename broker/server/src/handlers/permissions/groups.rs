//! The permissions for consumer groups and their offsets.

use std::collections::HashMap;

use varve_protocol::acl::Operation::{self, Delete, Describe, Read};
use varve_protocol::acl::{Resource, ResourceType};
use varve_protocol::consumer_protocol::PROTOCOL_TYPE;
use varve_protocol::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use varve_protocol::messages::*;
use varve_security::{Denial, Gate};

use super::hidden_topics::{Layout, UserData, hide_topics};
use super::verdict::{Permissions, Verdict, take_denied, whole_requests};
use crate::handlers::context::RequestContext;
use crate::handlers::repeats::retain_first;

whole_requests! {
    HeartbeatRequest: "Read Group", Read, |request| Resource::group(&request.group_id);
    LeaveGroupRequest: "Read Group", Read, |request| Resource::group(&request.group_id);
    ShareFetchRequest: "Read Group, Read Topic", Read, |request| Resource::group(request.group_id.as_deref().unwrap_or_default()), error_message;
    ShareAcknowledgeRequest: "Read Group, Read Topic", Read, |request| Resource::group(request.group_id.as_deref().unwrap_or_default()), error_message;
    AlterShareGroupOffsetsRequest: "Read Group, Read Topic", Read, |request| Resource::group(&request.group_id), error_message;
    ManageDeadLettersRequest: "Read Group, Read Topic", Read, |request| Resource::group(&request.group_id), error_message;
    DeleteShareGroupOffsetsRequest: "Delete Group, Read Topic", Delete, |request| Resource::group(&request.group_id), error_message;
}

fn check_heartbeat(
    gate: &Gate,
    group_id: &str,
    topics: Option<&Vec<String>>,
) -> Result<(), Denial> {
    gate.check(Read, Resource::group(group_id))?;
    topics.into_iter().flatten().try_for_each(|topic| gate.check(Describe, Resource::topic(topic)))
}

impl Permissions for ConsumerGroupHeartbeatRequest {
    const NEEDS: &'static str =
        "Read Group, Describe Topic. An expression matches only those topics";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let checked =
            check_heartbeat(&context.gate, &self.group_id, self.subscribed_topic_names.as_ref());
        Verdict::of(checked, |error_code, error_message| ConsumerGroupHeartbeatResponse {
            error_code,
            error_message,
            ..Default::default()
        })
    }
}

impl Permissions for ShareGroupHeartbeatRequest {
    const NEEDS: &'static str = "Read Group, Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let checked =
            check_heartbeat(&context.gate, &self.group_id, self.subscribed_topic_names.as_ref());
        Verdict::of(checked, |error_code, error_message| ShareGroupHeartbeatResponse {
            error_code,
            error_message,
            ..Default::default()
        })
    }
}

impl Permissions for ShareGroupDescribeRequest {
    const NEEDS: &'static str = "Describe Group, Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let check = |id: &String| context.gate.check(Describe, Resource::group(id));
        let denied = take_denied(&mut self.group_ids, check, |id, error_code, error_message| {
            share_group_describe::DescribedShareGroup {
                group_id: id.clone(),
                error_code,
                error_message,
                ..Default::default()
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.groups)
    }
}

impl Permissions for DescribeShareGroupOffsetsRequest {
    const NEEDS: &'static str = "Describe Group, Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use describe_share_group_offsets::{RequestedShareGroup, ShareGroupOffsets};
        let check = |group: &RequestedShareGroup| {
            context.gate.check(Describe, Resource::group(&group.group_id))
        };
        let denied = take_denied(&mut self.groups, check, |group, error_code, error_message| {
            ShareGroupOffsets {
                group_id: group.group_id.clone(),
                topics: Vec::new(),
                error_code,
                error_message,
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.groups)
    }
}

impl Permissions for JoinGroupRequest {
    const NEEDS: &'static str =
        "Read Group. Ignores the topics of a consumer without Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let gate = &context.gate;
        let checked = gate.check(Read, Resource::group(&self.group_id));
        if checked.is_ok() && self.protocol_type == PROTOCOL_TYPE && !gate.allows_everything() {
            let protocols = self.protocols.iter_mut();
            let items = protocols.map(|protocol| (Layout::Subscription, &mut protocol.metadata));
            hide_topics(gate, items.collect(), UserData::Keep);
        }
        Verdict::of(checked, |error_code, _| JoinGroupResponse {
            error_code,
            protocol_name: Some(String::new()),
            ..Default::default()
        })
    }
}

impl Permissions for SyncGroupRequest {
    const NEEDS: &'static str =
        "Read Group. Ignores the topics of a consumer without Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let gate = &context.gate;
        let checked = gate.check(Read, Resource::group(&self.group_id));
        // Old versions name no type. The assignments of Kafka Connect have another layout.
        let is_consumer = self.protocol_type.as_deref().is_none_or(|name| name == PROTOCOL_TYPE);
        if checked.is_ok() && is_consumer && !gate.allows_everything() {
            let members = self.assignments.iter_mut();
            let items = members.map(|member| (Layout::Assignment, &mut member.assignment));
            hide_topics(gate, items.collect(), UserData::Keep);
        }
        Verdict::of(checked, |error_code, _| SyncGroupResponse { error_code, ..Default::default() })
    }
}

impl Permissions for FindCoordinatorRequest {
    const NEEDS: &'static str =
        "Describe Group or Describe TransactionalId, by the type of the key";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let kind = match self.key_type {
            0 => ResourceType::Group,
            1 => ResourceType::TransactionalId,
            // The handler rejects other types.
            _ => return Verdict::Allowed,
        };
        let check = |name: &String| context.gate.check(Describe, Resource { kind, name });
        if context.api_version < 4 {
            return Verdict::of(check(&self.key), |error_code, error_message| {
                FindCoordinatorResponse {
                    error_code,
                    error_message,
                    node_id: -1,
                    port: -1,
                    ..Default::default()
                }
            });
        }
        let denied =
            take_denied(&mut self.coordinator_keys, check, |key, error_code, error_message| {
                let key = key.clone();
                let host = String::new();
                find_coordinator::Coordinator {
                    key,
                    node_id: -1,
                    host,
                    port: -1,
                    error_code,
                    error_message,
                }
            });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.coordinators)
    }
}

impl Permissions for DescribeGroupsRequest {
    const NEEDS: &'static str = "Describe Group. Lists the topics of consumers with Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let check = |id: &String| context.gate.check(Describe, Resource::group(id));
        let denied = take_denied(&mut self.groups, check, |id, error_code, error_message| {
            describe_groups::DescribedGroup {
                group_id: id.clone(),
                error_code,
                error_message,
                ..Default::default()
            }
        });
        let verdict =
            Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.groups);
        verdict.filtered(&context.gate, |response: &mut Self::Response, gate| {
            let groups = response.groups.iter_mut();
            let consumers = groups.filter(|group| group.protocol_type == PROTOCOL_TYPE);
            let items = consumers.flat_map(|group| &mut group.members).flat_map(|member| {
                [
                    (Layout::Subscription, &mut member.member_metadata),
                    (Layout::Assignment, &mut member.member_assignment),
                ]
            });
            hide_topics(gate, items.collect(), UserData::Remove);
        })
    }
}

impl Permissions for ConsumerGroupDescribeRequest {
    const NEEDS: &'static str = "Describe Group, Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use consumer_group_describe::DescribedConsumerGroup;
        let check = |id: &String| context.gate.check(Describe, Resource::group(id));
        let denied = take_denied(&mut self.group_ids, check, |id, error_code, error_message| {
            DescribedConsumerGroup {
                group_id: id.clone(),
                error_code,
                error_message,
                ..Default::default()
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.groups)
    }
}

impl Permissions for DeleteGroupsRequest {
    const NEEDS: &'static str = "Delete Group";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        // As in Kafka, the response has each group once.
        retain_first(&mut self.groups_names, String::clone);
        let check = |id: &String| context.gate.check(Delete, Resource::group(id));
        let denied = take_denied(&mut self.groups_names, check, |id, error_code, error_message| {
            delete_groups::DeletableGroupResult { group_id: id.clone(), error_code, error_message }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.results)
    }
}

impl Permissions for ListGroupsRequest {
    const NEEDS: &'static str =
        "Lists all groups with Describe Cluster, otherwise those with Describe Group";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        if context.gate.shows(Describe, Resource::CLUSTER) {
            return Verdict::Allowed;
        }
        Verdict::Allowed.filtered(&context.gate, |response: &mut Self::Response, gate| {
            response.groups.retain(|group| gate.shows(Describe, Resource::group(&group.group_id)));
        })
    }
}

impl Permissions for OffsetCommitRequest {
    const NEEDS: &'static str = "Read Group, Read Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use offset_commit::{
            OffsetCommitRequestTopic, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
        };
        let group =
            context.gate.check(Read, Resource::group(&self.group_id)).map_err(|denial| denial.code);
        let check = |topic: &OffsetCommitRequestTopic| {
            group?;
            match context.api_version {
                ..10 => context.gate.check(Read, Resource::topic(&topic.name)),
                _ => context.gate.check_topic_id(Read, topic.topic_id),
            }
        };
        let denied = take_denied(&mut self.topics, check, |topic, error_code, _| {
            let partitions = topic.partitions.iter();
            let partitions = partitions.map(|partition| OffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code,
            });
            OffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions: partitions.collect(),
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for OffsetDeleteRequest {
    const NEEDS: &'static str = "Delete Group, Read Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use offset_delete::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
        let gate = &context.gate;
        if let Err(denial) = gate.check(Delete, Resource::group(&self.group_id)) {
            return Verdict::Denied(OffsetDeleteResponse {
                error_code: denial.code.code(),
                ..Default::default()
            });
        }
        let denied = take_denied(
            &mut self.topics,
            |topic| gate.check(Read, Resource::topic(&topic.name)),
            |topic, error_code, _| {
                let partitions = topic.partitions.iter();
                let partitions = partitions.map(|partition| OffsetDeleteResponsePartition {
                    partition_index: partition.partition_index,
                    error_code,
                });
                OffsetDeleteResponseTopic {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }
            },
        );
        Verdict::Partly(Box::new(|response, _| {
            response.topics.extend(denied.into_iter().filter(|_| response.error_code == 0));
        }))
    }
}

impl Permissions for OffsetFetchRequest {
    const NEEDS: &'static str = "Describe Group, Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let gate = &context.gate;
        let verdict = match context.api_version {
            version @ ..8 => authorize_one_group(self, gate, version),
            version => authorize_groups(&mut self.groups, gate, version),
        };
        // A request for all topics does not name them.
        verdict.filtered(gate, |response, gate| {
            let is_shown = |name: &str| gate.shows(Describe, Resource::topic(name));
            response.topics.retain(|topic| is_shown(&topic.name));
            response
                .groups
                .iter_mut()
                .for_each(|group| group.topics.retain(|topic| is_shown(&topic.name)));
        })
    }
}

fn authorize_one_group(
    request: &mut OffsetFetchRequest,
    gate: &Gate,
    version: i16,
) -> Verdict<OffsetFetchResponse> {
    let deny = |topic: &OffsetFetchRequestTopic, error_code, _| {
        let partitions = topic.partition_indexes.iter().map(|index| OffsetFetchResponsePartition {
            partition_index: *index,
            committed_offset: -1,
            error_code,
            ..Default::default()
        });
        OffsetFetchResponseTopic { name: topic.name.clone(), partitions: partitions.collect() }
    };
    if let Err(denial) = gate.check(Describe, Resource::group(&request.group_id)) {
        // Version 1 has an error code for each partition only.
        let error_code = denial.code.code();
        let topics = request.topics.iter().flatten().filter(|_| version < 2);
        let topics = topics.map(|topic| deny(topic, error_code, None)).collect();
        return Verdict::Denied(OffsetFetchResponse { error_code, topics, ..Default::default() });
    }
    let Some(topics) = &mut request.topics else { return Verdict::Allowed };
    let denied =
        take_denied(topics, |topic| gate.check(Describe, Resource::topic(&topic.name)), deny);
    Verdict::with_denied(denied, |response: &mut OffsetFetchResponse| &mut response.topics)
}

fn authorize_groups(
    groups: &mut Vec<OffsetFetchRequestGroup>,
    gate: &Gate,
    version: i16,
) -> Verdict<OffsetFetchResponse> {
    let denied_groups = take_denied(
        groups,
        |group| gate.check(Describe, Resource::group(&group.group_id)),
        |group, error_code, _| OffsetFetchResponseGroup {
            group_id: group.group_id.clone(),
            topics: Vec::new(),
            error_code,
        },
    );
    let deny = |topic: &OffsetFetchRequestTopics, error_code, _| {
        let partitions =
            topic.partition_indexes.iter().map(|index| OffsetFetchResponsePartitions {
                partition_index: *index,
                committed_offset: -1,
                error_code,
                ..Default::default()
            });
        OffsetFetchResponseTopics {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        }
    };
    let check = |topic: &OffsetFetchRequestTopics| match version {
        ..10 => gate.check(Describe, Resource::topic(&topic.name)),
        _ => gate.check_topic_id(Describe, topic.topic_id),
    };
    let mut denied_topics = HashMap::new();
    for group in groups {
        let Some(topics) = &mut group.topics else { continue };
        let denied = take_denied(topics, check, deny);
        denied_topics.extend((!denied.is_empty()).then(|| (group.group_id.clone(), denied)));
    }
    if denied_groups.is_empty() && denied_topics.is_empty() {
        return Verdict::Allowed;
    }
    Verdict::Partly(Box::new(move |response, _| {
        for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
            group.topics.extend(denied_topics.remove(&group.group_id).unwrap_or_default());
        }
        response.groups.extend(denied_groups);
    }))
}
