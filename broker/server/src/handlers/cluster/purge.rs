//! Purge (varve's own API): destroys what operations have removed, and returns how far the erasure is.

use std::sync::Arc;

use varve_controller::{ChangeError, Purge, PurgeError, Purged};
use varve_jobs::tiering::may_have_former_topics;
use varve_metadata::MetadataImage;
use varve_protocol::acl::Operation::{Alter, Delete};
use varve_protocol::acl::Resource;
use varve_protocol::messages::purge::PurgeScope;
use varve_protocol::messages::{PurgeRequest, PurgeResponse};
use varve_security::{Denial, Gate};

use super::undo_operation::{check_operation_rights, find_operation};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for PurgeRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(purge(broker, context, self)).await {
            Ok(Purged { dropped, pending }) => {
                let applied_index = broker.metadata.applied_index();
                PurgeResponse { dropped, pending, applied_index, ..Default::default() }
            }
            Err(Denial { code, message }) => {
                context.note_error(code);
                PurgeResponse {
                    error_code: code.code(),
                    error_message: message,
                    ..Default::default()
                }
            }
        }
    }
}

async fn purge(
    broker: &Broker,
    context: &RequestContext,
    PurgeRequest { scope, validate_only, applied_index }: PurgeRequest,
) -> Result<Purged, Denial> {
    // A replaced controller may not know the erasure, and would report that it is complete.
    if broker.metadata.applied_index() < applied_index {
        return Err(rejected(&ChangeError::NotController.into()));
    }
    let image = broker.metadata.committed();
    check_rights(broker, &context.gate, &image, &scope)?;
    let has_former_topics = match &scope {
        // The purge has begun, so its topic is known, although nothing may be left of it.
        PurgeScope::Topic { .. } if validate_only && applied_index > 0 => true,
        // A user who interrupts a slow search would be left with a deletion that is not purged.
        PurgeScope::Topic { name } if !validate_only && is_deleted(&image, name) => {
            broker.remote.url().is_some()
        }
        PurgeScope::Topic { name } => {
            may_have_former_topics(&broker.jobs.tiering, &context.gate.caller.owner(), name).await
        }
        _ => false,
    };
    let checked_end = image.history().next_id();
    let change = Purge { scope, checked_end, has_former_topics, validate_only };
    let purged = context.metadata(broker).submit(change).await;
    purged.map_err(PurgeError::Change).flatten().map_err(|error| rejected(&error))
}

fn is_deleted(image: &MetadataImage, name: &str) -> bool {
    image.topic(name).is_none() && image.history().deletions_of(name).any(|it| it.is_kept())
}

fn rejected(error: &PurgeError) -> Denial {
    Denial { code: error.code(), message: Some(error.to_string()) }
}

fn check_rights(
    broker: &Broker,
    gate: &Gate,
    image: &MetadataImage,
    scope: &PurgeScope,
) -> Result<(), Denial> {
    match scope {
        PurgeScope::Operation { id } => {
            check_operation_rights(gate, image, &find_operation(broker, gate, image, *id)?.action)
        }
        PurgeScope::Topic { name } | PurgeScope::Prefix { topic: name, .. } => {
            gate.check(Delete, Resource::topic(name))
        }
        PurgeScope::All => Purge::all_operations(image)
            .try_for_each(|operation| check_operation_rights(gate, image, &operation.action))
            // The denial would name a topic that the user may not see.
            .map_err(|denial| Denial {
                message: Some(
                    "a purge of everything needs the rights of every operation that has removed \
                     records; purge single operations or topics instead"
                        .to_owned(),
                ),
                ..denial
            }),
        PurgeScope::Other => {
            gate.check(Alter, Resource::CLUSTER)?;
            Err(rejected(&PurgeError::UnknownScope))
        }
    }
}
