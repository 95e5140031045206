//! Connections to other brokers. [`crate::cluster`] uses them, and `replica` opens its own.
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
mod pool;
mod quic;
mod reconnect;
mod shared;
mod trust;
mod wire;

#[cfg(test)]
mod tests;

pub(crate) use addresses::internal_address;
pub use connector::PeerTransport;
#[cfg(test)]
use dial::dial;
pub(crate) use dial::{Dialer, dial_any};
pub(crate) use dial_error::DialError;
pub use error::PeerError;
pub(crate) use frames::{decode, encode};
pub use hello::{HelloRefused, PeerIdentity};
pub(crate) use hello_exchange::Dialed;
pub use host::PeerHost;
pub use identity::{Lane, LocalIdentity, LogExtent};
pub use pool::{Peers, PeersOptions};
pub(crate) use quic::STREAMS_MAX as QUIC_STREAMS_MAX;
pub(crate) use reconnect::Reconnect;
pub use trust::{ID_PLACEHOLDER, PeerFiles, PeerNames, PeerTrust, TrustError};
pub(crate) use wire::PeerOutgoing;

/// The name of the listener for other brokers.
pub const INTERNAL_LISTENER: &str = "internal";
