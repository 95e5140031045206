//! What connections to other brokers need from this broker.

use std::sync::Arc;

use bytes::Bytes;
use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::{BrokerId, IncarnationId};

use super::hello::{HelloError, PeerIdentity};
use super::identity::LogExtent;

/// What the connections need from the broker, and the events that they report to it.
pub trait PeerHost: std::fmt::Debug + Send + Sync + 'static {
    fn image(&self) -> Arc<MetadataImage>;

    /// This process of a broker was connected, and has died. Its successor may already run elsewhere.
    fn on_peer_lost(&self, broker: BrokerId, incarnation: IncarnationId);

    /// Messages of another broker's quorum. Must not block.
    fn on_quorum_messages(&self, from: BrokerId, messages: Vec<Bytes>);

    /// How far this broker's metadata log goes.
    fn log(&self) -> LogExtent {
        LogExtent::default()
    }

    /// A broker has connected and reported how far its metadata log goes. Its quorum messages
    /// follow. Must not block.
    fn on_peer_log(&self, _: BrokerId, _: LogExtent) {}

    /// The cluster has continued without this broker's data directory. The process must end at once,
    /// or it could form the old cluster again with other lost brokers.
    fn on_directory_lost(&self, _: &HelloError) {}

    /// A broker has connected from, or was reached at, this address.
    fn on_peer_address(&self, _: BrokerId, _: &str) {}

    /// A connected broker reports the address of another one.
    fn on_reported_address(&self, _: BrokerId, _: &str) {}

    /// The latest address of each broker that was confirmed or reported.
    fn learned_addresses(&self) -> Vec<(BrokerId, String)> {
        Vec::new()
    }

    /// Checks that no other process with the peer's broker ID is connected.
    ///
    /// # Errors
    /// The reason for rejecting the peer.
    fn check_incarnation(&self, _: &PeerIdentity) -> Result<(), HelloError> {
        Ok(())
    }
}
