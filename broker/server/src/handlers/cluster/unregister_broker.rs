//! UnregisterBroker (API 64): removes a broker that will not return.
//!
//! This is stricter than in Kafka. Kafka also removes brokers that are running or hold replicas,
//! which leaves partitions with an unknown broker.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::RemoveBroker;
use varve_protocol::messages::unregister_broker::{
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use varve_protocol::vocabulary::BrokerId;

use crate::broker::Broker;
use crate::handlers::message::message;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for UnregisterBrokerRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let response = context.remotely(respond(&context.metadata(broker), &self)).await;
        context.note_codes([response.error_code]);
        response
    }
}

pub(crate) async fn respond(
    metadata: &MetadataHandle,
    request: &UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let rejected = |code: i16, words| UnregisterBrokerResponse {
        error_code: code,
        error_message: words,
        ..UnregisterBrokerResponse::default()
    };
    match metadata.submit(RemoveBroker(BrokerId(request.broker_id))).await {
        Ok(Ok(())) => UnregisterBrokerResponse::default(),
        Ok(Err(error)) => rejected(error.code().code(), message(&error)),
        Err(error) => rejected(error.code().code(), Some(error.to_string())),
    }
}
