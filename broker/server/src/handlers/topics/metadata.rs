//! Metadata (API 3): returns brokers, topics and leaders. Also creates topics that do not exist, if
//! auto-creation is enabled.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use varve_cluster::metadata_log::{EnsureTopicError, InternalTopic, MetadataHandle};
use varve_controller::NewTopic;
use varve_metadata::{
    CONSUMER_OFFSETS, MetadataImage, PartitionImage, TRANSACTION_STATE, TopicImage,
    check_topic_name,
};
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicId};
use varve_security::Gate;

use crate::broker::Broker;
use crate::broker::response_cache::{EncodedResponse, ResponseCache, encode};
use crate::handlers::leader_wait::{ping_leaders, wait_for_new_leader};
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler<EncodedResponse> for MetadataRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> EncodedResponse {
        if context.is_repeated {
            let image = broker.metadata.image();
            let leaders =
                named_partitions(&image, &self).filter_map(|partition| partition.leader).collect();
            context.remotely(ping_leaders(broker, leaders)).await;
        }
        let settled = wait_for_new_leader(broker, |image, recently_disconnected| {
            is_led_by(image, &self, recently_disconnected)
        });
        context.remotely(settled).await;
        let response =
            respond_cached(&broker.metadata, &broker.metadata_responses, context, self).await;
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
    named_topics(image, request).flat_map(|topic| &topic.partitions)
}

/// The existing topics that the request names, each once.
fn named_topics<'a>(
    image: &'a MetadataImage,
    request: &'a MetadataRequest,
) -> impl Iterator<Item = &'a Arc<TopicImage>> {
    let find = move |wanted: &MetadataRequestTopic| match wanted.topic_id {
        TopicId::ZERO => image.topic(wanted.name.as_deref()?),
        id => image.topic_by_id(id),
    };
    let mut seen = HashSet::new();
    request.topics.iter().flatten().filter_map(find).filter(move |topic| seen.insert(topic.id))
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
    context: &RequestContext,
    request: MetadataRequest,
) -> EncodedResponse {
    let gate = &context.gate;
    let listener = context.listener();
    let version = context.api_version;
    let may_create = request.allow_auto_topic_creation
        && metadata.layers(&metadata.load()).broker_boolean("auto.create.topics.enable");
    let mut creation_errors = HashMap::new();
    if may_create && !wants_all(version, &request) {
        creation_errors = create_missing(metadata, context, request.topics.as_deref()).await;
    }

    let image = metadata.load();
    let cluster_authorized_operations = if request.include_cluster_authorized_operations {
        gate.operations(Resource::CLUSTER)
    } else {
        i32::MIN
    };
    let mut response = MetadataResponse {
        brokers: describe_brokers(metadata, &image, listener),
        cluster_id: Some(image.cluster_id().to_owned()),
        controller_id: controller_id(metadata, &image),
        cluster_authorized_operations,
        ..MetadataResponse::default()
    };
    let is_cached = creation_errors.is_empty()
        && is_large(&image, version, &request)
        && is_same_for_all(gate, &image, version, &request);
    let key = is_cached.then(|| (version, encode(&request, version), encode(&response, version)));
    let describe = || {
        // A change of the ACLs since the check above must not get into the cache.
        let gate = (!is_cached).then_some(gate);
        response.topics = describe_topics(gate, &image, version, request, &creation_errors);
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

/// Whether the client gets the same topics as one that may do everything. Only such responses are cached.
fn is_same_for_all(
    gate: &Gate,
    image: &MetadataImage,
    version: i16,
    request: &MetadataRequest,
) -> bool {
    let allows = |name: &str| gate.would_allow(Operation::Describe, Resource::topic(name));
    let is_allowed = |wanted: &MetadataRequestTopic| match wanted.topic_id {
        TopicId::ZERO => allows(wanted.name.as_deref().unwrap_or_default()),
        id => image.topic_by_id(id).is_none_or(|topic| allows(&topic.name)),
    };
    match wants_all(version, request) {
        _ if request.include_topic_authorized_operations && !gate.allows_everything() => false,
        true => gate.allows_everything() || image.topics().all(|topic| allows(&topic.name)),
        false => request.topics.iter().flatten().all(is_allowed),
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

/// Without a gate, the client may do everything.
fn describe_topics(
    gate: Option<&Gate>,
    image: &MetadataImage,
    version: i16,
    request: MetadataRequest,
    creation_errors: &HashMap<String, ErrorCode>,
) -> Vec<MetadataResponseTopic> {
    let has_operations = request.include_topic_authorized_operations;
    let describe = |topic: &Arc<TopicImage>| {
        let operations = match gate {
            _ if !has_operations => i32::MIN,
            Some(gate) => gate.operations(Resource::topic(&topic.name)),
            None => {
                ResourceType::Topic.operations().iter().map(|operation| 1 << *operation as i8).sum()
            }
        };
        describe_topic(image, topic, operations)
    };
    if wants_all(version, &request) {
        let is_shown = |topic: &&Arc<TopicImage>| {
            gate.is_none_or(|gate| gate.shows(Operation::Describe, Resource::topic(&topic.name)))
        };
        return image.topics_by_name().into_iter().filter(is_shown).map(describe).collect();
    }
    let mut wanted = request.topics.unwrap_or_default();
    retain_first(&mut wanted, |topic| {
        (topic.topic_id, topic.name.clone().filter(|_| topic.topic_id == TopicId::ZERO))
    });
    let respond = |wanted: MetadataRequestTopic| match find_topic(gate, image, version, &wanted) {
        Ok(topic) => describe(topic),
        Err(code) => failed(version, wanted, code, creation_errors),
    };
    wanted.into_iter().map(respond).collect()
}

/// Creates the requested topics that do not exist. Returns those that could not be created.
async fn create_missing(
    metadata: &MetadataHandle,
    context: &RequestContext,
    topics: Option<&[MetadataRequestTopic]>,
) -> HashMap<String, ErrorCode> {
    let mut missing: Vec<_> = {
        let image = metadata.load();
        let names = topics.unwrap_or_default().iter();
        let names = names.filter(|topic| topic.topic_id == TopicId::ZERO);
        let names = names.filter_map(|topic| topic.name.as_deref());
        let is_missing =
            |name: &&str| check_topic_name(name).is_ok() && image.topic(name).is_none();
        names.filter(is_missing).take(CREATED_TOPICS_MAX).map(str::to_owned).collect()
    };
    let mut errors = HashMap::new();
    missing.retain(|name| {
        let resource = Resource::topic(name);
        let count = metadata.layers(&metadata.load()).broker_integer("num.partitions");
        let admitted = || {
            context
                .gate
                .check_or_cluster(Operation::Create, resource, Operation::Create)
                .map_err(|denial| denial.code)?;
            context.admit_mutations(count, true).map_err(|_| ErrorCode::UnknownTopicOrPartition)
        };
        context.gate.shows(Operation::Describe, resource)
            && admitted().map_err(|code| errors.insert(name.clone(), code)).is_ok()
    });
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
    let acting = metadata.acting_for(context.actor());
    match acting.create_topics(missing.iter().map(new_topic).collect(), false).await {
        Ok(results) => {
            for (name, result) in missing.into_iter().zip(results) {
                match result {
                    // A concurrent request may have created the topic.
                    Ok(_) | Err(varve_controller::TopicError::Exists(_)) => {}
                    Err(error) => drop(errors.insert(name, error.code())),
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

fn find_topic<'a>(
    gate: Option<&Gate>,
    image: &'a MetadataImage,
    version: i16,
    wanted: &MetadataRequestTopic,
) -> Result<&'a Arc<TopicImage>, ErrorCode> {
    let found = match (wanted.topic_id, wanted.name.as_deref()) {
        // Kafka returns this error too.
        (TopicId::ZERO, None) => return Err(ErrorCode::UnknownServerError),
        (TopicId::ZERO, Some(name)) => match gate {
            Some(gate) => gate.topic(image, Operation::Describe, name),
            None => return image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition),
        },
        _ if version < TOPIC_ID_VERSION_MIN => return Err(ErrorCode::InvalidRequest),
        (id, _) => match gate {
            Some(gate) => gate.topic_by_id(image, Operation::Describe, id),
            None => return image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId),
        },
    };
    found.map_err(|denial| denial.code)
}

fn failed(
    version: i16,
    MetadataRequestTopic { topic_id, name }: MetadataRequestTopic,
    code: ErrorCode,
    creation_errors: &HashMap<String, ErrorCode>,
) -> MetadataResponseTopic {
    let name = name.unwrap_or_default();
    let code = match code {
        ErrorCode::UnknownTopicOrPartition if check_topic_name(&name).is_err() => {
            ErrorCode::InvalidTopicException
        }
        ErrorCode::UnknownTopicOrPartition => creation_errors.get(&name).copied().unwrap_or(code),
        code => code,
    };
    // Before version 12, the name must not be null.
    let name = (topic_id == TopicId::ZERO || version < TOPIC_ID_VERSION_MIN).then_some(name);
    MetadataResponseTopic {
        error_code: code.code(),
        name,
        topic_id,
        ..MetadataResponseTopic::default()
    }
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
