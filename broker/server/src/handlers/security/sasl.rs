//! SaslHandshake and SaslAuthenticate (APIs 17 and 36): return the same error as Kafka on a
//! listener without authentication.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::security::Access;

const CODE: ErrorCode = ErrorCode::IllegalSaslState;

impl Handler for SaslHandshakeRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        std::iter::empty()
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        context.note_error(CODE);
        SaslHandshakeResponse { error_code: CODE.code(), ..SaslHandshakeResponse::default() }
    }
}

impl Handler for SaslAuthenticateRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        std::iter::empty()
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        context.note_error(CODE);
        let message = "SaslAuthenticate request received on a listener without SASL";
        SaslAuthenticateResponse {
            error_code: CODE.code(),
            error_message: Some(message.to_owned()),
            ..SaslAuthenticateResponse::default()
        }
    }
}
