//! The permissions for topics and their records.

use varve_metadata::MetadataImage;
use varve_protocol::acl::Operation::{
    self, Alter, ClusterAction, Create, Delete, Describe, DescribeConfigs, Read,
};
use varve_protocol::acl::Resource;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::create_topics::{CreatableTopic, CreatableTopicResult};
use varve_protocol::messages::delete_topics::{DeletableTopicResult, DeleteTopicState};
use varve_protocol::messages::*;
use varve_protocol::vocabulary::TopicId;
use varve_security::{Denial, Gate};

use super::verdict::{Permissions, Verdict, take_denied, unchecked_requests};
use crate::broker::response_cache::EncodedResponse;
use crate::handlers::context::RequestContext;

unchecked_requests! {
    ProduceRequest: "Write Topic. Write TransactionalId if a batch is transactional. ClusterAction Cluster for internal topics";
    FetchRequest: "Read Topic";
    DescribeTopicPartitionsRequest: "Describe Topic";
}

impl Permissions<EncodedResponse> for MetadataRequest {
    const NEEDS: &'static str = "Describe Topic. To create one: Create Cluster or Create Topic";

    fn authorize(&mut self, _: &RequestContext) -> Verdict<EncodedResponse> {
        Verdict::Allowed
    }
}

/// Checks an operation on the topic of each item.
fn on_topic<'a>(
    context: &'a RequestContext,
    operation: Operation,
) -> impl Fn(&str) -> Result<(), Denial> + 'a {
    move |name| context.gate.check(operation, Resource::topic(name))
}

impl Permissions for ListOffsetsRequest {
    const NEEDS: &'static str = "Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
        let denied = take_denied(
            &mut self.topics,
            |topic| on_topic(context, Describe)(&topic.name),
            |topic, error_code, _| {
                let partitions =
                    topic.partitions.iter().map(|partition| ListOffsetsPartitionResponse {
                        partition_index: partition.partition_index,
                        error_code,
                        ..Default::default()
                    });
                ListOffsetsTopicResponse {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }
            },
        );
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for OffsetForLeaderEpochRequest {
    const NEEDS: &'static str = "ClusterAction Cluster or Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use offset_for_leader_epoch::{EpochEndOffset, OffsetForLeaderTopicResult};
        let check = |name: &str| {
            context.gate.check_or_cluster(Describe, Resource::topic(name), ClusterAction)
        };
        let denied = take_denied(
            &mut self.topics,
            |topic| check(&topic.topic),
            |topic, error_code, _| {
                let partitions = topic.partitions.iter();
                let partitions = partitions.map(|partition| EpochEndOffset {
                    partition: partition.partition,
                    error_code,
                    ..Default::default()
                });
                OffsetForLeaderTopicResult {
                    topic: topic.topic.clone(),
                    partitions: partitions.collect(),
                }
            },
        );
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for DescribeProducersRequest {
    const NEEDS: &'static str = "Read Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use describe_producers::{PartitionResponse, TopicResponse};
        let denied = take_denied(
            &mut self.topics,
            |topic| on_topic(context, Read)(&topic.name),
            |topic, error_code, mut message| {
                let partitions = topic.partition_indexes.iter().map(|index| PartitionResponse {
                    partition_index: *index,
                    error_code,
                    error_message: message.take(),
                    ..Default::default()
                });
                TopicResponse { name: topic.name.clone(), partitions: partitions.collect() }
            },
        );
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for DeleteRecordsRequest {
    const NEEDS: &'static str = "Delete Topic; Alter Cluster to empty a corrupt internal partition";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use delete_records::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
        let denied = take_denied(
            &mut self.topics,
            |topic| on_topic(context, Delete)(&topic.name),
            |topic, error_code, _| {
                let partitions =
                    topic.partitions.iter().map(|partition| DeleteRecordsPartitionResult {
                        partition_index: partition.partition_index,
                        low_watermark: -1,
                        error_code,
                    });
                DeleteRecordsTopicResult {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }
            },
        );
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
    }
}

impl Permissions for CreateTopicsRequest {
    const NEEDS: &'static str =
        "Create Cluster or Create Topic. To see the configuration: DescribeConfigs Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let metadata = &context.gate.caller.security.metadata;
        let is_free = self.validate_only;
        let image = metadata.load();
        let check = |topic: &CreatableTopic| {
            context.gate.check_or_cluster(Create, Resource::topic(&topic.name), Create)?;
            let count = match (topic.assignments.len(), topic.num_partitions) {
                _ if is_free || image.topic(&topic.name).is_some() => return Ok(()),
                (0, -1) => metadata.layers(&image).broker_integer("num.partitions"),
                (0, count) => count.into(),
                (count, _) => count as i64,
            };
            context.admit_mutations(count, context.api_version >= 6)
        };
        let denied = take_denied(&mut self.topics, check, |topic, error_code, error_message| {
            CreatableTopicResult {
                name: topic.name.clone(),
                error_code,
                error_message,
                ..Default::default()
            }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.topics)
            .filtered(&context.gate, hide_configs)
    }
}

fn hide_configs(response: &mut CreateTopicsResponse, gate: &Gate) {
    for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
        if !gate.shows(DescribeConfigs, Resource::topic(&topic.name)) {
            topic.num_partitions = -1;
            topic.replication_factor = -1;
            topic.configs = Some(Vec::new());
            topic.topic_config_error_code = ErrorCode::TopicAuthorizationFailed.code();
        }
    }
}

impl Permissions for CreatePartitionsRequest {
    const NEEDS: &'static str = "Alter Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use create_partitions::{CreatePartitionsTopic, CreatePartitionsTopicResult};
        let image = context.gate.caller.security.metadata.load();
        let is_free = self.validate_only;
        let check = |wanted: &CreatePartitionsTopic| {
            on_topic(context, Alter)(&wanted.name)?;
            let Some(topic) = image.topic(&wanted.name).filter(|_| !is_free) else { return Ok(()) };
            context.admit_mutations(
                i64::from(wanted.count) - i64::from(topic.partition_count()),
                context.api_version >= 3,
            )
        };
        let denied = take_denied(&mut self.topics, check, |topic, error_code, error_message| {
            CreatePartitionsTopicResult { name: topic.name.clone(), error_code, error_message }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.results)
    }
}

impl Permissions for DeleteTopicsRequest {
    const NEEDS: &'static str =
        "Delete Cluster or Delete Topic. To learn that a topic is missing: Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let image = context.gate.caller.security.metadata.load();
        let result = |name, topic_id, error_code, error_message| DeletableTopicResult {
            name,
            topic_id,
            error_code,
            error_message,
        };
        let mut denied = take_denied(
            &mut self.topic_names,
            |name| check_deletion(context, &image, name),
            |name, code, message| result(Some(name.clone()), TopicId::ZERO, code, message),
        );
        let name_of = |id| image.topic_by_id(id).map(|topic| &*topic.name);
        let shown_name =
            |id| name_of(id).filter(|name| context.gate.shows(Describe, Resource::topic(name)));
        // The handler rejects an item with both a name and an ID, or with neither.
        let check = |topic: &DeleteTopicState| match (&topic.name, topic.topic_id) {
            (Some(name), TopicId::ZERO) => check_deletion(context, &image, name),
            (Some(_), _) | (None, TopicId::ZERO) => Ok(()),
            (None, id) if name_of(id).is_none() && context.gate.allows_everything() => Ok(()),
            (None, id) => {
                check_deletion(context, &image, name_of(id).ok_or(ErrorCode::UnknownTopicId)?)
            }
        };
        denied.extend(take_denied(&mut self.topics, check, |topic, code, message| {
            let name = topic.name.as_deref().or(shown_name(topic.topic_id));
            result(
                name.map(str::to_owned),
                topic.topic_id,
                code,
                message.filter(|_| name.is_some()),
            )
        }));
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.responses)
    }
}

fn check_deletion(
    context: &RequestContext,
    image: &MetadataImage,
    name: &str,
) -> Result<(), Denial> {
    let gate = &context.gate;
    let resource = Resource::topic(name);
    match (gate.check_or_cluster(Delete, resource, Delete), image.topic(name)) {
        (Ok(()), Some(topic)) => {
            context.admit_mutations(topic.partition_count().into(), context.api_version >= 5)
        }
        (Err(_), None) if gate.shows(Describe, resource) => {
            Err(ErrorCode::UnknownTopicOrPartition.into())
        }
        (checked, _) => checked,
    }
}
