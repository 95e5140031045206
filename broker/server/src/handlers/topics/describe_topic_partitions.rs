//! DescribeTopicPartitions (API 75; KIP-966): returns topics sorted by name, with a limited number
//! of partitions per response. A cursor marks the position for the next request.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::{MetadataImage, TopicImage, check_topic_name};
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use varve_protocol::messages::metadata::MetadataResponsePartition;
use varve_protocol::vocabulary::{PartitionIndex, TopicId};
use varve_security::Gate;

use super::metadata::describe_partition;
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The maximum number of partitions per response. Same as Kafka's default of
/// `max.request.partition.size.limit`.
const PARTITIONS_MAX: i32 = 2_000;

impl Handler for DescribeTopicPartitionsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = respond(&broker.metadata, &context.gate, self);
        context.note_codes(response.topics.iter().map(|topic| topic.error_code));
        response
    }
}

pub(crate) fn respond(
    metadata: &MetadataHandle,
    gate: &Gate,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let image = metadata.load();
    let wants_all = request.topics.is_empty();
    let (cursor_topic, cursor_partition) = match &request.cursor {
        Some(cursor) => (cursor.topic_name.as_str(), cursor.partition_index),
        None => ("", 0),
    };
    let names: BTreeSet<&str> = if wants_all {
        let names = image.topics().map(|topic| &*topic.name).filter(|name| *name >= cursor_topic);
        names.filter(|name| gate.shows(Operation::Describe, Resource::topic(name))).collect()
    } else {
        let names = request.topics.iter().map(|topic| topic.name.as_str());
        names.filter(|name| *name >= cursor_topic).collect()
    };
    let is_cursor_astray = !wants_all && request.cursor.is_some() && !names.contains(cursor_topic);
    if is_cursor_astray || cursor_partition < 0 {
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| failed(ErrorCode::InvalidRequest, topic.name));
        return DescribeTopicPartitionsResponse {
            topics: topics.collect(),
            ..DescribeTopicPartitionsResponse::default()
        };
    }
    let mut room = request.response_partition_limit.clamp(1, PARTITIONS_MAX);
    let mut topics = Vec::new();
    let mut next_cursor = None;
    for name in names {
        let cursor_at =
            |partition_index| Some(Cursor { topic_name: name.to_owned(), partition_index });
        if room == 0 {
            next_cursor = cursor_at(0);
            break;
        }
        let topic = match gate.topic(&image, Operation::Describe, name) {
            Ok(topic) => topic,
            Err(denial) => {
                topics.push(not_found(gate, denial.code, name));
                continue;
            }
        };
        let from = if name == cursor_topic { cursor_partition } else { 0 };
        let end = topic.partition_count().min(from.saturating_add(room));
        topics.push(describe(gate, &image, topic, from..end));
        if end < topic.partition_count() {
            next_cursor = cursor_at(end);
            break;
        }
        room -= (end - from).max(0);
    }
    DescribeTopicPartitionsResponse {
        topics,
        next_cursor,
        ..DescribeTopicPartitionsResponse::default()
    }
}

fn not_found(gate: &Gate, code: ErrorCode, name: &str) -> DescribeTopicPartitionsResponseTopic {
    let code = match (code, check_topic_name(name)) {
        (ErrorCode::TopicAuthorizationFailed, _) => return failed(code, name.to_owned()),
        (_, Ok(())) => code,
        (_, Err(_)) => ErrorCode::InvalidTopicException,
    };
    let topic_authorized_operations = gate.operations(Resource::topic(name));
    DescribeTopicPartitionsResponseTopic {
        topic_authorized_operations,
        ..failed(code, name.to_owned())
    }
}

fn failed(code: ErrorCode, name: String) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: code.code(),
        name: Some(name),
        topic_id: TopicId::ZERO,
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

fn describe(
    gate: &Gate,
    image: &MetadataImage,
    topic: &TopicImage,
    wanted: std::ops::Range<i32>,
) -> DescribeTopicPartitionsResponseTopic {
    let partitions = wanted.filter_map(|index| {
        let index = PartitionIndex(index);
        let known = topic.partition(index)?;
        let elr = known.elr.iter().map(|broker| broker.0).collect();
        Some(partition(describe_partition(image, index, known), elr, known.is_pinned))
    });
    DescribeTopicPartitionsResponseTopic {
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: topic.is_internal,
        partitions: partitions.collect(),
        topic_authorized_operations: gate.operations(Resource::topic(&topic.name)),
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

fn partition(
    metadata: MetadataResponsePartition,
    elr: Vec<i32>,
    is_pinned: bool,
) -> DescribeTopicPartitionsResponsePartition {
    DescribeTopicPartitionsResponsePartition {
        error_code: metadata.error_code,
        partition_index: metadata.partition_index,
        leader_id: metadata.leader_id,
        leader_epoch: metadata.leader_epoch,
        replica_nodes: metadata.replica_nodes,
        isr_nodes: metadata.isr_nodes,
        eligible_leader_replicas: Some(elr),
        last_known_elr: Some(Vec::new()),
        offline_replicas: metadata.offline_replicas,
        is_pinned,
    }
}
