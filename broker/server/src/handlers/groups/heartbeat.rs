//! Heartbeat (API 12): keeps a member in its group, and makes it rejoin during a rebalance.

use std::sync::Arc;

use varve_coordinator::groups::Heartbeat;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for HeartbeatRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let beat = Heartbeat {
            group_id: &self.group_id,
            member_id: &self.member_id,
            instance_id: self.group_instance_id.as_deref(),
            generation: self.generation_id,
            connection: context.watch_member(&self.group_id, &self.member_id),
        };
        let error = if beat.group_id.is_empty() {
            ErrorCode::InvalidGroupId
        } else {
            let step = broker.groups.step(beat.group_id, |core, now| core.on_heartbeat(now, &beat));
            step.await.unwrap_or_else(|error| error)
        };
        context.note_error_or_none(error);
        HeartbeatResponse { error_code: error.code(), ..Default::default() }
    }
}
