//! CreateTopics (API 19): creates topics.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{CreatedTopic, NewTopic, ReplicaAssignment, TopicError};
use varve_metadata::topic_config::ConfigEntry;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext, response_size};

impl Handler for CreateTopicsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let reserve = |bytes| context.reserve(broker, bytes).is_ok();
        let response = context.remotely(respond(&context.metadata(broker), self, reserve)).await;
        context.note_codes(response.topics.iter().map(|topic| topic.error_code));
        response
    }
}

/// `reserve` returns whether this many more bytes fit into the response.
pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: CreateTopicsRequest,
    reserve: impl Fn(usize) -> bool,
) -> CreateTopicsResponse {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for topic in &request.topics {
        *counts.entry(&topic.name).or_default() += 1;
    }
    let duplicates: HashSet<String> = counts
        .into_iter()
        .filter(|(_, count)| *count > 1)
        .map(|(name, _)| name.to_owned())
        .collect();
    let mut new_topics = Vec::new();
    let mut reported = HashSet::new();
    let mut topics = Vec::new();
    for topic in request.topics {
        if !duplicates.contains(&topic.name) {
            new_topics.push(new_topic(topic));
        } else if reported.insert(topic.name.clone()) {
            topics.push(failed(topic.name, &TopicError::DuplicateName));
        }
    }
    let names: Vec<_> = new_topics.iter().map(|new_topic| new_topic.name.clone()).collect();
    // As in Kafka, a request without a timeout returns an error, and no topic is created.
    let results = if request.timeout_ms <= 0 {
        names.iter().map(|_| Err(TopicError::TimedOut)).collect()
    } else if names.is_empty() {
        Vec::new()
    } else {
        match metadata.create_topics(new_topics, request.validate_only).await {
            Ok(results) => results,
            Err(error) => {
                let rejected = |_| Err(TopicError::Unavailable(error.code(), error.to_string()));
                names.iter().map(rejected).collect()
            }
        }
    };
    topics.extend(names.into_iter().zip(results).map(|(name, result)| match result {
        Ok(created) => succeeded(metadata, name, &created, &reserve),
        Err(error) => failed(name, &error),
    }));
    CreateTopicsResponse { topics, ..CreateTopicsResponse::default() }
}

fn new_topic(topic: CreatableTopic) -> NewTopic {
    let assignments = topic.assignments.into_iter().map(|assignment| ReplicaAssignment {
        partition: assignment.partition_index,
        brokers: assignment.broker_ids,
    });
    NewTopic {
        name: topic.name,
        partition_count: Some(topic.num_partitions).filter(|count| *count != -1),
        replication_factor: Some(topic.replication_factor).filter(|factor| *factor != -1),
        assignments: assignments.collect(),
        configs: topic.configs.into_iter().map(|config| (config.name, config.value)).collect(),
    }
}

fn succeeded(
    metadata: &MetadataHandle,
    name: String,
    created: &CreatedTopic,
    reserve: &impl Fn(usize) -> bool,
) -> CreatableTopicResult {
    let image = metadata.load();
    let factor = usize::try_from(created.replication_factor).unwrap_or(0);
    let entries = metadata.layers(&image).describe_topic(&created.configs, factor);
    let configs: Vec<_> = entries.into_iter().map(config).collect();
    // The topic is created either way.
    let (configs, config_error) = match reserve(response_size::of_created_configs(&configs)) {
        true => (configs, ErrorCode::None),
        false => (Vec::new(), ErrorCode::InvalidRequest),
    };
    CreatableTopicResult {
        name,
        topic_id: created.id,
        error_message: None,
        num_partitions: created.partition_count,
        replication_factor: created.replication_factor,
        configs: Some(configs),
        topic_config_error_code: config_error.code(),
        ..CreatableTopicResult::default()
    }
}

fn config(entry: ConfigEntry) -> CreatableTopicConfigs {
    CreatableTopicConfigs {
        name: entry.definition.name.to_owned(),
        value: entry.value,
        read_only: entry.is_read_only,
        config_source: entry.source.code(),
        is_sensitive: entry.definition.is_sensitive,
    }
}

fn failed(name: String, error: &TopicError) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: error.code().code(),
        error_message: message(error),
        configs: Some(Vec::new()),
        ..CreatableTopicResult::default()
    }
}
