//! Watches and disturbs the frames of a client.
#![allow(missing_docs, reason = "the simulator is the main user of this module")]

use std::fmt::Debug;

use bytes::Bytes;

/// Sees each frame of one connection at the moment at which it is written, without its size.
pub trait Tap: Debug + Send {
    fn on_request(&mut self, frame: Bytes) -> Verdict;

    fn on_response(&mut self, frame: Bytes) -> Verdict;
}

/// What the network does with a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    /// The frame arrives, and then the connection breaks.
    PassAndReset,
    /// The connection breaks before the frame arrives.
    Lose,
    /// This request and all later ones arrive only after the client has closed the connection.
    Hold,
}
