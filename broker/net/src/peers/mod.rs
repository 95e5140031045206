//! Connections to other brokers. Followers open their own for fetching.
//!
//! - `hello`: the first request of a connection, checked on both sides; `identity`: what it says about a broker.
//! - `trust`: the certificates of both sides. `connector`: the transport. `wire`: a connection; `quic`: several
//!   streams on one connection.
//! - `dial`: opens a connection at one of several addresses; `addresses`: where other brokers may listen.
//! - `link`: one persistent connection to one peer; `reconnect`: when it connects again, and when the peer's
//!   process has died. `pool`: all links.
//!
//! ```text
//! Peers ─► link (control lane) ─► quorum messages, heartbeats, ISR changes
//!      ├─► link (forward lane) ─► clients' requests for the controller
//!      ├─► link (transactions lane) ─► requests to transaction coordinators
//!      └─► link (markers lane) ─► markers that end transactions
//! replica::Fetcher ─► a connection for each leader and shard (fetch lane)
//! ```
//!
//! A connection belongs to the broker that opened it. Later requests on it cannot be on behalf of another broker.

mod addresses;
mod connector;
mod dial;
mod dial_error;
mod error;
mod frames;
mod hello;
mod hello_exchange;
mod host;
mod identity;
mod link;
mod link_context;
mod pool;
mod quic;
mod reconnect;
mod trust;
mod wire;

pub use addresses::internal_address;
pub use connector::PeerTransport;
pub use dial::{Dialer, FailedDial, Reached};
pub use dial_error::DialError;
pub use error::PeerError;
pub use frames::PeerVersions;
pub use hello::{HelloError, PeerIdentity};
pub use hello_exchange::Dialed;
pub use host::PeerHost;
pub use identity::{Lane, LocalIdentity, LogExtent};
pub use pool::{Peers, PeersOptions, PrivateLink};
pub use quic::STREAMS_MAX as QUIC_STREAMS_MAX;
pub use reconnect::Reconnect;
pub use trust::{PeerTrust, check_certificate};
pub use wire::{PeerConnection, PeerIncoming, PeerOutgoing};

/// The name of the listener for other brokers.
pub const INTERNAL_LISTENER: &str = "internal";
