//! InitProducerId (API 22): assigns a producer ID and an epoch (KIP-98, KIP-360).
//!
//! `metadata/producer_ids.rs` allocates the IDs. The transaction coordinator assigns them to
//! transactional IDs.

use std::sync::Arc;

use varve_coordinator::transactions::Init;
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use crate::broker::Broker;
use crate::handlers::admin_events::{self, add_events};
use crate::handlers::transactions::fencing_error;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// The first version with PRODUCER_FENCED.
const FENCED_VERSION_MIN: i16 = 4;

impl Handler for InitProducerIdRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let result = context.remotely(init(broker, context, &self)).await;
        match result {
            Ok((id, epoch)) => InitProducerIdResponse {
                producer_id: id.0,
                producer_epoch: epoch.0,
                ..InitProducerIdResponse::default()
            },
            Err(code) => {
                let code = fencing_error(code, context.api_version, FENCED_VERSION_MIN);
                context.note_error(code);
                InitProducerIdResponse {
                    error_code: code.code(),
                    producer_id: -1,
                    producer_epoch: -1,
                    ..InitProducerIdResponse::default()
                }
            }
        }
    }
}

async fn init(
    broker: &Broker,
    context: &RequestContext,
    request: &InitProducerIdRequest,
) -> Result<(ProducerId, ProducerEpoch), ErrorCode> {
    let expected = match (request.producer_id, request.producer_epoch) {
        (..0, ..0) => None,
        (..0, _) | (_, ..0) => return Err(ErrorCode::InvalidRequest),
        (id, epoch) => Some((ProducerId(id), ProducerEpoch(epoch))),
    };
    let Some(transactional_id) = request.transactional_id.as_deref() else {
        // An idempotent producer that sends its ID requests a new epoch. A new ID has the same
        // effect, because the broker keeps no state of producers without a transactional ID
        // (KIP-360).
        return Ok((broker.transactions.allocate_producer_id().await?, ProducerEpoch(0)));
    };
    if transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    broker.transactions.ensure().await?;
    let fresh = broker.transactions.allocate_producer_id().await?;
    let timeout_ms = request.transaction_timeout_ms;
    let may_use = |name: &str| {
        context
            .gate
            .allows(Operation::Write, Resource { kind: ResourceType::TransactionalId, name })
    };
    let init = Init { timeout_ms, expected, fresh, owner: context.gate.caller.owner() };
    let result = broker.transactions.init(transactional_id, init, may_use).await;
    if request.is_fencing && result.is_ok() {
        let subject = admin_events::transactional_id(transactional_id);
        let event = AdminEvent::new(subject, "producer fenced, and any open transaction aborted");
        add_events(broker, context, &[event]).await;
    }
    result.map_err(|code| broker.redirect_without_lease(transactional_id, code))
}
