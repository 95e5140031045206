//! Compares the handlers for topics with Apache Kafka 4.3.1. The expected responses were
//! recorded from a Kafka cluster of three brokers. The tests use a single broker.

use std::sync::Arc;

use varve_cluster::metadata_log::testing::{MemoryHost, MemoryLog, with_metadata_of, with_topic};
use varve_cluster::metadata_log::{InternalTopic, MetadataHandle};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use varve_protocol::messages::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use varve_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use varve_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use varve_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::decode_body;
use varve_security::Gate;

use super::{create_partitions, create_topics, delete_topics, metadata};
use crate::broker::response_cache::ResponseCache;
use crate::handlers::RequestContext;

fn creatable(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    let name = name.to_owned();
    CreatableTopic { name, num_partitions, replication_factor, ..CreatableTopic::default() }
}

fn create_request(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest { topics, timeout_ms: 5_000, ..CreateTopicsRequest::default() }
}

#[test]
fn topics_are_created() {
    with_topic(async |handle| {
        let mut topic = creatable("new", -1, -1);
        let config = |name: &str, value: &str| CreatableTopicConfig {
            name: name.to_owned(),
            value: Some(value.to_owned()),
        };
        topic.configs = vec![config("cleanup.policy", "compact")];
        let response = create_topics::respond(&handle, create_request(vec![topic]), |_| true).await;
        let [result] = &response.topics[..] else { panic!("{response:?}") };
        assert_eq!((result.error_code, &result.error_message), (0, &None));
        assert_eq!((result.num_partitions, result.replication_factor), (1, 1));
        assert_eq!(Some(result.topic_id), handle.image().topic_id("new"));
        let configs = result.configs.as_ref().unwrap();
        let policy = configs.iter().find(|config| config.name == "cleanup.policy").unwrap();
        assert_eq!((policy.value.as_deref(), policy.config_source), (Some("compact"), 1));
        assert_eq!(configs.iter().filter(|config| config.config_source == 5).count(), 45);
    });
}

#[test]
fn creation_errors_are_reported_per_topic() {
    with_topic(async |handle| {
        let respond = async |topics| {
            let response = create_topics::respond(&handle, create_request(topics), |_| true).await;
            let code = |result: &varve_protocol::messages::create_topics::CreatableTopicResult| {
                (result.name.clone(), result.error_code, result.error_message.clone())
            };
            response.topics.iter().map(code).collect::<Vec<_>>()
        };
        let reported = |name: &str, code: i16, message: &str| {
            (name.to_owned(), code, Some(message.to_owned()))
        };
        let both = vec![creatable("odd-dup", 1, 1), creatable("odd-dup", 1, 1)];
        assert_eq!(respond(both).await, [reported("odd-dup", 42, "Duplicate topic name.")]);
        let exists = respond(vec![creatable("odd-a", 1, 1)]).await;
        assert_eq!(exists, [reported("odd-a", 36, "Topic 'odd-a' already exists.")]);
        let mut manual = creatable("odd-z5", 1, 1);
        manual.assignments =
            vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1] }];
        let message = "A manual partition assignment was specified, but replication factor was not set to -1.";
        assert_eq!(respond(vec![manual]).await, [reported("odd-z5", 42, message)]);
        assert_eq!(respond(Vec::new()).await, []);
        let request =
            CreateTopicsRequest { timeout_ms: 0, ..create_request(vec![creatable("t0", 1, 1)]) };
        let response = create_topics::respond(&handle, request, |_| true).await;
        assert_eq!(response.topics[0].error_code, 7);
        assert_eq!(handle.image().topic_count(), 1);
    });
}

/// Regression: the controller planned any number of topics, and sent no heartbeats meanwhile.
#[test]
fn requests_for_too_many_topics_are_rejected() {
    with_topic(async |handle| {
        for (count, partitions, accepted) in [(10_001, 1, 0), (10_000, 10_000, 1)] {
            let topics = (0..count).map(|index| creatable(&format!("t{index}"), partitions, 1));
            let request = create_request(topics.collect());
            let request = CreateTopicsRequest { validate_only: true, ..request };
            let response = create_topics::respond(&handle, request, |_| true).await;
            let rejected = response.topics.iter().filter(|topic| topic.error_code == 44);
            assert_eq!(rejected.count(), count - accepted);
        }
    });
}

fn delete_request(names: &[&str]) -> DeleteTopicsRequest {
    let topic_names = names.iter().map(|name| (*name).to_owned()).collect();
    DeleteTopicsRequest { topic_names, timeout_ms: 5_000, ..DeleteTopicsRequest::default() }
}

#[test]
fn topics_are_deleted_once() {
    with_topic(async |handle| {
        let respond = async |request| {
            let response = delete_topics::respond(&handle, request).await;
            let reported =
                |result: &varve_protocol::messages::delete_topics::DeletableTopicResult| {
                    (result.name.clone(), result.error_code, result.error_message.clone())
                };
            response.responses.iter().map(reported).collect::<Vec<_>>()
        };
        let twice = respond(delete_request(&["odd-unknown", "odd-a", "odd-a"])).await;
        let reported = |name: &str, code: i16, message: &str| {
            (Some(name.to_owned()), code, Some(message.to_owned()))
        };
        assert_eq!(
            twice,
            [
                reported("odd-a", 42, "Duplicate topic name."),
                reported("odd-unknown", 3, "This server does not host this topic-partition."),
            ]
        );
        let id = handle.image().topic_id("odd-a").unwrap();
        let state = |name: Option<&str>, topic_id| DeleteTopicState {
            name: name.map(str::to_owned),
            topic_id,
        };
        let request = DeleteTopicsRequest {
            topics: vec![
                state(Some("odd-a"), id),
                state(None, TopicId::ZERO),
                state(None, TopicId(77)),
            ],
            ..delete_request(&[])
        };
        assert_eq!(
            respond(request).await,
            [
                reported("odd-a", 42, "You may not specify both topic name and topic id."),
                (None, 42, Some("You must specify topic name or topic id.".to_owned())),
                (None, 100, Some("This server does not host this topic ID.".to_owned())),
            ]
        );
        let by_id = DeleteTopicsRequest { topics: vec![state(None, id)], ..delete_request(&[]) };
        assert_eq!(respond(by_id).await, [(Some("odd-a".to_owned()), 0, None)]);
        assert_eq!(handle.image().topic_count(), 0);
    });
}

#[test]
fn the_offsets_topic_cannot_be_deleted() {
    with_topic(async |handle| {
        handle.ensure_internal_topic(InternalTopic::ConsumerOffsets).await.unwrap();
        let request = delete_request(&[CONSUMER_OFFSETS]);
        let response = delete_topics::respond(&handle, request).await;
        assert_eq!(response.responses[0].error_code, 42);
        assert!(handle.image().topic(CONSUMER_OFFSETS).is_some());
    });
}

#[test]
fn partitions_are_added() {
    with_topic(async |handle| {
        let topic = |name: &str, count| CreatePartitionsTopic {
            name: name.to_owned(),
            count,
            assignments: None,
        };
        let respond = async |topics| {
            let request =
                CreatePartitionsRequest { topics, timeout_ms: 5_000, validate_only: false };
            let response = create_partitions::respond(&handle, request).await;
            let reported = response.results.into_iter();
            reported
                .map(|result| (result.name, result.error_code, result.error_message))
                .collect::<Vec<_>>()
        };
        let reported =
            |code: i16, message: &str| vec![("odd-a".to_owned(), code, Some(message.to_owned()))];
        let fewer = "The topic odd-a currently has 2 partition(s); 1 would not be an increase.";
        assert_eq!(respond(vec![topic("odd-a", 1)]).await, reported(37, fewer));
        assert_eq!(
            respond(vec![topic("odd-a", 2)]).await,
            reported(37, "Topic already has 2 partition(s).")
        );
        let few = CreatePartitionsTopic {
            assignments: Some(vec![CreatePartitionsAssignment { broker_ids: vec![1] }]),
            ..topic("odd-a", 4)
        };
        let message =
            "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified.";
        assert_eq!(respond(vec![few]).await, reported(39, message));
        let twice = vec![topic("odd-a", 3), topic("odd-a", 3)];
        assert_eq!(respond(twice).await, reported(42, "Duplicate topic name."));
        assert_eq!(
            respond(vec![topic("odd-unknown", 3)]).await,
            [("odd-unknown".to_owned(), 3, None)]
        );
        assert_eq!(respond(vec![topic("odd-a", 3)]).await, [("odd-a".to_owned(), 0, None)]);
        assert_eq!(handle.image().topic("odd-a").unwrap().partitions.len(), 3);
    });
}

async fn request_metadata(
    handle: &MetadataHandle,
    version: i16,
    names: &[&str],
    create: bool,
) -> MetadataResponse {
    let topic = |name: &&str| MetadataRequestTopic {
        name: Some((*name).to_owned()),
        topic_id: TopicId::ZERO,
    };
    let request = MetadataRequest {
        topics: Some(names.iter().map(topic).collect()),
        allow_auto_topic_creation: create,
        ..MetadataRequest::default()
    };
    respond(handle, version, request).await
}

#[test]
fn metadata_lists_topics_and_brokers() {
    with_topic(async |handle| {
        let response = request_metadata(&handle, 12, &["odd-a", "odd-a", "nosuch"], false).await;
        assert_eq!(response.cluster_id.as_deref(), Some("AAAAAAAAAAAAAAAAAAAAAQ"));
        assert_eq!(response.controller_id, 1);
        assert_eq!(response.brokers.len(), 1);
        assert_eq!(
            (response.brokers[0].host.as_str(), response.brokers[0].port),
            ("127.0.0.1", 9092)
        );
        let [known, unknown] = &response.topics[..] else { panic!("{response:?}") };
        assert_eq!((known.error_code, known.partitions.len()), (0, 2));
        assert_eq!(Some(known.topic_id), handle.image().topic_id("odd-a"));
        assert_eq!(known.topic_authorized_operations, i32::MIN);
        let partition = &known.partitions[1];
        assert_eq!(
            (partition.partition_index, partition.leader_id, partition.leader_epoch),
            (1, 1, 0)
        );
        assert_eq!((&partition.replica_nodes, &partition.isr_nodes), (&vec![1], &vec![1]));
        assert_eq!((unknown.error_code, unknown.name.as_deref()), (3, Some("nosuch")));
        assert!(handle.image().topic("nosuch").is_none());
    });
}

#[test]
fn metadata_of_all_and_of_none() {
    with_topic(async |handle| {
        let respond = async |version, topics| {
            let request = MetadataRequest { topics, ..MetadataRequest::default() };
            respond(&handle, version, request).await.topics.len()
        };
        assert_eq!(respond(0, Some(Vec::new())).await, 1, "v0 had no null");
        assert_eq!(respond(1, Some(Vec::new())).await, 0);
        assert_eq!(respond(1, None).await, 1);
        assert_eq!(respond(12, None).await, 1);
    });
}

#[test]
fn large_metadata_is_cached_until_it_changes() {
    with_topic(async |handle| {
        let cache = ResponseCache::default();
        let respond = async || {
            let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
            metadata::respond_cached(&handle, &cache, &context(&handle, 12), request).await.body
        };
        let check = async |topic_count: usize, is_cached: bool| {
            let first = respond().await;
            let second = respond().await;
            assert_eq!(first, second);
            assert_eq!(first.as_ptr() == second.as_ptr(), is_cached);
            let response: MetadataResponse = decode_body(first, 12).unwrap();
            assert_eq!(response.topics.len(), topic_count);
        };
        check(1, false).await;
        // Each has 50 partitions.
        request_metadata(&handle, 12, &[CONSUMER_OFFSETS, TRANSACTION_STATE], true).await;
        check(3, true).await;
        request_metadata(&handle, 12, &["new"], true).await;
        check(4, true).await;
    });
}

#[test]
fn metadata_by_id() {
    with_topic(async |handle| {
        let id = handle.image().topic_id("odd-a").unwrap();
        let respond = async |version, topic_id, name: Option<&str>| {
            let topic = MetadataRequestTopic { topic_id, name: name.map(str::to_owned) };
            let request =
                MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
            let response = respond(&handle, version, request).await;
            (response.topics[0].error_code, response.topics[0].name.clone())
        };
        let known = || Some("odd-a".to_owned());
        assert_eq!(respond(12, id, None).await, (0, known()));
        assert_eq!(respond(12, id, Some("another")).await, (0, known()));
        assert_eq!(respond(12, TopicId(18), None).await, (100, None));
        assert_eq!(respond(12, TopicId::ZERO, None).await, (-1, Some(String::new())));
        assert_eq!(respond(11, id, None).await, (42, Some(String::new())));
    });
}

#[test]
fn metadata_creates_what_is_asked_for() {
    with_topic(async |handle| {
        let response =
            request_metadata(&handle, 12, &["auto", "a b", "odd_a", "auto.2"], true).await;
        let codes: Vec<_> = response.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!(codes, [0, 17, 0, 0]);
        assert_eq!(response.topics[0].partitions.len(), 1);
        let collides = request_metadata(&handle, 12, &["auto_2"], true).await;
        assert_eq!(collides.topics[0].error_code, 17);
        let offsets = request_metadata(&handle, 12, &[CONSUMER_OFFSETS], true).await;
        assert_eq!(offsets.topics[0].partitions.len(), 50);
        assert!(offsets.topics[0].is_internal);
        let transactions = request_metadata(&handle, 12, &[TRANSACTION_STATE], true).await;
        assert_eq!(transactions.topics[0].partitions.len(), 50);
    });
    let mut fixed = StaticConfig::default();
    fixed.set("auto.create.topics.enable", "false");
    with_metadata_of(
        &MemoryLog::default(),
        &Arc::new(MemoryHost::default()),
        fixed,
        async |handle| {
            let response = request_metadata(&handle, 12, &["auto"], true).await;
            assert_eq!(response.topics[0].error_code, 3);
            assert_eq!(handle.image().topic_count(), 0);
        },
    );
}

#[test]
fn metadata_returns_authorized_operations_on_request() {
    with_topic(async |handle| {
        let request = MetadataRequest {
            topics: None,
            include_cluster_authorized_operations: true,
            include_topic_authorized_operations: true,
            ..MetadataRequest::default()
        };
        let response = respond(&handle, 10, request).await;
        assert_eq!(response.cluster_authorized_operations, 8096);
        assert_eq!(response.topics[0].topic_authorized_operations, 3576);
    });
}

/// Returns the response as the client decodes it.
async fn respond(
    metadata: &varve_cluster::metadata_log::MetadataHandle,
    version: i16,
    request: MetadataRequest,
) -> MetadataResponse {
    let cache = crate::broker::response_cache::ResponseCache::default();
    let response =
        metadata::respond_cached(metadata, &cache, &context(metadata, version), request).await;
    varve_protocol::wire::decode_body(response.body, version).unwrap()
}

fn context(metadata: &MetadataHandle, version: i16) -> RequestContext {
    RequestContext::new(version, None, Gate::open(metadata))
}
