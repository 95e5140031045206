//! ListGroups (API 16): returns the groups that this broker coordinates.

use std::collections::HashSet;
use std::sync::Arc;

use varve_coordinator::groups::{Group, StateName};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The only supported group type.
const CLASSIC: &str = "classic";

impl Handler for ListGroupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, _context: &RequestContext) -> Self::Response {
        let types = &self.types_filter;
        let wants_classic =
            types.is_empty() || types.iter().any(|kind| kind.eq_ignore_ascii_case(CLASSIC));
        if !wants_classic {
            return ListGroupsResponse::default();
        }
        let states: HashSet<_> =
            self.states_filter.iter().map(|state| state.to_ascii_lowercase()).collect();
        let is_wanted = |state: StateName| {
            state != StateName::Dead
                && (states.is_empty() || states.contains(&state.as_str().to_ascii_lowercase()))
        };
        let list = |group: &Group| ListedGroup {
            group_id: group.id().to_owned(),
            protocol_type: group.protocol_type().unwrap_or_default().to_owned(),
            group_state: group.state().as_str().to_owned(),
            group_type: CLASSIC.to_owned(),
        };
        let mut groups = Vec::new();
        for listed in broker.groups.each(|core| {
            let wanted = core.groups().filter(|group| is_wanted(group.state()));
            wanted.map(list).collect::<Vec<_>>()
        }) {
            match listed {
                Ok(listed) => groups.extend(listed),
                // Another broker leads this partition and lists its groups.
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => {
                    return ListGroupsResponse { error_code: error.code(), ..Default::default() };
                }
            }
        }
        groups.sort_unstable_by(|a, b| a.group_id.cmp(&b.group_id));
        ListGroupsResponse { groups, ..Default::default() }
    }
}
