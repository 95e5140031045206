//! What a broker knows about a connection from another broker.

use std::sync::Arc;

use varve_net::listener::PeerCertificate;
use varve_net::peers::PeerIdentity;
use varve_partition::replica_fetch::LeaderSession;

/// The state of a connection.
#[derive(Debug, Default)]
pub(crate) struct PeerSession {
    pub(super) peer: Option<PeerIdentity>,
    /// Whether the peer's data directory was an old one at the last check.
    pub(super) had_successor: bool,
    /// Its hello was rejected.
    pub(super) is_rejected: bool,
    /// Its number among the peer's connections for forwarded requests.
    pub(super) forward_connection: Option<u64>,
    pub(super) certificate: PeerCertificate,
    pub(super) fetches: Arc<LeaderSession>,
}
