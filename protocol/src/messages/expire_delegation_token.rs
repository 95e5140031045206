//! ExpireDelegationToken (API key 40; KIP-48).

use crate::codec::{Secret, message};

message! {
    /// Ends the life of a delegation token.
    pub struct ExpireDelegationTokenRequest, versions 1..=2, flexible 2 {
        hmac: Secret = Secret::default(), 0..;
        expiry_time_period_ms: i64 = 0, 0..;
    }

    /// The response to [`ExpireDelegationTokenRequest`].
    pub struct ExpireDelegationTokenResponse, versions 1..=2, flexible 2 {
        error_code: i16 = 0, 0..;
        expiry_timestamp_ms: i64 = 0, 0..;
        throttle_time_ms: i32 = 0, 0..;
    }
}
