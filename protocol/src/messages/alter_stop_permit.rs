//! AlterStopPermit (API key 31002, varve's own). Requests or returns the permit to stop a broker.

use crate::codec::message;

message! {
    /// A second request for a permit renews it.
    pub struct AlterStopPermitRequest, versions 0..=0, flexible 0 {
        broker_id: i32 = -1, 0..;
        /// False to return the permit.
        is_wanted: bool = true, 0..;
    }

    /// The response to [`AlterStopPermitRequest`].
    pub struct AlterStopPermitResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// Why the permit is denied. Empty if it is granted.
        reasons: Vec<String> = Vec::new(), 0..;
    }
}
