//! A broker in the metadata image.

use varve_protocol::codec::{NEVER, message};
use varve_protocol::condition::BrokerFault;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId, TimestampMs};

use crate::broker_intent::BrokerIntent;

message! {
    /// A registered broker, and the record of its registration.
    #[derive(Eq)]
    pub struct BrokerImage, versions 0..=0, flexible NEVER {
        id: BrokerId = BrokerId(-1), 0..;
        /// Of the run of its process that registered.
        incarnation: IncarnationId = IncarnationId::ZERO, 0..;
        /// Of its registration; grows in the whole cluster.
        epoch: BrokerEpoch = BrokerEpoch(0), 0..;
        /// The last epoch in which it was unfenced. A broker stores its epoch with its logs
        /// before that, so logs with a lower epoch are new or an old copy.
        unfenced_epoch: Option<BrokerEpoch> = None, 0..;
        /// Its failure domain.
        rack: Option<String> = None, 0..;
        endpoints: Vec<Endpoint> = Vec::new(), 0..;
        /// The id of its data directory.
        directory: DirectoryId = DirectoryId::ZERO, 0..;
        /// The other directories with which it has registered. Their processes may still exist.
        replaced_directories: Vec<DirectoryId> = Vec::new(), 0..;
        /// Whether it is fenced: it leads no partition, and is in sync only where it has the only
        /// replica.
        is_fenced: bool = false, 0..;
        /// Whether it is shutting down. Until its next registration it is no candidate for
        /// leadership or for an in-sync set.
        in_controlled_shutdown: bool = false, 0..;
        /// Whether it is in maintenance: it stays in sync, but leads only partitions that no other
        /// broker can lead. Maintenance continues after a restart of the broker.
        in_maintenance: bool = false, 0..;
        /// Set while the broker is ejected: it leads only partitions that no other broker can lead,
        /// and is in sync only where the minimum needs it. A restart ends this.
        ejected_for: Option<BrokerFault> = None, 0..;
        /// The name of its release, such as "0.1.0".
        release: String = String::new(), 0..;
        /// The highest cluster version that its release supports.
        newest_version: ClusterVersion = ClusterVersion::FIRST, 0..;
        /// It continues after a restart of the broker.
        intent: BrokerIntent = BrokerIntent::Serve, 0..;
        /// A restart ends it.
        stop_permit: Option<StopPermit> = None, 0..;
    }

    /// Allows an operator to stop a broker. Later permits treat that broker as down.
    #[derive(Copy, Eq)]
    pub struct StopPermit, versions 0..=0, flexible NEVER {
        /// By the controller's clock. It tells a renewed permit from the earlier one.
        granted_at: TimestampMs = TimestampMs(0), 0..;
    }
}

impl BrokerImage {
    /// Whether it is decommissioned, and has stopped or cannot learn that it should.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let is_stuck =
            matches!(self.ejected_for, Some(BrokerFault::HungDisk | BrokerFault::FailedDisk));
        self.intent == BrokerIntent::Decommission && (self.is_fenced || is_stuck)
    }

    /// Whether it can be made a leader, or a member of an in-sync set.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_fenced && !self.in_controlled_shutdown
    }

    /// Whether nothing speaks against giving it leaderships.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_active() && !self.in_maintenance && self.ejected_for.is_none()
    }

    /// Whether leaders treat its replicas as they treat those of `other`.
    pub(crate) fn is_same_for_leaders(&self, other: &Self) -> bool {
        self.rack == other.rack && self.ejected_for.is_some() == other.ejected_for.is_some()
    }

    /// The address that a client of the listener called `listener` is to use.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.listener == listener)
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
