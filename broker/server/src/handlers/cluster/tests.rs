//! Compares the handlers for the cluster with Apache Kafka 4.3.1. The expected responses were
//! recorded from a Kafka cluster of three brokers. The tests use a single broker.

use varve_cluster::metadata_log::testing::with_topic;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::ListPartitionReassignmentsRequest;
use varve_protocol::messages::describe_cluster::DescribeClusterRequest;
use varve_protocol::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};

use super::{describe_cluster, describe_quorum, list_partition_reassignments};

#[test]
fn the_cluster_is_described() {
    with_topic(async |handle| {
        let respond = |endpoint_type| {
            let request =
                DescribeClusterRequest { endpoint_type, ..DescribeClusterRequest::default() };
            describe_cluster::respond(&handle, "kafka", &request)
        };
        let response = respond(1);
        assert_eq!((response.error_code, response.controller_id), (0, 1));
        assert_eq!(response.cluster_id, handle.image().cluster_id());
        assert_eq!(response.brokers.len(), 1);
        assert_eq!(respond(2).error_code, ErrorCode::MismatchedEndpointType.code());
        assert_eq!(respond(9).error_code, ErrorCode::UnsupportedEndpointType.code());
        assert_eq!(respond(9).error_message.as_deref(), Some("Unsupported endpoint type 9"));
    });
}

#[test]
fn the_controller_describes_the_quorum() {
    let request = |topic_name: &str| DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: topic_name.to_owned(),
            partitions: vec![PartitionData { partition_index: 0 }],
        }],
    };
    with_topic(async |handle| {
        let reported = describe_quorum::respond(&handle, 7, &request("__cluster_metadata"));
        let partition = &reported.topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.leader_id), (0, 1));
        assert_eq!(partition.high_watermark, partition.current_voters[0].log_end_offset);
        assert_eq!(partition.current_voters[0].last_caught_up_timestamp, 7);
        assert_eq!(reported.nodes.len(), 1);
        let reported = describe_quorum::respond(&handle, 7, &request("odd-a"));
        assert_eq!(reported.topics[0].partitions[0].error_code, 3);
        assert!(reported.nodes.is_empty());
    });
}

#[test]
fn no_reassignment_is_listed_when_none_is_ongoing() {
    with_topic(async |handle| {
        let all = ListPartitionReassignmentsRequest { topics: None, timeout_ms: 3_000 };
        let reported = list_partition_reassignments::respond(&handle.image(), &all);
        assert_eq!((reported.error_code, reported.topics.len()), (0, 0));
    });
}
