//! How this broker identifies itself to other brokers.

use varve_metadata::MetadataImage;
use varve_protocol::messages::PeerHelloRequest;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId};
use varve_protocol::wire::ApiKey;

/// The purpose of a connection between brokers. Responses of a lane keep the order of its requests,
/// so slow requests have lanes of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Quorum messages, heartbeats, registration, in-sync changes.
    Control,
    /// Records, for one leader and one shard of the follower.
    Fetch,
    /// Clients' requests for the controller.
    Forward,
    /// No requests. It closes when the process at the other end dies.
    Watch,
    /// Requests to transaction coordinators.
    Transactions,
    /// Markers from transaction coordinators. They wait for replicas.
    Markers,
    /// Pings, which must wait for nothing but the network.
    Pings,
    /// Requests of one caller. A broker has any number of these connections to another one.
    Private,
}

impl Lane {
    /// The size of a budget for the lanes with [`Self::uses_control_budget`]. It fits 2,000 small
    /// requests. A larger snapshot is received alone.
    pub const CONTROL_BYTES_MAX: u64 = 8 << 20;

    /// Whether its frames have a separate memory budget. Requests on the other lanes hold memory
    /// while they wait for new metadata, so metadata must not wait for that memory.
    #[must_use]
    pub fn uses_control_budget(self) -> bool {
        matches!(self, Lane::Control | Lane::Pings)
    }

    /// Its number on the wire.
    #[must_use]
    pub fn code(self) -> i8 {
        match self {
            Lane::Control => 0,
            Lane::Fetch => 1,
            Lane::Forward => 2,
            Lane::Watch => 3,
            Lane::Transactions => 4,
            Lane::Markers => 5,
            Lane::Pings => 6,
            Lane::Private => 7,
        }
    }

    #[must_use]
    pub fn from_code(code: i8) -> Option<Lane> {
        let lanes = [
            Lane::Control,
            Lane::Fetch,
            Lane::Forward,
            Lane::Watch,
            Lane::Transactions,
            Lane::Markers,
            Lane::Pings,
            Lane::Private,
        ];
        lanes.into_iter().find(|lane| lane.code() == code)
    }

    /// The lane for requests of an API to other brokers.
    #[must_use]
    pub fn of(api: ApiKey) -> Lane {
        match api {
            ApiKey::Forward | ApiKey::CommitRemoteLogs | ApiKey::AlterHistory => Lane::Forward,
            ApiKey::AddPartitionsToTxn => Lane::Transactions,
            ApiKey::WriteTxnMarkers => Lane::Markers,
            ApiKey::Ping => Lane::Pings,
            _ => Lane::Control,
        }
    }
}

/// How far a broker's metadata log goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogExtent {
    /// The last entry.
    pub last: u64,
    /// The last one that is known to be committed.
    pub commit: u64,
    /// The voters at its first entry.
    pub first_voters: Vec<BrokerId>,
    /// The broker follows no leader, so the cluster may have other metadata. Not part of a hello.
    pub is_leaderless: bool,
    /// The own log is marked as restored, and has not caught up yet.
    pub is_restored: bool,
}

impl LogExtent {
    pub fn read(last: i64, commit: i64, first_voters: &[i32]) -> LogExtent {
        LogExtent {
            last: u64::try_from(last).unwrap_or(0),
            commit: u64::try_from(commit).unwrap_or(0),
            first_voters: first_voters.iter().map(|id| BrokerId(*id)).collect(),
            is_leaderless: false,
            is_restored: false,
        }
    }

    pub(super) fn numbers(&self) -> (i64, i64, Vec<i32>) {
        let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let voters = self.first_voters.iter().map(|voter| voter.0).collect();
        (number(self.last), number(self.commit), voters)
    }
}

/// The identity of this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    pub broker: BrokerId,
    pub incarnation: IncarnationId,
    /// The id of its data directory.
    pub directory_id: DirectoryId,
    /// The cluster id from the configuration file or the data directory, used until the metadata
    /// contains one.
    pub cluster_id: Option<String>,
    /// The `host:port` at which other brokers reach it; empty if it is not to be reported.
    pub address: String,
}

impl LocalIdentity {
    /// The cluster's id; empty while it is unknown.
    #[must_use]
    pub fn cluster_id<'a>(&'a self, image: &'a MetadataImage) -> &'a str {
        match image.cluster_id() {
            "" => self.cluster_id.as_deref().unwrap_or_default(),
            known => known,
        }
    }

    /// The epoch with which this process is registered. `None` before that.
    #[must_use]
    pub fn epoch(&self, image: &MetadataImage) -> Option<BrokerEpoch> {
        let registered = image.broker(self.broker);
        let own = registered.filter(|broker| broker.incarnation == self.incarnation);
        own.map(|broker| broker.epoch)
    }

    /// The hello request of this broker.
    #[must_use]
    pub fn hello(&self, image: &MetadataImage, log: &LogExtent, lane: Lane) -> PeerHelloRequest {
        let (log_last, log_commit, first_voters) = log.numbers();
        PeerHelloRequest {
            cluster_id: self.cluster_id(image).to_owned(),
            broker_id: self.broker.0,
            incarnation: self.incarnation,
            directory_id: self.directory_id,
            epoch: self.epoch(image),
            lane: lane.code(),
            address: self.address.clone(),
            log_last,
            log_commit,
            first_voters,
            is_restored: log.is_restored,
            replaced_directories: self.replaced_directories(image),
        }
    }

    pub(super) fn replaced_directories(&self, image: &MetadataImage) -> Vec<DirectoryId> {
        image.broker(self.broker).map(|own| own.replaced_directories.clone()).unwrap_or_default()
    }
}
