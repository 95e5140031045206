//! The response type of requests that have no response.

use crate::codec::message;

message! {
    /// The response type of a one-way request. It is never sent.
    pub struct NoResponse, versions 0..=0, flexible 0 {
    }
}
