//! Passes events of the connections between brokers to the metadata.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use varve_cluster::metadata_log::store::mark_replaced;
use varve_cluster::metadata_log::{MetadataHandle, QuorumTransport};
use varve_metadata::MetadataImage;
use varve_net::peers::{HelloError, LogExtent, PeerHost, PeerIdentity, Peers};
use varve_protocol::vocabulary::{BrokerId, IncarnationId};
use varve_runtime::with_environment;
use varve_storage::AnyDisk;

/// Sends quorum messages once there are connections.
#[derive(Debug, Default)]
pub(crate) struct PeersTransport(pub(super) OnceLock<Arc<Peers>>);

impl QuorumTransport for PeersTransport {
    fn send(&self, to: BrokerId, messages: Vec<Bytes>) {
        if let Some(peers) = self.0.get() {
            peers.send_quorum(to, messages);
        }
    }
}

/// Receives the events of the connections.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) metadata: MetadataHandle,
    pub(super) disk: AnyDisk,
    /// Set once they exist. Weak, because they own this host.
    pub(super) peers: OnceLock<Weak<Peers>>,
}

impl Host {
    fn peers(&self) -> Option<Arc<Peers>> {
        self.peers.get()?.upgrade()
    }
}

impl PeerHost for Host {
    fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    fn on_peer_lost(&self, broker: BrokerId, incarnation: IncarnationId) {
        self.metadata.on_peer_lost(broker, incarnation);
    }

    fn on_quorum_messages(&self, from: BrokerId, messages: Vec<Bytes>) {
        self.metadata.on_quorum_messages(from, messages);
    }

    fn log(&self) -> LogExtent {
        self.metadata.log_extent()
    }

    fn on_peer_log(&self, broker: BrokerId, log: LogExtent) {
        self.metadata.on_peer_log(broker, log);
    }

    fn on_directory_lost(&self, reason: &HelloError) {
        tracing::error!(%reason, "exiting");
        // A supervisor would start it again, and it would take over during the next restart of its successor.
        if matches!(reason, HelloError::Replaced(_))
            && let Err(error) = mark_replaced(&self.disk)
        {
            tracing::error!(%error, "failed to mark the data directory as replaced");
        }
        with_environment(|environment| environment.exit());
    }

    fn on_peer_address(&self, broker: BrokerId, address: &str) {
        if let Some(peers) = self.peers() {
            peers.on_confirmed_address(broker, address);
        }
    }

    fn on_reported_address(&self, broker: BrokerId, address: &str) {
        if let Some(peers) = self.peers() {
            peers.on_reported_address(broker, address);
        }
    }

    fn learned_addresses(&self) -> Vec<(BrokerId, String)> {
        self.peers().map(|peers| peers.learned_addresses()).unwrap_or_default()
    }

    fn check_incarnation(&self, peer: &PeerIdentity) -> Result<(), HelloError> {
        self.peers().map_or(Ok(()), |peers| peers.check_incarnation(peer))
    }
}
