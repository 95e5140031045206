//! APIs and features that varve does not support yet. It must reject them with an error if clients
//! would otherwise wait forever.

use std::io::Write as _;
use std::net::TcpStream;

use varve_harness::connection::{commit_request, create_topic_request, read_frame, request_frame};
use varve_harness::process::BrokerProcess;
use varve_protocol::ErrorCode;
use varve_protocol::messages::update_features::FeatureUpdate;
use varve_protocol::messages::{ApiVersionsRequest, MetadataRequest, UpdateFeaturesRequest};

#[test]
fn unknown_features_are_rejected() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    let update = FeatureUpdate {
        // The error message quotes the name, and must still fit into a string.
        feature: "x".repeat(32_767),
        max_version_level: 1,
        ..FeatureUpdate::default()
    };
    for version in 0..=2 {
        let request = UpdateFeaturesRequest {
            feature_updates: vec![update.clone()],
            ..UpdateFeaturesRequest::default()
        };
        let response = connection.call(version, &request).unwrap();
        assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion.code());
        let nothing = connection.call(version, &UpdateFeaturesRequest::default()).unwrap();
        assert_eq!(nothing.error_code, 0);
    }
}

/// Regression: a commit of half a megabyte became a batch of a gigabyte, and a large CreateTopics
/// request blocked the controller.
#[test]
fn requests_that_cause_too_much_work_are_rejected() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    let mut create = create_topic_request("t", 1, 1);
    connection.call(5, &create).unwrap();
    let commit = commit_request(&"g".repeat(30_000), "t", &[(0, 0); 300]);
    let code = connection.call(2, &commit).unwrap().topics[0].partitions[0].error_code;
    assert_eq!(code, ErrorCode::InvalidCommitOffsetSize.code());
    create.topics[0].name = "t".repeat(30_000);
    create.topics = vec![create.topics[0].clone(); 150];
    connection.call(5, &create).unwrap_err();
}

/// KIP-1242. The error codes are those of Apache Kafka 4.4.
#[test]
fn a_client_that_expects_another_broker_must_bootstrap_again() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    let metadata = connection.call(12, &MetadataRequest::default()).unwrap();
    let cluster = metadata.cluster_id.as_deref();
    let node = metadata.brokers[0].node_id;
    for (cluster_id, node_id, expected) in [
        (None, -1, ErrorCode::None),
        (cluster, node, ErrorCode::None),
        (cluster, node + 1, ErrorCode::RebootstrapRequired),
        (Some("other"), node, ErrorCode::RebootstrapRequired),
        (cluster, -1, ErrorCode::InvalidRequest),
        (None, node, ErrorCode::InvalidRequest),
    ] {
        let request = ApiVersionsRequest {
            client_software_name: "a".to_owned(),
            client_software_version: "1".to_owned(),
            cluster_id: cluster_id.map(str::to_owned),
            node_id,
            ..Default::default()
        };
        assert_eq!(
            connection.call(5, &request).unwrap().error_code,
            expected.code(),
            "{request:?}"
        );
    }
}

/// KIP-511.
#[test]
fn a_later_version_of_api_versions_gets_a_response() {
    let broker = BrokerProcess::temporary(&[]);
    let mut frame = request_frame(5, 1, &ApiVersionsRequest::default()).unwrap().to_vec();
    // The version follows the length and the API key.
    frame[7] += 1;
    let mut stream = TcpStream::connect(broker.address()).unwrap();
    stream.write_all(&frame).unwrap();
    let response = read_frame(&mut stream).unwrap();
    assert_eq!(response[4..6], ErrorCode::UnsupportedVersion.code().to_be_bytes());
}
