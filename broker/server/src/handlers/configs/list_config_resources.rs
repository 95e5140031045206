//! ListConfigResources (API 74; KIP-1142): returns the resources that DescribeConfigs accepts.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_configs::BROKER_RESOURCE;
use varve_protocol::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use super::config_resource::{BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Earlier versions list only client metrics.
const TYPES_VERSION_MIN: i16 = 1;

impl Handler for ListConfigResourcesRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = respond(&broker.metadata, context.api_version, &self);
        context.note_codes([response.error_code]);
        response
    }
}

pub(crate) fn respond(
    metadata: &MetadataHandle,
    version: i16,
    request: &ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    // Client metrics and broker loggers are valid types, but their lists are always empty.
    const KNOWN: &[i8] = &[TOPIC, BROKER_RESOURCE, BROKER_LOGGER, CLIENT_METRICS, GROUP];
    if request.resource_types.iter().any(|kind| !KNOWN.contains(kind)) {
        return ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion.code(),
            ..ListConfigResourcesResponse::default()
        };
    }
    let is_wanted = |kind: i8| {
        version >= TYPES_VERSION_MIN
            && (request.resource_types.is_empty() || request.resource_types.contains(&kind))
    };
    let resource =
        |resource_type: i8, resource_name: String| ConfigResource { resource_name, resource_type };
    let image = metadata.load();
    let mut config_resources = Vec::new();
    if is_wanted(TOPIC) {
        let topics = image.topics_by_name().into_iter();
        config_resources.extend(topics.map(|topic| resource(TOPIC, topic.name.to_string())));
    }
    if is_wanted(GROUP) {
        config_resources
            .extend(image.configured_groups().map(|group| resource(GROUP, group.to_owned())));
    }
    if is_wanted(BROKER_RESOURCE) {
        let brokers = image.brokers();
        config_resources
            .extend(brokers.map(|broker| resource(BROKER_RESOURCE, broker.id.to_string())));
    }
    ListConfigResourcesResponse { config_resources, ..ListConfigResourcesResponse::default() }
}
