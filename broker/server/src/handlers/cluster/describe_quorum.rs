//! DescribeQuorum (API 55): returns the replicas of the metadata log and their log end offsets
//! (KIP-595, KIP-836).
//!
//! Only the controller knows the offsets of the others, so the request is forwarded to it.
//! Followers do not fetch, so the time of a fetch is that of their last message.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::{CLUSTER_METADATA, MetadataImage};
use varve_net::peers::INTERNAL_LISTENER;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, DescribedPartition, DescribedTopic, Listener,
    Node, PartitionData, ReplicaState, TopicData,
};
use varve_protocol::vocabulary::{BrokerId, DirectoryId, MonotonicMs};
use varve_replication::quorum::QuorumStatus;
use varve_runtime::clock;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeQuorumRequest {
    const HANDLED_BY: HandledBy = HandledBy::ControllerIfKnown;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = respond(&broker.metadata, clock::wall().0, &self);
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        context.note_codes(partitions.map(|partition| partition.error_code));
        response
    }
}

pub(crate) fn respond(
    metadata: &MetadataHandle,
    now_ms: i64,
    request: &DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let image = metadata.load();
    let status = metadata.quorum_status();
    let is_controller = metadata.is_controller();
    let mut is_described = false;
    let mut describe = |topic: &TopicData, partition: &PartitionData| {
        let is_log = topic.topic_name == CLUSTER_METADATA && partition.partition_index == 0;
        let error = match (is_log, is_controller) {
            (false, _) => ErrorCode::UnknownTopicOrPartition,
            (true, false) => ErrorCode::NotLeaderOrFollower,
            (true, true) if is_described => ErrorCode::InvalidRequest,
            (true, true) => {
                is_described = true;
                return describe_log(metadata, &image, &status, now_ms);
            }
        };
        DescribedPartition {
            partition_index: partition.partition_index,
            error_code: error.code(),
            error_message: Some(error.message().to_owned()),
            ..DescribedPartition::default()
        }
    };
    let topics = request.topics.iter().map(|topic| DescribedTopic {
        topic_name: topic.topic_name.clone(),
        partitions: topic.partitions.iter().map(|wanted| describe(topic, wanted)).collect(),
    });
    let topics = topics.collect();
    let nodes = if is_described { nodes(&image, &status) } else { Vec::new() };
    DescribeQuorumResponse { topics, nodes, ..DescribeQuorumResponse::default() }
}

fn describe_log(
    metadata: &MetadataHandle,
    image: &MetadataImage,
    status: &QuorumStatus,
    now_ms: i64,
) -> DescribedPartition {
    let own = metadata.broker_id();
    let now = clock::monotonic();
    let replica = |id: &BrokerId| {
        let matched = status.matched.iter().find(|(member, _)| member == id);
        let last = if *id == own { Some(status.last) } else { matched.map(|(_, last)| *last) };
        let contact = metadata.contact(*id);
        let time = |at: Option<MonotonicMs>| match at {
            _ if *id == own => now_ms,
            Some(at) => now_ms - (now - at),
            None => -1,
        };
        ReplicaState {
            replica_id: id.0,
            replica_directory_id: image
                .broker(*id)
                .map_or(DirectoryId::ZERO, |broker| broker.directory),
            log_end_offset: last.map_or(-1, end_after),
            last_fetch_timestamp: time(contact.map(|contact| contact.at)),
            last_caught_up_timestamp: time(contact.and_then(|contact| contact.caught_up_at)),
        }
    };
    DescribedPartition {
        partition_index: 0,
        leader_id: own.0,
        leader_epoch: i32::try_from(status.role.term).unwrap_or(i32::MAX),
        high_watermark: end_after(status.commit),
        current_voters: status.membership.voters.iter().map(replica).collect(),
        observers: status.membership.learners.iter().map(replica).collect(),
        ..DescribedPartition::default()
    }
}

/// Kafka returns the offset after the last entry, not the last entry itself.
fn end_after(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX).saturating_add(1)
}

/// Returns the voters with their addresses for other brokers. A single broker has no such address.
fn nodes(image: &MetadataImage, status: &QuorumStatus) -> Vec<Node> {
    let node = |id: &BrokerId| {
        let endpoints = image.broker(*id).map_or(&[][..], |broker| &broker.endpoints[..]);
        let internal = endpoints.iter().filter(|endpoint| endpoint.listener == INTERNAL_LISTENER);
        let listeners = internal.map(|endpoint| Listener {
            name: endpoint.listener.to_uppercase(),
            host: endpoint.host.clone(),
            port: endpoint.port,
        });
        Node { node_id: id.0, listeners: listeners.collect() }
    };
    status.membership.voters.iter().map(node).collect()
}
