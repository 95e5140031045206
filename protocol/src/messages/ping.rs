//! Ping (API key 30005, varve's own). Measures whether another broker responds in time.

use crate::codec::message;

message! {
    /// The receiver responds at once, and does not use its disk.
    pub struct PingRequest, versions 0..=0, flexible 0 {}

    /// The response to [`PingRequest`].
    pub struct PingResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
    }
}
