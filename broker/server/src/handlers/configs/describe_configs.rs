//! DescribeConfigs (API 32): returns the configuration of topics, groups and this broker, with the
//! source of each value.

use std::collections::HashSet;
use std::sync::Arc;

use varve_controller::{ConfigError, ConfigResource};
use varve_metadata::check_topic_name;
use varve_metadata::topic_config::{ConfigEntry, ConfigSynonym};
use varve_protocol::condition::Condition;
use varve_protocol::messages::describe_configs::{
    BROKER_RESOURCE, DescribeConfigsRequest, DescribeConfigsResource,
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use varve_sabotage::{self as sabotage, Sabotage};

use super::config_resource::{ResourceError, is_without_keys, parse_own_resource};
use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext, response_size};
use crate::metadata_log::MetadataHandle;

impl Handler for DescribeConfigsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let include_conditions = self.include_conditions;
        let reserve = |bytes| context.reserve(broker, bytes).is_ok();
        let mut response = respond(&broker.metadata, self, reserve);
        // The client may describe this broker if the request still contains it.
        let is_broker = |result: &DescribeConfigsResult| {
            result.resource_type == BROKER_RESOURCE && result.error_code == 0
        };
        if include_conditions && response.results.iter().any(is_broker) {
            response.conditions = context.gate.visible(broker.conditions());
            response
                .conditions
                .extend(context.gate.hides_topics().then_some(Condition::HiddenTopics));
        }
        context.note_codes(response.results.iter().map(|resource| resource.error_code));
        response
    }
}

/// `reserve` returns whether this many more bytes fit into the response.
pub(crate) fn respond(
    metadata: &MetadataHandle,
    request: DescribeConfigsRequest,
    reserve: impl Fn(usize) -> bool,
) -> DescribeConfigsResponse {
    let DescribeConfigsRequest { include_synonyms, include_documentation, .. } = request;
    // Describe each resource only once, because the description is about a thousand times larger
    // than the name.
    let mut seen = HashSet::new();
    let mut is_full = false;
    let mut find = |resource: &DescribeConfigsResource| {
        if is_full {
            return Err(ResourceError::ResponseFull);
        }
        if !seen.insert((resource.resource_type, resource.resource_name.clone())) {
            return Err(ResourceError::Repeated);
        }
        let is_wanted = |entry: &ConfigEntry| match resource.configuration_keys.as_deref() {
            // An empty list requests all keys, as in Kafka.
            None | Some([]) => true,
            Some(keys) => keys.iter().any(|key| key == entry.definition.name),
        };
        let entries = describe_resource(metadata, resource)?.into_iter().filter(is_wanted);
        let configs = entries.map(|entry| result(entry, include_synonyms, include_documentation));
        let mut configs: Vec<_> = configs.collect();
        configs.shrink_to_fit();
        is_full = !reserve(response_size::of_configs(&configs));
        if is_full { Err(ResourceError::ResponseFull) } else { Ok(configs) }
    };
    let describe = |resource: DescribeConfigsResource| {
        let (error_code, error_message, configs) = match find(&resource) {
            Ok(configs) => (0, Some(String::new()), configs),
            Err(error) => (error.code().code(), message(&error), Vec::new()),
        };
        DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs,
        }
    };
    let results = request.resources.into_iter().map(describe).collect();
    DescribeConfigsResponse { results, ..DescribeConfigsResponse::default() }
}

fn describe_resource(
    metadata: &MetadataHandle,
    resource: &DescribeConfigsResource,
) -> Result<Vec<ConfigEntry>, ResourceError> {
    if is_without_keys(resource.resource_type, &resource.resource_name)? {
        return Ok(Vec::new());
    }
    let image = metadata.load();
    let layers = metadata.layers(&image);
    let voter_count = image.nominal_voter_count(metadata.quorum_status().membership.voters.len());
    match parse_own_resource(metadata, resource.resource_type, &resource.resource_name)? {
        ConfigResource::Topic(name) => {
            check_topic_name(&name).map_err(ConfigError::from)?;
            let topic = image.topic(&name).ok_or(ConfigError::UnknownTopic(name))?;
            let configs = match sabotage::is_on(Sabotage::DescribeDefaults) {
                true => &Default::default(),
                false => &topic.configs,
            };
            Ok(layers.describe_topic(configs, topic.replication_factor()))
        }
        ConfigResource::Group(name) => Ok(image.group_values(&name).describe()),
        ConfigResource::Broker(_) => Ok(layers.describe_broker(voter_count)),
        ConfigResource::Cluster => Ok(layers.describe_cluster_defaults(voter_count)),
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
