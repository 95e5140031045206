//! QuorumMessages (API key 30001, varve's own). Messages of the metadata quorum. This crate treats
//! their content as opaque bytes.

use bytes::Bytes;

use crate::codec::message;

message! {
    /// Sends messages from one broker's quorum to another's. There is no response.
    pub struct QuorumMessagesRequest, versions 0..=0, flexible 0 {
        from: i32 = -1, 0..;
        messages: Vec<Bytes> = Vec::new(), 0..;
    }
}

message! {
    /// Never sent: [`QuorumMessagesRequest`] has no response.
    pub struct QuorumMessagesResponse, versions 0..=0, flexible 0 {}
}
