//! A broker in the metadata image.

use varve_protocol::codec::{NEVER, message};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId};

/// A registered broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerImage {
    pub id: BrokerId,
    /// Of the run of its process that registered.
    pub incarnation: IncarnationId,
    /// Of its registration; grows in the whole cluster.
    pub epoch: BrokerEpoch,
    /// The last epoch in which it was unfenced. A broker stores its epoch with its logs
    /// before that, so logs with a lower epoch are new or an old copy.
    pub unfenced_epoch: Option<BrokerEpoch>,
    /// Its failure domain.
    pub rack: Option<String>,
    pub endpoints: Vec<Endpoint>,
    /// The id of its data directory.
    pub directory: DirectoryId,
    /// The other directories with which it has registered. Their processes may still exist.
    pub replaced_directories: Vec<DirectoryId>,
    /// Whether it is fenced: it leads no partition, and is in sync only where it has the only
    /// replica.
    pub is_fenced: bool,
    /// Whether it is shutting down. Until its next registration it is no candidate for
    /// leadership or for an in-sync set.
    pub in_controlled_shutdown: bool,
    /// Whether it is in maintenance: it stays in sync, but leads only partitions that no other
    /// broker can lead. Maintenance continues after a restart of the broker.
    pub is_draining: bool,
}

impl BrokerImage {
    /// Whether it can be made a leader, or a member of an in-sync set.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_fenced && !self.in_controlled_shutdown
    }

    /// The address that a client of the listener called `listener` is to use; else the first.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        let named = self.endpoints.iter().find(|endpoint| endpoint.listener == listener);
        named.or_else(|| self.endpoints.first())
    }
}

message! {
    /// One advertised address.
    #[derive(Eq)]
    pub struct Endpoint, versions 0..=0, flexible NEVER {
        /// The listener's name. Clients that connect through this listener receive this address.
        listener: String = String::new(), 0..;
        /// A host name or address that clients can resolve.
        host: String = String::new(), 0..;
        port: u16 = 0, 0..;
    }
}
