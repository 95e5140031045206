//! DescribeConfigs (API 32): returns the configuration of topics, groups and this broker, with the
//! source of each value.
//!
//! A description is about a thousand times larger than a name, and most topics and groups have the
//! same settings. So a request encodes each distinct description once, and its resources share it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::overview::ClusterOverview;
use varve_controller::{ConfigError, ConfigResource};
use varve_metadata::topic_config::{ConfigEntry, ConfigMap, ConfigSynonym};
use varve_metadata::{MetadataImage, check_topic_name};
use varve_protocol::codec::MaybeEncoded;
use varve_protocol::condition::Condition;
use varve_protocol::messages::describe_configs::{
    BROKER_RESOURCE, DescribeConfigsRequest, DescribeConfigsResource,
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use varve_runtime::spawn;
use varve_sabotage::{self as sabotage, Sabotage};

use super::config_resource::{ResourceError, is_without_keys, parse_own_resource};
use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Other tasks run after a request has built this many descriptions.
const DESCRIPTIONS_PER_STEP: usize = 16;
/// The memory of a description besides its encoding: its pieces of the frame, and its entries in
/// maps.
const DESCRIPTION_OVERHEAD_BYTES: usize = 256;

type Description = MaybeEncoded<Vec<DescribeConfigsResourceResult>>;

/// What the description of a resource depends on, within one request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Settings<'a> {
    WithoutKeys,
    Topic { configs: &'a ConfigMap, replication_factor: usize },
    Group(&'a ConfigMap),
    Broker,
    Cluster,
}

impl Handler for DescribeConfigsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let include_conditions = self.include_conditions;
        let reserve = |bytes| context.reserve(broker, bytes).is_ok();
        let mut response = respond(&broker.metadata, self, context.api_version, reserve).await;
        // The client may describe this broker if the request still contains it.
        let is_broker = |result: &DescribeConfigsResult| {
            result.resource_type == BROKER_RESOURCE && result.error_code == 0
        };
        if include_conditions && response.results.iter().any(is_broker) {
            response.conditions = context.gate.visible(broker.conditions());
            if context.gate.hides_topics() {
                response.conditions.push(Condition::HiddenTopics);
                response.conditions.extend(partition_counts(&broker.metadata));
            }
        }
        context.note_codes(response.results.iter().map(|resource| resource.error_code));
        response
    }
}

/// For a client that cannot count all partitions. `None` unless this broker is the controller.
fn partition_counts(metadata: &MetadataHandle) -> Option<Condition> {
    let controller = metadata.is_controller().then(|| metadata.broker_id().0)?;
    let image = metadata.image();
    Some(spawn::long_work(|| {
        ClusterOverview::of(&image, metadata.fixed(), Some(controller), Vec::new())
            .partition_counts()
    }))
}

/// `reserve` returns whether this many more bytes fit into the response.
pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: DescribeConfigsRequest,
    version: i16,
    reserve: impl Fn(usize) -> bool,
) -> DescribeConfigsResponse {
    let image = metadata.image();
    let build = |resource: &DescribeConfigsResource, settings: Settings<'_>| {
        let is_wanted = |entry: &ConfigEntry| match resource.configuration_keys.as_deref() {
            // An empty list requests all keys, as in Kafka.
            None | Some([]) => true,
            Some(keys) => keys.iter().any(|key| key == entry.definition.name),
        };
        let entries = describe(metadata, &image, &resource.resource_name, settings);
        let configs: Vec<_> = entries
            .into_iter()
            .filter(is_wanted)
            .map(|entry| result(entry, request.include_synonyms, request.include_documentation))
            .collect();
        Description::encoded::<DescribeConfigsResult>(&configs, version).ok()
    };
    let mut seen = HashSet::new();
    let mut built = HashMap::new();
    let mut is_full = false;
    let mut results = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let steps_before = built.len() / DESCRIPTIONS_PER_STEP;
        let settings = if is_full {
            Err(ResourceError::ResponseFull)
        } else if seen.insert((resource.resource_type, resource.resource_name.as_str())) {
            find_settings(metadata, &image, resource)
        } else {
            Err(ResourceError::Repeated)
        };
        let description = settings.and_then(|settings| {
            let description = built
                .entry((settings, &resource.configuration_keys))
                .or_insert_with(|| build(resource, settings))
                .clone()
                .ok_or(ResourceError::ValueTooLong)?;
            // A shared encoding counts each time, as it does in a response that waits to be read.
            let bytes = description.encoded_bytes().unwrap_or(0);
            is_full = !reserve(DESCRIPTION_OVERHEAD_BYTES + bytes);
            if is_full { Err(ResourceError::ResponseFull) } else { Ok(description) }
        });
        let (error_code, error_message, configs) = match description {
            Ok(configs) => (0, Some(String::new()), configs),
            Err(error) => (error.code().code(), message(&error), Description::default()),
        };
        results.push(DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs,
        });
        if built.len() / DESCRIPTIONS_PER_STEP > steps_before {
            tokio::task::yield_now().await;
        }
    }
    DescribeConfigsResponse { results, ..DescribeConfigsResponse::default() }
}

fn find_settings<'a>(
    metadata: &MetadataHandle,
    image: &'a MetadataImage,
    resource: &DescribeConfigsResource,
) -> Result<Settings<'a>, ResourceError> {
    static NO_CONFIGS: ConfigMap = ConfigMap::new();
    if is_without_keys(resource.resource_type, &resource.resource_name)? {
        return Ok(Settings::WithoutKeys);
    }
    match parse_own_resource(metadata, resource.resource_type, &resource.resource_name)? {
        ConfigResource::Topic(name) => {
            check_topic_name(&name).map_err(ConfigError::from)?;
            let topic = image.topic(&name).ok_or(ConfigError::UnknownTopic(name))?;
            let configs = match sabotage::is_on(Sabotage::DescribeDefaults) {
                true => &NO_CONFIGS,
                false => &topic.configs,
            };
            Ok(Settings::Topic { configs, replication_factor: topic.replication_factor() })
        }
        ConfigResource::Group(name) => Ok(Settings::Group(image.group_values(&name).overrides)),
        ConfigResource::Broker(_) => Ok(Settings::Broker),
        ConfigResource::Cluster => Ok(Settings::Cluster),
    }
}

fn describe(
    metadata: &MetadataHandle,
    image: &MetadataImage,
    name: &str,
    settings: Settings<'_>,
) -> Vec<ConfigEntry> {
    let layers = metadata.layers(image);
    let voter_count =
        || image.nominal_voter_count(metadata.quorum_status().membership.voters.len());
    match settings {
        Settings::WithoutKeys => Vec::new(),
        Settings::Topic { configs, replication_factor } => {
            layers.describe_topic(configs, replication_factor)
        }
        Settings::Group(_) => image.group_values(name).describe(),
        Settings::Broker => layers.describe_broker(voter_count()),
        Settings::Cluster => layers.describe_cluster_defaults(voter_count()),
    }
}

fn result(
    entry: ConfigEntry,
    include_synonyms: bool,
    include_documentation: bool,
) -> DescribeConfigsResourceResult {
    let ConfigEntry { definition, value, source, is_read_only, synonyms } = entry;
    let synonyms = if include_synonyms { synonyms } else { Vec::new() };
    DescribeConfigsResourceResult {
        name: definition.name.to_owned(),
        value,
        read_only: is_read_only,
        config_source: source.code(),
        is_sensitive: definition.is_sensitive,
        synonyms: synonyms.into_iter().map(synonym).collect(),
        config_type: definition.kind.code(),
        documentation: include_documentation.then(|| definition.documentation.to_owned()),
    }
}

fn synonym(synonym: ConfigSynonym) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym {
        name: synonym.name.to_owned(),
        value: synonym.value,
        source: synonym.source.code(),
    }
}
