//! DescribeDelegationToken (API key 41; KIP-48).

use super::create_delegation_token::TokenPrincipal;
use crate::codec::{Secret, message};

message! {
    /// Returns delegation tokens.
    pub struct DescribeDelegationTokenRequest, versions 1..=3, flexible 2 {
        owners: Option<Vec<TokenPrincipal>> = Some(Vec::new()), 0..;
    }

    /// The response to [`DescribeDelegationTokenRequest`].
    pub struct DescribeDelegationTokenResponse, versions 1..=3, flexible 2 {
        error_code: i16 = 0, 0..;
        tokens: Vec<DescribedDelegationToken> = Vec::new(), 0..;
        throttle_time_ms: i32 = 0, 0..;
    }

    /// Part of [`DescribeDelegationTokenResponse`].
    pub struct DescribedDelegationToken, versions 1..=3, flexible 2 {
        principal_type: String = String::new(), 0..;
        principal_name: String = String::new(), 0..;
        token_requester_principal_type: String = String::new(), 3..;
        token_requester_principal_name: String = String::new(), 3..;
        issue_timestamp: i64 = 0, 0..;
        expiry_timestamp: i64 = 0, 0..;
        max_timestamp: i64 = 0, 0..;
        token_id: String = String::new(), 0..;
        hmac: Secret = Secret::default(), 0..;
        renewers: Vec<TokenPrincipal> = Vec::new(), 0..;
    }
}
