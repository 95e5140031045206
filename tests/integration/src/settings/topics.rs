//! Observations of how topics are created and deleted.

use varve_harness::connection::create_topic_request;
use varve_protocol::messages::create_topics::CreatableTopicConfig;
use varve_protocol::messages::delete_topics::DeleteTopicState;
use varve_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponseTopic};
use varve_protocol::messages::{DeleteTopicsRequest, MetadataRequest};

use super::trial::{QUIET, Trial, call, outcome, topic, word};

/// Requests the metadata of one topic. This creates the topic if the settings allow it.
pub(super) fn describe_topic(trial: &Trial<'_>, name: &str) -> MetadataResponseTopic {
    let name = Some(name.to_owned());
    let wanted = MetadataRequestTopic { name, ..MetadataRequestTopic::default() };
    let request = MetadataRequest { topics: Some(vec![wanted]), ..MetadataRequest::default() };
    call(trial, 8, &request).topics.remove(0)
}

pub(super) fn topic_on_demand(trial: &Trial<'_>) -> String {
    let is_made = || describe_topic(trial, &trial.name).error_code == 0;
    outcome(trial, QUIET, "made", "unknown", is_made)
}

pub(super) fn topic_deletion(trial: &Trial<'_>) -> String {
    topic(trial);
    let wanted = DeleteTopicState { name: Some(trial.name.clone()), ..DeleteTopicState::default() };
    let request = DeleteTopicsRequest {
        topics: vec![wanted],
        timeout_ms: 10_000,
        ..DeleteTopicsRequest::default()
    };
    call(trial, 6, &request).responses[0].error_code.to_string()
}

pub(super) fn default_policy(trial: &Trial<'_>) -> String {
    let created = call(trial, 7, &create_topic_request(&trial.name, 1, 1)).topics.remove(0);
    let policy = created.configs.into_iter().flatten().find(|key| key.name == "cleanup.policy");
    policy.and_then(|key| key.value).unwrap_or_default()
}

pub(super) fn tiered_topic(trial: &Trial<'_>) -> String {
    let mut request = create_topic_request(&trial.name, 1, 1);
    let (name, value) = ("remote.storage.enable".to_owned(), Some("true".to_owned()));
    request.topics[0].configs.push(CreatableTopicConfig { name, value });
    request.validate_only = true;
    call(trial, 7, &request).topics[0].error_code.to_string()
}

pub(super) fn default_partitions(trial: &Trial<'_>) -> String {
    created(trial, -1).1.to_string()
}

pub(super) fn five_partitions(trial: &Trial<'_>) -> String {
    word(created(trial, 5).0 == 0, "made", "rejected")
}

/// Creates a topic. Returns the error code and the number of partitions.
fn created(trial: &Trial<'_>, num_partitions: i32) -> (i16, i32) {
    let request = create_topic_request(&trial.name, num_partitions, 1);
    let result = call(trial, 5, &request).topics.remove(0);
    (result.error_code, result.num_partitions)
}
