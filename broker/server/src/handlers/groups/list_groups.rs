//! ListGroups (API 16): returns the groups that this broker coordinates.

use std::collections::HashSet;
use std::sync::Arc;

use varve_coordinator::groups::{Group, StateName};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for ListGroupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, _context: &RequestContext) -> Self::Response {
        let [types, states] = [&self.types_filter, &self.states_filter].map(|filter| {
            filter.iter().map(|name| name.to_ascii_lowercase()).collect::<HashSet<_>>()
        });
        let passes = |filter: &HashSet<String>, name: &str| {
            filter.is_empty() || filter.contains(&name.to_ascii_lowercase())
        };
        let is_wanted = |group: &&Group| {
            let state = group.state();
            state != StateName::Dead
                && passes(&states, state.as_str())
                && passes(&types, group.group_type().as_str())
        };
        let list = |group: &Group| ListedGroup {
            group_id: group.id().to_owned(),
            protocol_type: group.protocol_type().unwrap_or_default().to_owned(),
            group_state: group.state().as_str().to_owned(),
            group_type: group.group_type().as_str().to_owned(),
        };
        let mut groups = Vec::new();
        for listed in broker.groups.each(|core| {
            let wanted = core.groups().filter(is_wanted);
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
