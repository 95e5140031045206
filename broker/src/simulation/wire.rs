//! The messages that a stepped broker receives, and its outputs.

use bytes::Bytes;
use varve_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnTransaction;
use varve_protocol::messages::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse,
    BrokerRegistrationRequest, BrokerRegistrationResponse, PeerHelloRequest, PeerHelloResponse,
    ReplicaFetchRequest, ReplicaFetchResponse, ReplicaProgressRequest, WriteTxnMarkersRequest,
};
use varve_protocol::vocabulary::{BrokerId, Offset};

use super::changes::ChangeOutcome;
use super::cluster_requests::ClusterResponse;
use super::coordinators::GroupResponse;
use super::options::Work;
use super::transactions::TransactionResponse;
use crate::controller::ChangeError;
use crate::coordinator::transactions::PartitionCodes;
use crate::shard::{DeleteRecordsError, ProduceError};

/// A connection between two brokers, identified by the number from the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Quorum messages, registrations, heartbeats, ISR changes and transactions.
    Control,
    /// Replicated records.
    Fetch,
}

/// An attempt to connect to a broker at one of its addresses. The simulator returns it with the
/// result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dial {
    /// The broker that should listen there.
    pub to: BrokerId,
    /// The purpose of the connection.
    pub lane: Lane,
    /// The address as `host:port`.
    pub address: String,
    /// Distinguishes the attempts of one dialer.
    pub(super) number: u64,
}

/// One frame between brokers. A connection keeps their order.
#[derive(Debug)]
pub enum Packet {
    /// The first frame of a connection. It identifies the broker that has dialed.
    Hello(PeerHelloRequest),
    /// The response to a hello.
    HelloResponse(PeerHelloResponse),
    /// Messages of the metadata quorum. They have no response.
    Quorum(Vec<Bytes>),
    /// A registration request.
    Register(u64, BrokerRegistrationRequest),
    /// The response to a registration.
    Registered(u64, BrokerRegistrationResponse),
    /// A heartbeat.
    Heartbeat(u64, BrokerHeartbeatRequest),
    /// The response to a heartbeat.
    HeartbeatResponse(u64, BrokerHeartbeatResponse),
    /// A request to change in-sync replicas.
    AlterPartition(u64, AlterPartitionRequest),
    /// The response to an ISR change.
    Altered(u64, AlterPartitionResponse),
    /// A fetch request from a follower.
    Fetch(u64, ReplicaFetchRequest),
    /// The response to a fetch request.
    Fetched(u64, ReplicaFetchResponse),
    /// The durable offsets of a follower. It has no response.
    Progress(ReplicaProgressRequest),
    /// Asks the coordinator of a transaction whether partitions belong to it.
    CheckPartitions(u64, AddPartitionsToTxnTransaction),
    /// Asks the leader of partitions to write the markers that end a transaction.
    WriteMarkers(u64, WriteTxnMarkersRequest),
    /// The response to both: a code for each partition.
    PartitionCodes(u64, PartitionCodes),
}

impl Packet {
    /// The name of the packet type.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Hello(..) => "hello",
            Self::HelloResponse(..) => "welcome",
            Self::Quorum(_) => "quorum",
            Self::Register(..) => "register",
            Self::Registered(..) => "registered",
            Self::Heartbeat(..) => "heartbeat",
            Self::HeartbeatResponse(..) => "heartbeat-response",
            Self::AlterPartition(..) => "alter-partition",
            Self::Altered(..) => "altered",
            Self::Fetch(..) => "fetch",
            Self::Fetched(..) => "fetched",
            Self::Progress(_) => "progress",
            Self::CheckPartitions(..) => "check-partitions",
            Self::WriteMarkers(..) => "write-markers",
            Self::PartitionCodes(..) => "partition-codes",
        }
    }
}

/// An action that a stepped broker requests from the simulator.
#[derive(Debug)]
pub enum Output {
    /// Connect to an address at which another broker may listen.
    Dial(Dial),
    /// Close a connection.
    Close(ConnectionId),
    /// Send a frame on a connection.
    Send(ConnectionId, Packet),
    /// Do work that takes time, by calling [`super::SimulatedBroker::run`].
    Work(Work),
    /// The result of a produced batch.
    Produced(u64, Result<Offset, ProduceError>),
    /// The result of a metadata change.
    Changed(u64, Result<ChangeOutcome, ChangeError>),
    /// The response to a request about the cluster.
    Answered(u64, ClusterResponse),
    /// The response of a group coordinator.
    Coordinated(u64, GroupResponse),
    /// The response to a transactional producer.
    Transaction(u64, TransactionResponse),
    /// The result of deleting records: the new log start offset.
    Deleted(u64, Result<Offset, DeleteRecordsError>),
}
