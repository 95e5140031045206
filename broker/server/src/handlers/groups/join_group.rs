//! JoinGroup (API 11): a member joins the next generation of its group.

use std::sync::Arc;

use bytes::Bytes;
use varve_coordinator::groups::{Join, JoinResponse, Protocol};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::join_group::{
    JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember,
};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version in which a new member gets its ID first, and then joins again with it
/// (KIP-394).
const KNOWN_MEMBER_VERSION_MIN: i16 = 4;
/// The first version in which the protocol name can be null. Earlier versions use an empty string.
const NULL_PROTOCOL_VERSION_MIN: i16 = 7;
/// The first version with `skip_assignment` (KIP-814).
const SKIP_ASSIGNMENT_VERSION_MIN: i16 = 9;

impl Handler for JoinGroupRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let version = context.api_version;
        let join = join(context, self);
        let member_id = join.member_id.clone();
        // A client may send this request without FindCoordinator.
        let ready = if join.group_id.is_empty() { Ok(0) } else { broker.groups.ensure().await };
        let id_bytes = join.group_id.len() + member_id.len();
        let on_consumed = || context.hold_only(&broker.memory, id_bytes);
        let joined = match ready {
            Ok(_) => context.remotely(broker.groups.join(join, on_consumed)).await,
            Err(error) => Err(error),
        };
        let response = joined.unwrap_or_else(|error| JoinResponse::error(error, &member_id));
        // MEMBER_ID_REQUIRED is a normal step of joining, but it is counted as an error too.
        context.note_error_or_none(response.error);
        respond(version, response)
    }
}

fn join(context: &RequestContext, request: JoinGroupRequest) -> Join {
    let version = context.api_version;
    let client_id = context.client_id.clone();
    let prefix = request.group_instance_id.as_deref().unwrap_or(&client_id);
    let new_member_id = format!("{prefix}-{}", super::random_uuid());
    let protocols = request.protocols.into_iter();
    Join {
        owner: context.gate.caller.owner(),
        group_id: request.group_id,
        member_id: request.member_id,
        new_member_id,
        instance_id: request.group_instance_id,
        protocol_type: request.protocol_type,
        protocols: protocols
            // Copy the metadata. Otherwise, the group would keep the whole request in memory as
            // long as the member exists.
            .map(|protocol| Protocol {
                name: protocol.name,
                metadata: Bytes::copy_from_slice(&protocol.metadata),
            })
            .collect(),
        session_timeout_ms: request.session_timeout_ms,
        // Version 0 has a single timeout.
        rebalance_timeout_ms: if version == 0 {
            request.session_timeout_ms
        } else {
            request.rebalance_timeout_ms
        },
        client_id,
        client_host: context.client_host(),
        requires_known_member_id: version >= KNOWN_MEMBER_VERSION_MIN,
        supports_skipping_assignment: version >= SKIP_ASSIGNMENT_VERSION_MIN,
        reason: request.reason,
    }
}

fn respond(version: i16, response: JoinResponse) -> JoinGroupResponse {
    let protocol_name = match response.protocol_name {
        None if version < NULL_PROTOCOL_VERSION_MIN => Some(String::new()),
        name => name,
    };
    let members = response.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        metadata: member.metadata,
    });
    JoinGroupResponse {
        error_code: response.error.code(),
        generation_id: if response.error == ErrorCode::None { response.generation } else { -1 },
        protocol_type: response.protocol_type,
        protocol_name,
        leader: response.leader,
        skip_assignment: response.skip_assignment,
        member_id: response.member_id,
        members: members.collect(),
        ..Default::default()
    }
}
