//! ListPartitionReassignments (API 46): returns the partitions that are being reassigned (KIP-455).

use std::sync::Arc;

use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for ListPartitionReassignmentsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, _context: &RequestContext) -> Self::Response {
        respond(&broker.metadata.load(), &self)
    }
}

/// Omits partitions that are not being reassigned or do not exist.
pub(crate) fn respond(
    image: &MetadataImage,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut topics = Vec::new();
    match &request.topics {
        None => {
            for topic in image.topics_by_name() {
                let all = 0..topic.partition_count();
                topics.extend(ongoing(topic, all));
            }
        }
        Some(wanted) => {
            for wanted in wanted {
                let Some(topic) = image.topic(&wanted.name) else { continue };
                topics.extend(ongoing(topic, wanted.partition_indexes.iter().copied()));
            }
        }
    }
    ListPartitionReassignmentsResponse { topics, ..ListPartitionReassignmentsResponse::default() }
}

fn ongoing(
    topic: &TopicImage,
    wanted: impl Iterator<Item = i32>,
) -> Option<OngoingTopicReassignment> {
    let describe = |index: i32| {
        let partition = topic.partition(PartitionIndex(index))?;
        partition.is_reassigning().then(|| describe(index, partition))
    };
    let partitions: Vec<_> = wanted.filter_map(describe).collect();
    (!partitions.is_empty())
        .then(|| OngoingTopicReassignment { name: topic.name.to_string(), partitions })
}

fn describe(partition_index: i32, partition: &PartitionImage) -> OngoingPartitionReassignment {
    let numbers = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    OngoingPartitionReassignment {
        partition_index,
        replicas: numbers(&partition.replicas),
        adding_replicas: numbers(&partition.adding),
        removing_replicas: numbers(&partition.removing),
    }
}
