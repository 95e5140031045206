//! DeleteGroups (API 42): deletes groups without members, and their committed offsets.

use std::sync::Arc;

use crate::handlers::record_offsets;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use varve_protocol::messages::describe_events::AdminEvent;

use crate::broker::Broker;
use crate::handlers::admin_events::{self, add_events};
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DeleteGroupsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mut results = Vec::with_capacity(self.groups_names.len());
        let mut events = Vec::new();
        for group_id in self.groups_names {
            let mut has_operation = false;
            let deleting = async {
                record_offsets(broker, context, &group_id, |core, _| {
                    let planned = core.plan_delete_group(&group_id);
                    has_operation = matches!(planned, Ok(Some(_)));
                    planned
                })
                .await?;
                broker.groups.delete_group(&group_id).await
            };
            let error = match context.remotely(deleting).await {
                Ok(error) => error,
                Err(error) if super::no_group_exists(broker, error) => ErrorCode::GroupIdNotFound,
                Err(error) => error,
            };
            if error == ErrorCode::None && !has_operation {
                events.push(AdminEvent::new(admin_events::group(&group_id), "deleted"));
            }
            let error_code = error.code();
            results.push(DeletableGroupResult { group_id, error_code, error_message: None });
        }
        context.remotely(add_events(broker, context, &events)).await;
        context.note_codes(results.iter().map(|result| result.error_code));
        DeleteGroupsResponse { results, ..Default::default() }
    }
}
