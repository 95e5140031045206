//! BrokerHeartbeat (API key 63). A broker reports to the controller that it is alive (KIP-631).
//!
//! Only brokers send this request.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, DirectoryId};

message! {
    /// Reports that a broker is alive, and whether it wants to be fenced or to shut down.
    pub struct BrokerHeartbeatRequest, versions 0..=1, flexible 0 {
        broker_id: i32 = 0, 0..;
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        current_metadata_offset: i64 = 0, 0..;
        want_fence: bool = false, 0..;
        want_shut_down: bool = false, 0..;
    } tagged {
        0 => offline_log_dirs: Vec<DirectoryId> = Vec::new(), 1..;
        // varve's own: the wall clock of the sender.
        10001 => wall_ms: i64 = -1, 0..;
    }
}

message! {
    /// The response to [`BrokerHeartbeatRequest`].
    pub struct BrokerHeartbeatResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        is_caught_up: bool = false, 0..;
        is_fenced: bool = true, 0..;
        should_shut_down: bool = false, 0..;
    } tagged {
        // varve's own: the time on which a majority of the brokers agrees; -1 if there is none.
        10001 => cluster_time_ms: i64 = -1, 0..;
    }
}
