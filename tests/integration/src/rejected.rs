//! APIs and features that varve does not support yet. It must reject them with an error if clients
//! would otherwise wait forever.

use varve_harness::connection::{commit_request, create_topic_request};
use varve_harness::process::BrokerProcess;
use varve_protocol::ErrorCode;
use varve_protocol::messages::UpdateFeaturesRequest;
use varve_protocol::messages::update_features::FeatureUpdate;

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
