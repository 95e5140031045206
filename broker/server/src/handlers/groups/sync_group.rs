//! SyncGroup (API 14): the group leader sends the assignment, and each member receives its part.

use std::sync::Arc;

use varve_coordinator::groups::{Sync, SyncResponse};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version in which the request must contain the protocol (KIP-559).
const PROTOCOL_VERSION_MIN: i16 = 5;

impl Handler for SyncGroupRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = sync(broker, context, self).await;
        context.note_error_or_none(response.error);
        respond(response)
    }
}

async fn sync(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: SyncGroupRequest,
) -> SyncResponse {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if context.api_version >= PROTOCOL_VERSION_MIN && !names_protocol {
        return SyncResponse::error(ErrorCode::InconsistentGroupProtocol);
    }
    let group_id = request.group_id;
    if group_id.is_empty() {
        return SyncResponse::error(ErrorCode::InvalidGroupId);
    }
    let assignments = request.assignments.into_iter();
    let sync = Sync {
        connection: context.watch_member(&group_id, &request.member_id),
        group_id,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignments: assignments
            .map(|assignment| (assignment.member_id, assignment.assignment))
            .collect(),
    };
    let id_bytes = sync.group_id.len();
    let on_consumed = || context.hold_only(&broker.memory, id_bytes);
    context
        .remotely(broker.groups.sync(sync, on_consumed))
        .await
        .unwrap_or_else(SyncResponse::error)
}

fn respond(response: SyncResponse) -> SyncGroupResponse {
    SyncGroupResponse {
        error_code: response.error.code(),
        protocol_type: response.protocol_type,
        protocol_name: response.protocol_name,
        assignment: response.assignment,
        ..Default::default()
    }
}
