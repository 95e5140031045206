//! RenewDelegationToken (API key 39; KIP-48).

use crate::codec::{Secret, message};

message! {
    /// Extends the life of a delegation token.
    pub struct RenewDelegationTokenRequest, versions 1..=2, flexible 2 {
        hmac: Secret = Secret::default(), 0..;
        renew_period_ms: i64 = 0, 0..;
    }

    /// The response to [`RenewDelegationTokenRequest`].
    pub struct RenewDelegationTokenResponse, versions 1..=2, flexible 2 {
        error_code: i16 = 0, 0..;
        expiry_timestamp_ms: i64 = 0, 0..;
        throttle_time_ms: i32 = 0, 0..;
    }
}
