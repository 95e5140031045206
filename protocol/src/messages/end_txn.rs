//! EndTxn (API key 26). Commits or aborts a transaction (KIP-98).
//!
//! From version 5, each transaction has its own producer epoch, and the response contains the next
//! one (KIP-890).

use crate::codec::message;

message! {
    /// Commits or aborts a transaction (KIP-98).
    pub struct EndTxnRequest, versions 0..=5, flexible 3 {
        transactional_id: String = String::new(), 0..;
        producer_id: i64 = 0, 0..;
        producer_epoch: i16 = 0, 0..;
        committed: bool = false, 0..;
    }
}

message! {
    /// The response to [`EndTxnRequest`].
    pub struct EndTxnResponse, versions 0..=5, flexible 3 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        producer_id: i64 = -1, 5..;
        producer_epoch: i16 = -1, 5..;
    }
}
