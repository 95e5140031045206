//! APIs and features that varve does not support yet. It must reject them with an error if clients
//! would otherwise wait forever.

use varve_harness::connection::{commit_request, create_topic_request};
use varve_harness::process::BrokerProcess;
use varve_protocol::ErrorCode;
use varve_protocol::messages::update_features::FeatureUpdate;
use varve_protocol::messages::{
    ApiVersionsRequest, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    ShareGroupHeartbeatRequest, UpdateFeaturesRequest,
};
use varve_protocol::wire::ApiKey;

/// librdkafka with `group.protocol=consumer` reported nothing and read nothing, because
/// ConsumerGroupHeartbeat was not announced. It reports the error of the first heartbeat. The codes are
/// those of Kafka 4.3.1 with the protocols switched off.
#[test]
fn group_protocols_and_features_are_rejected_by_name() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    let announced = connection.call(0, &ApiVersionsRequest::default()).unwrap().api_keys;
    for api in [
        ApiKey::UpdateFeatures,
        ApiKey::ConsumerGroupHeartbeat,
        ApiKey::ConsumerGroupDescribe,
        ApiKey::ShareGroupHeartbeat,
    ] {
        assert!(announced.iter().any(|key| key.api_key == api.code()), "{api:?}");
    }
    let group_id = "group".to_owned();
    for version in 0..=1 {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group_id.clone(),
            subscribed_topic_names: Some(vec!["topic".to_owned()]),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let response = connection.call(version, &request).unwrap();
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion.code());
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![group_id.clone()],
            ..ConsumerGroupDescribeRequest::default()
        };
        let groups = connection.call(version, &request).unwrap().groups;
        let [group] = &groups[..] else { panic!("{groups:?}") };
        assert_eq!(group.error_code, ErrorCode::UnsupportedVersion.code());
        assert_eq!(group.group_id, group_id);
    }
    let request = ShareGroupHeartbeatRequest { group_id, ..ShareGroupHeartbeatRequest::default() };
    let response = connection.call(1, &request).unwrap();
    assert_eq!(response.error_code, ErrorCode::UnsupportedVersion.code());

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
