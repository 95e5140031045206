//! Requests that get the error of a Kafka broker without the feature: SASL on a listener without
//! it, and delegation tokens. Tools guess the version of a broker from the APIs that it announces.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::*;
use varve_protocol::wire::Request;
use varve_security::Principal;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

macro_rules! failing {
    ($($request:ty: $error:expr $(, $field:ident: $value:expr)*;)*) => {$(
        impl Handler for $request {
            const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

            async fn handle(self, _: &Arc<Broker>, context: &RequestContext) -> Self::Response {
                type Response = <$request as Request>::Response;
                let error = $error(context);
                context.note_error(error);
                Response { error_code: error.code(), $($field: $value,)* ..Response::default() }
            }
        }
    )*};
}

failing! {
    SaslHandshakeRequest: without_sasl;
    SaslAuthenticateRequest: without_sasl,
        error_message: Some("SaslAuthenticate request received on a listener without SASL".to_owned());
    CreateDelegationTokenRequest: without_tokens, issue_timestamp_ms: -1, expiry_timestamp_ms: -1, max_timestamp_ms: -1;
    RenewDelegationTokenRequest: without_tokens;
    ExpireDelegationTokenRequest: without_tokens;
    DescribeDelegationTokenRequest: without_tokens;
}

fn without_sasl(_: &RequestContext) -> ErrorCode {
    ErrorCode::IllegalSaslState
}

fn without_tokens(context: &RequestContext) -> ErrorCode {
    match context.gate.caller.principal {
        Principal::Anonymous => ErrorCode::DelegationTokenRequestNotAllowed,
        _ => ErrorCode::DelegationTokenAuthDisabled,
    }
}
