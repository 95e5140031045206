//! DeleteUnused (varve's own API): lists or deletes the unused groups or transactional IDs of one
//! owner.

use std::sync::Arc;

use crate::handlers::record_offsets;
use futures_util::future::join_all;
use varve_budget::Owner;
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::delete_unused::{
    DeleteUnusedRequest, DeleteUnusedResponse, UnusedResult,
};
use varve_protocol::messages::describe_events::AdminEvent;

use crate::broker::Broker;
use crate::handlers::admin_events::{self, add_events};
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Deletions that wait for their appends at the same time.
const DELETIONS_MAX: usize = 64;

impl Handler for DeleteUnusedRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let failed = |error: ErrorCode, message: Option<&str>| {
            context.note_error(error);
            DeleteUnusedResponse {
                error_code: error.code(),
                error_message: message.map(str::to_owned),
                ..Default::default()
            }
        };
        let owner = Owner::parse(&self.owner);
        // A mistyped owner must not select the state without an owner, which belongs to all users.
        if owner.to_string() != self.owner {
            let message = "an owner is a principal such as User:ann, an IP address, or unknown";
            return failed(ErrorCode::InvalidRequest, Some(message));
        }
        let results = if self.deletes {
            context.remotely(delete_all(broker, context, &self, &owner)).await
        } else {
            match list(broker, context, &self, &owner) {
                Ok(results) => results,
                Err(error) => return failed(error, None),
            }
        };
        context.note_codes(results.iter().map(|result| result.error_code));
        DeleteUnusedResponse { results, ..Default::default() }
    }
}

fn list(
    broker: &Broker,
    context: &RequestContext,
    request: &DeleteUnusedRequest,
    owner: &Owner,
) -> Result<Vec<UnusedResult>, ErrorCode> {
    let lists = if request.is_transactional {
        broker.transactions.idle(owner, request.idle_ms)
    } else {
        broker.groups.idle(owner, request.idle_ms)
    };
    let mut names = Vec::new();
    for listed in lists {
        match listed {
            Ok(listed) => names.extend(listed),
            // Another broker leads this partition.
            Err(ErrorCode::NotCoordinator) => {}
            Err(error) => return Err(error),
        }
    }
    // Describe on the cluster shows all groups, as in ListGroups.
    if request.is_transactional {
        names.retain(|name| {
            let id = Resource { kind: ResourceType::TransactionalId, name };
            context.gate.allows(Operation::Describe, id)
        });
    }
    Ok(names.into_iter().map(|name| UnusedResult { name, ..Default::default() }).collect())
}

async fn delete_all(
    broker: &Broker,
    context: &RequestContext,
    request: &DeleteUnusedRequest,
    owner: &Owner,
) -> Vec<UnusedResult> {
    let mut results = Vec::with_capacity(request.names.len());
    let mut events = Vec::new();
    for names in request.names.chunks(DELETIONS_MAX) {
        let deletions: Vec<_> =
            names.iter().map(|name| delete(broker, context, request, owner, name)).collect();
        for (result, event) in join_all(deletions).await {
            results.push(result);
            events.extend(event);
        }
    }
    add_events(broker, context, &events).await;
    results
}

/// Also returns an event, unless the history has the deletion as an operation.
async fn delete(
    broker: &Broker,
    context: &RequestContext,
    request: &DeleteUnusedRequest,
    owner: &Owner,
    name: &str,
) -> (UnusedResult, Option<AdminEvent>) {
    let mut has_operation = false;
    let result = if request.is_transactional {
        broker.transactions.delete_idle(name, owner, request.idle_ms).await
    } else {
        let recorded = record_offsets(broker, context, name, |core, now| {
            let planned = core.plan_delete_idle_group(now, name, owner, request.idle_ms);
            has_operation = matches!(planned, Ok(Some(_)));
            planned
        });
        match recorded.await {
            Ok(()) => broker.groups.delete_idle(name, owner, request.idle_ms).await,
            rejected => rejected,
        }
    };
    let error_code = result.err().unwrap_or(ErrorCode::None).code();
    let subject = match request.is_transactional {
        true => admin_events::transactional_id(name),
        false => admin_events::group(name),
    };
    let event = (error_code == 0 && !has_operation).then(|| AdminEvent::new(subject, "deleted"));
    (UnusedResult { name: name.to_owned(), error_code, error_message: None }, event)
}
