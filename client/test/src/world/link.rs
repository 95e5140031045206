//! The connection of a client to a broker, and its frames.

use std::collections::VecDeque;

use bytes::Bytes;

/// A connection's number.
pub(crate) type LinkId = u64;

/// The key of Produce requests, with which frames begin.
const PRODUCE: [u8; 2] = [0, 0];

/// An event at the client.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    Accepted,
    Refused,
    /// A response, with its size prefix.
    Bytes(Bytes),
    Closed,
}

#[derive(Debug)]
pub(super) enum LinkEvent {
    /// A client connects.
    Connect(LinkId),
    /// It sends a request.
    Frame(LinkId, Bytes),
    /// It has closed its end.
    Close(LinkId),
    /// Something arrives at the client.
    Deliver(LinkId, ConnectionEvent),
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) machine: usize,
    /// The run of the machine's process that accepted the connection.
    pub(super) run: u64,
    pub(super) is_open: bool,
    /// The machine has lost its power, so the client is not notified.
    pub(super) is_silent: bool,
    /// The arrival of the last frame in each direction.
    pub(super) arrives_us: u64,
    pub(super) delivered_us: u64,
    /// The requests, in the order of their arrival, which is also the order of the responses.
    pub(super) asked: VecDeque<RequestState>,
}

#[derive(Debug)]
pub(super) enum RequestState {
    Waiting(Bytes),
    Begun {
        request: u64,
        allows_next: bool,
    },
    /// None with `acks=0`.
    Done {
        answer: Option<Bytes>,
        allows_next: bool,
    },
}

impl RequestState {
    /// Whether the next Produce request can be processed before this one is answered.
    pub(super) fn allows_next(&self) -> bool {
        match self {
            Self::Waiting(frame) => frame.starts_with(&PRODUCE),
            Self::Begun { allows_next, .. } | Self::Done { allows_next, .. } => *allows_next,
        }
    }
}
