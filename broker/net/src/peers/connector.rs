//! The transport between brokers. The configuration selects one for the whole cluster.

use std::net::SocketAddr;

use varve_protocol::vocabulary::BrokerId;

use super::dial_error::DialError;
use super::link_context::LinkContext;
use super::quic::QuicLinks;
use super::trust::PeerTrust;
use super::wire::{Halves, connect, over_tls, plain};

/// How brokers talk to each other.
#[derive(Clone, Debug, Default)]
pub enum PeerTransport {
    /// TCP without encryption.
    #[default]
    Tcp,
    /// TLS over TCP with certificates on both sides.
    Tls(PeerTrust),
    /// QUIC with certificates on both sides.
    Quic(PeerTrust),
}

impl PeerTransport {
    /// The certificate checks; none without TLS.
    pub fn trust(&self) -> Option<&PeerTrust> {
        match self {
            PeerTransport::Tcp => None,
            PeerTransport::Tls(trust) | PeerTransport::Quic(trust) => Some(trust),
        }
    }

    /// Its name in logs.
    pub const fn name(&self) -> &'static str {
        match self {
            PeerTransport::Tcp => "tcp",
            PeerTransport::Tls(_) => "tls",
            PeerTransport::Quic(_) => "quic",
        }
    }
}

/// Opens connections to other brokers.
#[derive(Debug)]
pub(super) enum PeerConnector {
    Tcp,
    Tls(PeerTrust),
    Quic(PeerTrust, QuicLinks),
}

impl From<PeerTransport> for PeerConnector {
    fn from(transport: PeerTransport) -> PeerConnector {
        match transport {
            PeerTransport::Tcp => PeerConnector::Tcp,
            PeerTransport::Tls(trust) => PeerConnector::Tls(trust),
            PeerTransport::Quic(trust) => {
                let links = QuicLinks::new(&trust);
                PeerConnector::Quic(trust, links)
            }
        }
    }
}

impl PeerConnector {
    /// Opens a connection, before any hello.
    pub(super) async fn open(
        &self,
        shared: &LinkContext,
        peer: BrokerId,
        address: SocketAddr,
    ) -> Result<Halves, DialError> {
        match self {
            PeerConnector::Tcp => Ok(plain(connect(address).await?)),
            PeerConnector::Tls(trust) => over_tls(trust, peer, connect(address).await?).await,
            PeerConnector::Quic(trust, links) => links.open(shared, trust, peer, address).await,
        }
    }
}
