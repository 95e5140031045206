//! AlterConfigs (API 33): sets the given keys of a resource, and resets all others to their
//! defaults. IncrementalAlterConfigs (API 44) changes only the given keys (KIP-339).

use std::sync::Arc;

use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::ConfigEdits;
use varve_metadata::topic_config::{AlterOperation, ConfigEdit};
use varve_protocol::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
};
use varve_protocol::messages::incremental_alter_configs::{
    self as incremental, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::config_changes::{ResourceChange, apply_changes};
use super::config_resource::ResourceError;
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AlterConfigsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let owner = context.gate.caller.owner();
        let response =
            context.remotely(respond(&context.metadata(broker), Some(broker), &owner, self)).await;
        context.note_codes(response.responses.iter().map(|resource| resource.error_code));
        response
    }
}

pub(crate) async fn respond(
    metadata: &MetadataHandle,
    broker: Option<&Broker>,
    owner: &Owner,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let change = |resource: varve_protocol::messages::alter_configs::AlterConfigsResource| {
        let values = resource.configs.into_iter().map(|config| (config.name, config.value));
        ResourceChange {
            kind: resource.resource_type,
            name: resource.resource_name,
            edits: Ok(ConfigEdits::Replace(values.collect())),
        }
    };
    let changes = request.resources.into_iter().map(change).collect();
    let outcomes = apply_changes(metadata, broker, owner, changes, request.validate_only).await;
    let responses = outcomes.into_iter().map(|outcome| AlterConfigsResourceResponse {
        error_code: outcome.error_code,
        error_message: outcome.error_message,
        resource_type: outcome.kind,
        resource_name: outcome.name,
    });
    AlterConfigsResponse { responses: responses.collect(), ..AlterConfigsResponse::default() }
}

impl Handler for IncrementalAlterConfigsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let owner = context.gate.caller.owner();
        let response = context
            .remotely(respond_incremental(&context.metadata(broker), Some(broker), &owner, self))
            .await;
        context.note_codes(response.responses.iter().map(|resource| resource.error_code));
        response
    }
}

pub(crate) async fn respond_incremental(
    metadata: &MetadataHandle,
    broker: Option<&Broker>,
    owner: &Owner,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let change = |resource: incremental::AlterConfigsResource| {
        let edits: Result<Vec<_>, _> = resource.configs.into_iter().map(edit).collect();
        ResourceChange {
            kind: resource.resource_type,
            name: resource.resource_name,
            edits: edits.map(ConfigEdits::Incremental),
        }
    };
    let changes = request.resources.into_iter().map(change).collect();
    let outcomes = apply_changes(metadata, broker, owner, changes, request.validate_only).await;
    let responses = outcomes.into_iter().map(|outcome| incremental::AlterConfigsResourceResponse {
        error_code: outcome.error_code,
        error_message: outcome.error_message,
        resource_type: outcome.kind,
        resource_name: outcome.name,
    });
    IncrementalAlterConfigsResponse {
        responses: responses.collect(),
        ..IncrementalAlterConfigsResponse::default()
    }
}

fn edit(config: AlterableConfig) -> Result<ConfigEdit, ResourceError> {
    let AlterableConfig { name, config_operation: operation, value, .. } = config;
    match AlterOperation::from_code(operation) {
        Some(operation) => Ok(ConfigEdit { name, operation, value }),
        None => Err(ResourceError::UnknownOperation { operation, name }),
    }
}
