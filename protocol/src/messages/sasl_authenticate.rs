//! SaslAuthenticate (API key 36). Carries SASL tokens.

use crate::codec::{Secret, message};

message! {
    /// Carries SASL tokens.
    pub struct SaslAuthenticateRequest, versions 0..=2, flexible 2 {
        auth_bytes: Secret = Secret::default(), 0..;
    }
}

message! {
    /// The response to [`SaslAuthenticateRequest`].
    pub struct SaslAuthenticateResponse, versions 0..=2, flexible 2 {
        error_code: i16 = 0, 0..;
        error_message: Option<String> = Some(Default::default()), 0..;
        auth_bytes: Secret = Secret::default(), 0..;
        session_lifetime_ms: i64 = 0, 1..;
    }
}
