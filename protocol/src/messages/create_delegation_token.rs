//! CreateDelegationToken (API key 38; KIP-48).

use crate::codec::{Secret, message};

message! {
    /// Creates a delegation token.
    pub struct CreateDelegationTokenRequest, versions 1..=3, flexible 2 {
        owner_principal_type: Option<String> = Some(String::new()), 3..;
        owner_principal_name: Option<String> = Some(String::new()), 3..;
        renewers: Vec<TokenPrincipal> = Vec::new(), 0..;
        max_lifetime_ms: i64 = 0, 0..;
    }

    /// The owner or a renewer of a token.
    pub struct TokenPrincipal, versions 1..=3, flexible 2 {
        principal_type: String = String::new(), 0..;
        principal_name: String = String::new(), 0..;
    }

    /// The response to [`CreateDelegationTokenRequest`].
    pub struct CreateDelegationTokenResponse, versions 1..=3, flexible 2 {
        error_code: i16 = 0, 0..;
        principal_type: String = String::new(), 0..;
        principal_name: String = String::new(), 0..;
        token_requester_principal_type: String = String::new(), 3..;
        token_requester_principal_name: String = String::new(), 3..;
        issue_timestamp_ms: i64 = 0, 0..;
        expiry_timestamp_ms: i64 = 0, 0..;
        max_timestamp_ms: i64 = 0, 0..;
        token_id: String = String::new(), 0..;
        hmac: Secret = Secret::default(), 0..;
        throttle_time_ms: i32 = 0, 0..;
    }
}
