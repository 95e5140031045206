//! InitProducerId (API key 22). Assigns a producer id and epoch (KIP-98).

use crate::codec::message;

message! {
    /// Assigns a producer id and epoch (KIP-98).
    pub struct InitProducerIdRequest, versions 0..=5, flexible 2 {
        transactional_id: Option<String> = Some(Default::default()), 0..;
        transaction_timeout_ms: i32 = 0, 0..;
        producer_id: i64 = -1, 3..;
        producer_epoch: i16 = -1, 3..;
    } tagged {
        // varve's own: the sender is no producer, and only fences the present one.
        10000 => is_fencing: bool = false, 2..;
    }
}

message! {
    /// The response to [`InitProducerIdRequest`].
    pub struct InitProducerIdResponse, versions 0..=5, flexible 2 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        producer_id: i64 = -1, 0..;
        producer_epoch: i16 = 0, 0..;
    }
}
