//! The first request of a connection between brokers, and its checks.
//!
//! Both sides check the other: the listener rejects unknown brokers, and the dialing broker detects
//! an address that belongs to another broker. This module only checks; `service` and `link` send
//! and receive.

use thiserror::Error;
use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{PeerHelloRequest, PeerHelloResponse};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId};
use varve_sabotage::{self as sabotage, Sabotage};

use super::addresses::internal_address;
use super::frames::supported_apis;
use super::identity::{Lane, LocalIdentity, LogExtent};

/// The broker at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    pub broker: BrokerId,
    pub incarnation: IncarnationId,
    pub directory: DirectoryId,
    /// The broker epoch at the time of the connection, if the broker was registered.
    pub epoch: Option<BrokerEpoch>,
    /// What the connection is for.
    pub lane: Lane,
}

/// Why the broker at the other end was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HelloError {
    /// It belongs to another cluster.
    #[error(
        "broker {broker} belongs to cluster {theirs}, but this broker to cluster {ours}; check \
         cluster.voters and the data directories of both"
    )]
    OtherCluster { broker: BrokerId, theirs: String, ours: String },
    /// It has the number of this broker, or of another running one.
    #[error(
        "two processes have the same node.id {0}. If one of them is a new broker, give it another \
         node.id and an empty data directory. Otherwise keep the data, and start the broker again \
         when its previous process has ended"
    )]
    SameId(BrokerId),
    /// Usually the broker has restarted, and a later attempt succeeds.
    #[error("the previous process of this broker is still connected")]
    StillConnected,
    #[error(
        "broker {0} uses a copy of broker {1}'s data directory; give the new broker an empty data \
         directory"
    )]
    CopiedDirectory(BrokerId, BrokerId),
    /// The cluster has continued without it.
    #[error(
        "broker {0} was decommissioned, or the cluster was recovered without it, so its data directory \
         can never be used again. If a recovery has omitted it by mistake, stop all brokers, and run varve \
         recover plan with all of them. Otherwise, to add it again, start it with an empty data directory"
    )]
    LostDirectory(BrokerId),
    /// A later process with another data directory has served under its ID.
    #[error(
        "broker {0} was replaced by one with another data directory, and must stay stopped. To use this \
         directory again, stop the other broker, and run varve storage mark-restored"
    )]
    Replaced(BrokerId),
    /// It has been registered again since.
    #[error("broker {broker} has the stale broker epoch {theirs}, the current one is {registered}")]
    StaleEpoch {
        broker: BrokerId,
        /// The epoch that it reports.
        theirs: BrokerEpoch,
        /// The epoch in the metadata.
        registered: BrokerEpoch,
    },
    /// There is no cluster yet, and the two disagree about its first voters.
    #[error(
        "broker {broker} has the voters {theirs:?}, but this broker has {ours:?}, and neither has \
         joined a cluster yet; to create a new cluster, give all brokers the same cluster.voters"
    )]
    OtherVoters {
        broker: BrokerId,
        /// The voters that it knows.
        theirs: Vec<i32>,
        /// Those that this broker knows.
        ours: Vec<i32>,
    },
    /// Its number is invalid, or it asks for an unknown lane.
    #[error("invalid broker handshake: broker id {broker}, connection type {lane}")]
    Malformed {
        /// The number that it reports.
        broker: i32,
        /// The lane that it asks for.
        lane: i8,
    },
    /// It has sent a version of the hello that this release does not know.
    #[error("unsupported version {0} of the broker handshake")]
    UnsupportedVersion(i16),
    /// One of its first voters has a negative ID.
    #[error("invalid broker handshake: invalid voter {0}")]
    InvalidVoter(BrokerId),
    /// An address belongs to another broker.
    #[error(
        "the address of broker {expected} leads to broker {found}; correct cluster.voters, the \
         advertised address or its DNS record"
    )]
    OtherBroker {
        /// The broker that was expected.
        expected: BrokerId,
        /// The broker that responded.
        found: BrokerId,
    },
    /// Its certificate does not belong to the broker number that it reports.
    #[error(
        "the certificate of broker {broker} does not have the name {name}; give every broker its \
         own certificate, with the name from listeners.internal.tls.peer_name"
    )]
    OtherCertificate {
        /// The number that it reports.
        broker: BrokerId,
        /// The missing name.
        name: String,
    },
    /// One of the two does not trust the other's certificate.
    #[error("TLS certificate verification with broker {broker} failed: {reason}")]
    Untrusted {
        broker: BrokerId,
        /// The TLS error.
        reason: String,
    },
    /// The other side rejected this one.
    #[error("{0}")]
    ByPeer(String),
}

impl HelloError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::OtherCluster { .. } => ErrorCode::InconsistentClusterId,
            Self::UnsupportedVersion(_) => ErrorCode::UnsupportedVersion,
            Self::OtherVoters { .. } => ErrorCode::InvalidConfig,
            Self::SameId(_) | Self::CopiedDirectory(..) => ErrorCode::DuplicateBrokerRegistration,
            Self::LostDirectory(_) => ErrorCode::LogDirNotFound,
            Self::Replaced(_) => ErrorCode::FencedInstanceId,
            Self::StillConnected => ErrorCode::BrokerNotAvailable,
            Self::StaleEpoch { .. } => ErrorCode::StaleBrokerEpoch,
            Self::OtherCertificate { .. } | Self::Untrusted { .. } => {
                ErrorCode::ClusterAuthorizationFailed
            }
            Self::Malformed { .. }
            | Self::InvalidVoter(_)
            | Self::OtherBroker { .. }
            | Self::ByPeer(_) => ErrorCode::InvalidRequest,
        }
    }
}

impl LocalIdentity {
    /// Checks a broker that has connected to this one.
    ///
    /// # Errors
    /// [`HelloError`].
    pub fn check_hello(
        &self,
        image: &MetadataImage,
        log: &LogExtent,
        hello: &PeerHelloRequest,
    ) -> Result<PeerIdentity, HelloError> {
        let broker = BrokerId(hello.broker_id);
        let lane = Lane::from_code(hello.lane).filter(|_| hello.broker_id >= 0);
        let lane =
            lane.ok_or(HelloError::Malformed { broker: hello.broker_id, lane: hello.lane })?;
        let ours = self.cluster_id(image);
        if !ours.is_empty() && !hello.cluster_id.is_empty() && hello.cluster_id != ours {
            let theirs = hello.cluster_id.clone();
            let ours = ours.to_owned();
            return Err(HelloError::OtherCluster { broker, theirs, ours });
        }
        if image.is_lost(hello.directory_id) {
            return Err(HelloError::LostDirectory(broker));
        }
        let claim = Claim {
            broker,
            directory: hello.directory_id,
            epoch: hello.epoch,
            address: &hello.address,
            log_commit: hello.log_commit,
            is_restored: hello.is_restored,
            replaced_directories: &hello.replaced_directories,
        };
        if claim.is_replaced(image) {
            return Err(HelloError::Replaced(broker));
        }
        if broker == self.broker {
            return Err(HelloError::SameId(broker));
        }
        if hello.directory_id != DirectoryId::ZERO && hello.directory_id == self.directory_id {
            return Err(HelloError::CopiedDirectory(broker, self.broker));
        }
        let theirs = LogExtent::read(hello.log_last, hello.log_commit, &hello.first_voters);
        check_voters(broker, log, &theirs)?;
        let known = image.broker(broker);
        // If this broker's metadata has diverged, only a leader's messages can show that. But
        // replaced voters can elect a leader of their own, which this broker must not follow.
        let is_replaced =
            known.is_some_and(|broker| broker.replaced_directories.contains(&hello.directory_id));
        let needs_leader = log.is_leaderless && lane == Lane::Control && !is_replaced;
        if let Some((theirs, registered)) = hello.epoch.zip(known.map(|known| known.epoch))
            && theirs < registered
            && !needs_leader
        {
            return Err(HelloError::StaleEpoch { broker, theirs, registered });
        }
        Ok(PeerIdentity {
            broker,
            incarnation: hello.incarnation,
            directory: hello.directory_id,
            epoch: hello.epoch,
            lane,
        })
    }

    /// The response to a hello.
    #[must_use]
    pub fn respond(
        &self,
        image: &MetadataImage,
        log: &LogExtent,
        rejected: Option<&HelloError>,
    ) -> PeerHelloResponse {
        let (log_last, log_commit, first_voters) = log.numbers();
        PeerHelloResponse {
            error_code: rejected.map_or(0, |rejected| rejected.code().code()),
            error_message: rejected.map(ToString::to_string),
            cluster_id: self.cluster_id(image).to_owned(),
            broker_id: self.broker.0,
            incarnation: self.incarnation,
            log_last,
            log_commit,
            first_voters,
            known: Vec::new(),
            apis: supported_apis(),
            directory_id: self.directory_id,
            epoch: self.epoch(image),
            address: self.address.clone(),
            is_restored: log.is_restored,
            replaced_directories: self.replaced_directories(image),
        }
    }

    /// Checks the broker that responded to a hello to `expected`. Returns how far its log goes.
    ///
    /// # Errors
    /// [`HelloError`].
    pub fn check_response(
        &self,
        image: &MetadataImage,
        log: &LogExtent,
        expected: BrokerId,
        response: PeerHelloResponse,
    ) -> Result<LogExtent, HelloError> {
        let claim = Claim {
            broker: expected,
            directory: response.directory_id,
            epoch: response.epoch,
            address: &response.address,
            log_commit: response.log_commit,
            is_restored: response.is_restored,
            replaced_directories: &response.replaced_directories,
        };
        // The errors of such a process say nothing about this one.
        if claim.is_replaced(image) {
            return Err(HelloError::Replaced(expected));
        }
        if response.error_code == HelloError::StillConnected.code().code() {
            return Err(HelloError::StillConnected);
        }
        for own in [HelloError::LostDirectory(self.broker), HelloError::Replaced(self.broker)] {
            if response.error_code == own.code().code() {
                return Err(own);
            }
        }
        if response.error_code != 0 {
            let code = ErrorCode::from_code(response.error_code);
            let words = response.error_message.unwrap_or_else(|| code.message().to_owned());
            return Err(HelloError::ByPeer(words));
        }
        let found = BrokerId(response.broker_id);
        let ours = self.cluster_id(image);
        if !ours.is_empty() && !response.cluster_id.is_empty() && response.cluster_id != ours {
            let theirs = response.cluster_id;
            let ours = ours.to_owned();
            return Err(HelloError::OtherCluster { broker: found, theirs, ours });
        }
        if found != expected {
            return Err(HelloError::OtherBroker { expected, found });
        }
        let theirs =
            LogExtent::read(response.log_last, response.log_commit, &response.first_voters);
        check_voters(found, log, &theirs)?;
        Ok(theirs)
    }
}

impl PeerIdentity {
    /// Whether a process with another data directory has served since this one. A process without an epoch may
    /// still be the next one, because an operator can put the old disk back.
    #[must_use]
    pub fn has_successor(&self, image: &MetadataImage) -> bool {
        has_successor(image, self.broker, self.directory, self.epoch)
    }
}

/// What a process states about itself in a hello, or in its response.
struct Claim<'a> {
    broker: BrokerId,
    directory: DirectoryId,
    epoch: Option<BrokerEpoch>,
    address: &'a str,
    log_commit: i64,
    is_restored: bool,
    replaced_directories: &'a [DirectoryId],
}

impl Claim<'_> {
    /// A replaced directory returns only if an operator has put it back: at the address of its successor, or with
    /// the mark of a restored directory. Otherwise it is an old machine, and its successor may only be restarting.
    fn is_replaced(&self, image: &MetadataImage) -> bool {
        let Some(successor) = image.broker(self.broker) else { return false };
        if self.epoch.is_some() && has_successor(image, self.broker, self.directory, self.epoch) {
            return true;
        }
        let is_put_back = self.is_restored
            || internal_address(&successor.endpoints).is_none_or(|address| address == self.address);
        // If its metadata has the successor, it was put back earlier, and `image` is out of date.
        let has_returned = match self.epoch {
            Some(_) => self.replaced_directories.contains(&successor.directory),
            // It may not have applied its log yet. An epoch is the index of its registration.
            None => self.log_commit >= successor.epoch.0,
        };
        has_successor(image, self.broker, self.directory, None) && !is_put_back && !has_returned
    }
}

/// A registration alone shows nothing, because that of an earlier process can arrive late.
fn has_successor(
    image: &MetadataImage,
    broker: BrokerId,
    directory: DirectoryId,
    epoch: Option<BrokerEpoch>,
) -> bool {
    image.broker(broker).is_some_and(|known| {
        let has_served = match epoch {
            Some(_) => epoch < known.unfenced_epoch,
            None => known.unfenced_epoch == Some(known.epoch),
        };
        has_served
            && known.replaced_directories.contains(&directory)
            && !sabotage::is_on(Sabotage::AcceptReplacedProcess)
    })
}

/// Brokers that create a cluster must agree on its voters. A broker that joins an existing cluster
/// adopts that cluster's voters, whatever its own file contains.
fn check_voters(broker: BrokerId, ours: &LogExtent, theirs: &LogExtent) -> Result<(), HelloError> {
    if let Some(voter) = theirs.first_voters.iter().find(|voter| voter.0 < 0) {
        return Err(HelloError::InvalidVoter(*voter));
    }
    let is_new = ours.commit == 0 && theirs.commit == 0;
    let ours = &ours.first_voters;
    let theirs = &theirs.first_voters;
    if !is_new || ours.is_empty() || theirs.is_empty() || ours == theirs {
        return Ok(());
    }
    let ids = |voters: &[BrokerId]| voters.iter().map(|voter| voter.0).collect();
    Err(HelloError::OtherVoters { broker, theirs: ids(theirs), ours: ids(ours) })
}
