//! Metadata (API 3): returns brokers, topics and leaders. Also creates topics that do not exist, if
//! auto-creation is enabled.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use varve_controller::NewTopic;
use varve_metadata::{
    CONSUMER_OFFSETS, MetadataImage, PartitionImage, TRANSACTION_STATE, TopicImage,
    check_topic_name,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicId};

use crate::broker::Broker;
use crate::handlers::leader_wait::{ping_leaders, wait_for_new_leader};
use crate::handlers::security::authorized_operations::{CLUSTER_OPERATIONS, TOPIC_OPERATIONS};
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::metadata_log::{EnsureTopicError, InternalTopic, MetadataHandle};
use crate::response_cache::{EncodedResponse, ResponseCache, encode};
use crate::security::{Access, Operation, Resource};

impl Handler<EncodedResponse> for MetadataRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        let topics = self.topics.iter().flatten().map(|topic| {
            Resource::topic(topic.name.as_deref().unwrap_or_default(), topic.topic_id)
        });
        Operation::Describe.on(topics)
    }

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> EncodedResponse {
        if context.is_repeated {
            let image = broker.metadata.image();
            let leaders = named_partitions(&image, &self).filter_map(|it| it.leader).collect();
            context.remotely(ping_leaders(broker, leaders)).await;
        }
        let settled = wait_for_new_leader(broker, |image, recently_disconnected| {
            is_led_by(image, &self, recently_disconnected)
        });
        context.remotely(settled).await;
        let (cache, version) = (&broker.metadata_responses, context.api_version);
        let response =
            respond_cached(&broker.metadata, cache, context.listener, version, self).await;
        context.note_codes([response.error_code]);
        response
    }
}

/// Whether one of these brokers leads a partition of the requested topics.
fn is_led_by(
    image: &MetadataImage,
    request: &MetadataRequest,
    brokers: &BTreeSet<BrokerId>,
) -> bool {
    let mut leaders = named_partitions(image, request).filter_map(|found| found.leader);
    leaders.any(|leader| brokers.contains(&leader))
}

/// The partitions of the topics that the request names. Empty if the client requests all topics.
fn named_partitions<'a>(
    image: &'a MetadataImage,
    request: &'a MetadataRequest,
) -> impl Iterator<Item = &'a PartitionImage> {
    let find = move |wanted: &MetadataRequestTopic| match &wanted.name {
        Some(name) => image.topic(name),
        None => image.topic_by_id(wanted.topic_id),
    };
    request.topics.iter().flatten().filter_map(find).flat_map(|topic| &topic.partitions)
}

/// The first version with topic IDs.
const TOPIC_ID_VERSION_MIN: i16 = 12;
/// Responses with fewer partitions are not cached, because a lookup would take longer than creating
/// the response.
const CACHED_PARTITIONS_MIN: usize = 100;
/// The topics that one request creates. The client's next request creates more.
const CREATED_TOPICS_MAX: usize = 1_000;

pub(super) async fn respond_cached(
    metadata: &MetadataHandle,
    cache: &ResponseCache,
    listener: &str,
    version: i16,
    request: MetadataRequest,
) -> EncodedResponse {
    let may_create = request.allow_auto_topic_creation
        && metadata.layers(&metadata.load()).broker_boolean("auto.create.topics.enable");
    let mut creation_errors = Vec::new();
    if may_create && !wants_all(version, &request) {
        creation_errors = create_missing(metadata, request.topics.as_deref()).await;
    }

    let image = metadata.load();
    let cluster_authorized_operations =
        if request.include_cluster_authorized_operations { CLUSTER_OPERATIONS } else { i32::MIN };
    let mut response = MetadataResponse {
        brokers: describe_brokers(metadata, &image, listener),
        cluster_id: Some(image.cluster_id().to_owned()),
        controller_id: controller_id(metadata, &image),
        cluster_authorized_operations,
        ..MetadataResponse::default()
    };
    let is_cached = creation_errors.is_empty() && is_large(&image, version, &request);
    let key = is_cached.then(|| (version, encode(&request, version), encode(&response, version)));
    let describe = || {
        response.topics = describe_topics(&image, version, request, &creation_errors);
        EncodedResponse::new(&response, version)
    };
    match key {
        Some(key) => cache.get_or_insert_with(&image, key, describe),
        None => {
            cache.remove_outdated(&image);
            describe()
        }
    }
}

fn is_large(image: &MetadataImage, version: i16, request: &MetadataRequest) -> bool {
    if wants_all(version, request) {
        image.partition_count() >= CACHED_PARTITIONS_MIN
    } else {
        named_partitions(image, request).nth(CACHED_PARTITIONS_MIN - 1).is_some()
    }
}

/// Whether the client requests all topics.
fn wants_all(version: i16, request: &MetadataRequest) -> bool {
    match &request.topics {
        None => true,
        // Version 0 uses an empty list instead of null.
        Some(topics) => topics.is_empty() && version == 0,
    }
}

fn describe_topics(
    image: &MetadataImage,
    version: i16,
    request: MetadataRequest,
    creation_errors: &[(String, ErrorCode)],
) -> Vec<MetadataResponseTopic> {
    let topic_operations =
        if request.include_topic_authorized_operations { TOPIC_OPERATIONS } else { i32::MIN };
    if wants_all(version, &request) {
        let describe = |topic: &Arc<TopicImage>| describe_topic(image, topic, topic_operations);
        image.topics_by_name().into_iter().map(describe).collect()
    } else {
        let mut seen = HashSet::new();
        let wanted = request.topics.unwrap_or_default().into_iter();
        // A topic that is requested twice is returned once.
        let wanted = wanted.filter(|topic| seen.insert((topic.topic_id, topic.name.clone())));
        wanted
            .map(|topic| find_topic(image, version, topic, topic_operations, creation_errors))
            .collect()
    }
}

/// Creates the requested topics that do not exist. Returns those that could not be created.
async fn create_missing(
    metadata: &MetadataHandle,
    topics: Option<&[MetadataRequestTopic]>,
) -> Vec<(String, ErrorCode)> {
    let missing: Vec<_> = {
        let image = metadata.load();
        let names = topics.unwrap_or_default().iter();
        let names = names.filter(|topic| topic.topic_id == TopicId::ZERO);
        let names = names.filter_map(|topic| topic.name.as_deref());
        let is_missing =
            |name: &&str| check_topic_name(name).is_ok() && image.topic(name).is_none();
        names.filter(is_missing).take(CREATED_TOPICS_MAX).map(str::to_owned).collect()
    };
    let mut errors = Vec::new();
    if missing.is_empty() {
        return errors;
    }
    let new_topic = |name: &String| match name.as_str() {
        CONSUMER_OFFSETS => {
            InternalTopic::ConsumerOffsets.new_topic(&metadata.layers(&metadata.load()))
        }
        TRANSACTION_STATE => {
            InternalTopic::TransactionState.new_topic(&metadata.layers(&metadata.load()))
        }
        name => NewTopic::named(name),
    };
    match metadata.create_topics(missing.iter().map(new_topic).collect(), false).await {
        Ok(results) => {
            for (name, result) in missing.into_iter().zip(results) {
                match result {
                    // A concurrent request may have created the topic.
                    Ok(_) | Err(varve_controller::TopicError::Exists(_)) => {}
                    Err(error) => errors.push((name, error.code())),
                }
            }
        }
        Err(error) => {
            let code = EnsureTopicError::from(error).code();
            errors.extend(missing.into_iter().map(|name| (name, code)));
        }
    }
    errors
}

fn find_topic(
    image: &MetadataImage,
    version: i16,
    wanted: MetadataRequestTopic,
    topic_operations: i32,
    creation_errors: &[(String, ErrorCode)],
) -> MetadataResponseTopic {
    let MetadataRequestTopic { topic_id, name, .. } = wanted;
    let error = |error: ErrorCode, name: Option<String>, topic_id: TopicId| MetadataResponseTopic {
        error_code: error.code(),
        // Before version 12, the name must not be null.
        name: if version < TOPIC_ID_VERSION_MIN { Some(name.unwrap_or_default()) } else { name },
        topic_id,
        ..MetadataResponseTopic::default()
    };
    if topic_id != TopicId::ZERO {
        if version < TOPIC_ID_VERSION_MIN {
            return error(ErrorCode::InvalidRequest, name, topic_id);
        }
        return match image.topic_by_id(topic_id) {
            Some(topic) => describe_topic(image, topic, topic_operations),
            None => error(ErrorCode::UnknownTopicId, None, topic_id),
        };
    }
    let Some(name) = name else {
        // The request has neither a name nor an ID. Kafka returns this error too.
        return error(ErrorCode::UnknownServerError, Some(String::new()), topic_id);
    };
    if let Some(topic) = image.topic(&name) {
        return describe_topic(image, topic, topic_operations);
    }
    let code = if check_topic_name(&name).is_err() {
        ErrorCode::InvalidTopicException
    } else {
        let created = creation_errors.iter().find(|(failed, _)| *failed == name);
        created.map_or(ErrorCode::UnknownTopicOrPartition, |(_, code)| *code)
    };
    error(code, Some(name), TopicId::ZERO)
}

fn describe_topic(
    image: &MetadataImage,
    topic: &TopicImage,
    topic_authorized_operations: i32,
) -> MetadataResponseTopic {
    let partitions = (0..).zip(&topic.partitions);
    let partitions = partitions
        .map(|(index, partition)| describe_partition(image, PartitionIndex(index), partition));
    MetadataResponseTopic {
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: topic.is_internal,
        partitions: partitions.collect(),
        topic_authorized_operations,
        ..MetadataResponseTopic::default()
    }
}

pub(crate) fn describe_partition(
    image: &MetadataImage,
    index: PartitionIndex,
    partition: &PartitionImage,
) -> MetadataResponsePartition {
    let numbers = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    let is_alive = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.is_fenced);
    let leader = partition.leader.filter(is_alive);
    let is_offline = |id: &&BrokerId| !is_alive(id);
    MetadataResponsePartition {
        error_code: match leader {
            Some(_) => ErrorCode::None.code(),
            None => ErrorCode::LeaderNotAvailable.code(),
        },
        partition_index: index.0,
        leader_id: leader.map_or(-1, |leader| leader.0),
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: numbers(&partition.replicas),
        isr_nodes: numbers(&partition.isr),
        offline_replicas: partition.replicas.iter().filter(is_offline).map(|id| id.0).collect(),
    }
}

fn describe_brokers(
    metadata: &MetadataHandle,
    image: &MetadataImage,
    listener: &str,
) -> Vec<MetadataResponseBroker> {
    let describe = |broker: &Arc<varve_metadata::BrokerImage>| {
        let endpoint = broker.endpoint(listener)?;
        Some(MetadataResponseBroker {
            node_id: broker.id.0,
            host: endpoint.host.clone(),
            port: i32::from(endpoint.port),
            rack: broker.rack.clone(),
        })
    };
    image.brokers().filter(|broker| metadata.is_listed(broker)).filter_map(describe).collect()
}

/// Returns the broker for administrative requests. That is the controller, so that no request has
/// to be forwarded. If there is none, it is this broker.
pub(crate) fn controller_id(metadata: &MetadataHandle, image: &MetadataImage) -> i32 {
    let is_alive = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.is_fenced);
    metadata.controller().filter(is_alive).unwrap_or(metadata.broker_id()).0
}
