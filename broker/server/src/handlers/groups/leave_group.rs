//! LeaveGroup (API 13): members leave, or an administrator removes them by their instance IDs.

use std::sync::Arc;

use varve_coordinator::groups::LeavingMember;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::messages::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberResponse,
};

use crate::broker::Broker;
use crate::handlers::admin_events::{self, add_events};
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version with several members per request (KIP-345).
const BATCH_VERSION_MIN: i16 = 3;
/// The default of Kafka's admin client.
const ADMIN_REASON: &str = "member was removed by an admin";

impl Handler for LeaveGroupRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let is_batch = context.api_version >= BATCH_VERSION_MIN;
        let leaving: Vec<LeavingMember> = if is_batch {
            let members = self.members.into_iter();
            members
                .map(|member| LeavingMember {
                    member_id: member.member_id,
                    instance_id: member.group_instance_id,
                    reason: member.reason,
                })
                .collect()
        } else {
            vec![LeavingMember { member_id: self.member_id, instance_id: None, reason: None }]
        };
        let group = self.group_id.as_str();
        let results = if group.is_empty() {
            Err(ErrorCode::InvalidGroupId)
        } else {
            let step = broker.groups.step(group, |core, now| core.on_leave(now, group, &leaving));
            step.await.and_then(|results| results)
        };
        match &results {
            Err(error) => context.note_error(*error),
            Ok(results) => context.note_codes(results.iter().map(|error| error.code())),
        }
        let event = results.as_ref().ok().and_then(|results| removal(group, &leaving, results));
        if let Some(event) = event {
            context.remotely(add_events(broker, context, &[event])).await;
        }
        match results {
            Err(error) => LeaveGroupResponse { error_code: error.code(), ..Default::default() },
            Ok(results) if is_batch => {
                let members =
                    leaving.into_iter().zip(results).map(|(member, error)| MemberResponse {
                        member_id: member.member_id,
                        group_instance_id: member.instance_id,
                        error_code: error.code(),
                    });
                LeaveGroupResponse { members: members.collect(), ..Default::default() }
            }
            Ok(results) => {
                let error = results.first().copied().unwrap_or(ErrorCode::None);
                LeaveGroupResponse { error_code: error.code(), ..Default::default() }
            }
        }
    }
}

/// `None` unless an administrator has removed members. A member that leaves sends its own ID.
fn removal(group: &str, leaving: &[LeavingMember], results: &[ErrorCode]) -> Option<AdminEvent> {
    let removed = leaving.iter().zip(results).filter(|(member, result)| {
        **result == ErrorCode::None
            && (member.member_id.is_empty() || member.reason.as_deref() == Some(ADMIN_REASON))
    });
    let count = removed.count();
    (count > 0)
        .then(|| AdminEvent::new(admin_events::group(group), format!("members removed: {count}")))
}
