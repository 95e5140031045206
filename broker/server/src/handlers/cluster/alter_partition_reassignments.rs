//! AlterPartitionReassignments (API 45): starts or cancels the reassignment of replicas (KIP-455).

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{ChangeError, Reassign, Reassignment, ReassignmentError, check_item_count};
use varve_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AlterPartitionReassignmentsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = context.remotely(respond(&context.metadata(broker), self)).await;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let codes = partitions.map(|partition| partition.error_code);
        context.note_codes(std::iter::once(response.error_code).chain(codes));
        response
    }
}

pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let allow_replication_factor_change = request.allow_replication_factor_change;
    let empty = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        ..AlterPartitionReassignmentsResponse::default()
    };
    let rejected = |error: ChangeError| AlterPartitionReassignmentsResponse {
        error_code: error.code().code(),
        error_message: Some(error.to_string()),
        ..empty.clone()
    };
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    if let Err(error) = check_item_count(&metadata.image(), count) {
        return rejected(error);
    }
    let mut reassignments = Vec::new();
    for topic in request.topics {
        reassignments.extend(topic.partitions.into_iter().map(|partition| Reassignment {
            topic: topic.name.clone(),
            partition: partition.partition_index,
            replicas: partition.replicas,
            may_change_factor: allow_replication_factor_change,
        }));
    }
    let names: Vec<_> = reassignments
        .iter()
        .map(|reassignment| (reassignment.topic.clone(), reassignment.partition))
        .collect();
    if names.is_empty() {
        return empty;
    }
    let outcomes = match metadata.submit(Reassign(reassignments)).await {
        Ok(outcomes) => outcomes,
        Err(error) => return rejected(error),
    };
    let mut responses: Vec<ReassignableTopicResponse> = Vec::new();
    for ((name, partition), outcome) in names.into_iter().zip(outcomes) {
        let reported = result(partition, outcome);
        match responses.last_mut().filter(|last| last.name == name) {
            Some(topic) => topic.partitions.push(reported),
            None => responses.push(ReassignableTopicResponse { name, partitions: vec![reported] }),
        }
    }
    AlterPartitionReassignmentsResponse { responses, ..empty }
}

fn result(
    partition_index: i32,
    outcome: Result<(), ReassignmentError>,
) -> ReassignablePartitionResponse {
    let done = ReassignablePartitionResponse {
        partition_index,
        ..ReassignablePartitionResponse::default()
    };
    match outcome {
        Ok(()) => done,
        Err(error) => ReassignablePartitionResponse {
            error_code: error.code().code(),
            error_message: message(&error),
            ..done
        },
    }
}
