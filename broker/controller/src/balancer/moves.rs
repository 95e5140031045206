//! A planned change of the replicas of one partition, and why it cannot be planned.

use std::fmt;
use std::sync::Arc;

use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

/// New replicas for a partition, or a new order of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub partition: TopicIdPartition,
    pub topic: Arc<str>,
    /// The target replicas when the move was planned.
    pub from: Vec<BrokerId>,
    /// The preferred leader comes first.
    pub to: Vec<BrokerId>,
    /// The size of one replica.
    pub replica_bytes: u64,
    pub reason: MoveReason,
}

impl Move {
    /// The brokers that get a new replica.
    pub fn added(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    /// The bytes to copy.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.replica_bytes.saturating_mul(self.added().count() as u64)
    }
}

/// The most urgent reason comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    Gone(BrokerId),
    ReplicationFactor(usize),
    Drained(BrokerId),
    /// The disk of the target of a running move is full.
    Full(BrokerId),
    /// A broker that a user has chosen for a pinned partition is available again.
    Chosen,
    Racks,
    Bytes,
    Traffic,
    Replicas,
    Leaders,
}

impl MoveReason {
    /// Whether the move only improves the balance. Such moves leave pinned partitions alone.
    #[must_use]
    pub fn is_optional(self) -> bool {
        self >= Self::Racks
    }
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone(id) => write!(f, "broker {id} is gone"),
            Self::ReplicationFactor(factor) => write!(f, "replication factor {factor}"),
            Self::Drained(id) => write!(f, "broker {id} is drained"),
            Self::Full(id) => write!(f, "broker {id} has a full disk"),
            Self::Chosen => write!(f, "return to the brokers that a user has chosen"),
            Self::Racks => write!(f, "spread over more racks"),
            Self::Bytes => write!(f, "balance bytes"),
            Self::Traffic => write!(f, "balance traffic"),
            Self::Replicas => write!(f, "balance the number of replicas"),
            Self::Leaders => write!(f, "balance leaders"),
        }
    }
}

/// Why a partition cannot get a replica that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    #[error("it has no leader to copy from; see docs/tasks/recovery/leaderless-partition.md")]
    Leaderless,
    #[error(
        "no other broker can take a replica; add a broker, or lower the replication factor with \
         varve topic alter"
    )]
    NoBroker,
    #[error(
        "the brokers in the racks that it needs are down, sick or in maintenance, or have a permit \
         to stop; wait for them, or decommission them first"
    )]
    BrokersAway,
    #[error(
        "no other broker in the racks that it needs has enough free space; free space there, add a \
         broker, or decommission a full one first"
    )]
    NoSpace,
    #[error(
        "it would be in fewer racks than min.insync.domains; add a broker in another rack, or \
         lower that setting"
    )]
    BelowMinDomains,
}

/// A partition that cannot get a replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{topic}/{} cannot move: {obstacle}", partition.partition)]
pub struct Blocked {
    pub partition: TopicIdPartition,
    pub topic: Arc<str>,
    /// Why it should move.
    pub reason: MoveReason,
    pub obstacle: Obstacle,
}

/// What should move, by urgency.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub moves: Vec<Move>,
    pub blocked: Vec<Blocked>,
}
