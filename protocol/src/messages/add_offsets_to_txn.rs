//! AddOffsetsToTxn (API key 25). Adds the offsets of a group to a transaction (KIP-98).

use crate::codec::message;

message! {
    /// Adds the offsets of a group to a transaction (KIP-98).
    pub struct AddOffsetsToTxnRequest, versions 0..=4, flexible 3 {
        transactional_id: String = String::new(), 0..;
        producer_id: i64 = 0, 0..;
        producer_epoch: i16 = 0, 0..;
        group_id: String = String::new(), 0..;
    }
}

message! {
    /// The response to [`AddOffsetsToTxnRequest`].
    pub struct AddOffsetsToTxnResponse, versions 0..=4, flexible 3 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
    }
}
