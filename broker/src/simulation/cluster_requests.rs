//! Requests that need only the metadata. The production handlers process them.

use varve_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeClusterRequest, DescribeClusterResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, MetadataRequest, MetadataResponse,
};

use crate::handlers::cluster::describe_cluster;
use crate::handlers::configs::{describe_configs, incremental_alter_configs};
use crate::handlers::topics::{create_partitions, create_topics, delete_topics, metadata};
use crate::metadata::{KAFKA_LISTENER, MetadataHandle};

/// A request that needs only the metadata. Only the controller can process those that change it.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants are the requests' names")]
pub enum ClusterRequest {
    /// The API version and the request. The version decides whether topics are identified by name
    /// or by ID.
    Metadata(i16, MetadataRequest),
    CreateTopics(CreateTopicsRequest),
    DeleteTopics(DeleteTopicsRequest),
    CreatePartitions(CreatePartitionsRequest),
    DescribeCluster(DescribeClusterRequest),
    DescribeConfigs(DescribeConfigsRequest),
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
}

/// The response to the [`ClusterRequest`] of the same name. It contains no broker addresses,
/// because no broker listens for clients.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants are the responses' names")]
pub enum ClusterResponse {
    Metadata(MetadataResponse),
    CreateTopics(CreateTopicsResponse),
    DeleteTopics(DeleteTopicsResponse),
    CreatePartitions(CreatePartitionsResponse),
    DescribeCluster(DescribeClusterResponse),
    DescribeConfigs(DescribeConfigsResponse),
    IncrementalAlterConfigs(IncrementalAlterConfigsResponse),
}

pub(super) async fn answer(handle: &MetadataHandle, request: ClusterRequest) -> ClusterResponse {
    match request {
        ClusterRequest::Metadata(version, request) => ClusterResponse::Metadata(
            metadata::respond(handle, KAFKA_LISTENER, version, request).await,
        ),
        ClusterRequest::CreateTopics(request) => {
            ClusterResponse::CreateTopics(create_topics::respond(handle, request).await)
        }
        ClusterRequest::DeleteTopics(request) => {
            ClusterResponse::DeleteTopics(delete_topics::respond(handle, request).await)
        }
        ClusterRequest::CreatePartitions(request) => {
            ClusterResponse::CreatePartitions(create_partitions::respond(handle, request).await)
        }
        ClusterRequest::DescribeCluster(request) => ClusterResponse::DescribeCluster(
            describe_cluster::respond(handle, KAFKA_LISTENER, &request),
        ),
        ClusterRequest::DescribeConfigs(request) => {
            ClusterResponse::DescribeConfigs(describe_configs::respond(handle, request))
        }
        ClusterRequest::IncrementalAlterConfigs(request) => {
            let answer = incremental_alter_configs::respond(handle, request).await;
            ClusterResponse::IncrementalAlterConfigs(answer)
        }
    }
}
