//! The requests of transactional producers, and their responses.

use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{MonotonicMs, ProducerId};

use super::producer_identity::ProducerIdentity;

/// A request that can change the state of a transactional ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Init(Init),
    AddPartitions(AddPartitions),
    End(End),
}

impl Request {
    /// Who becomes the owner of a transactional ID that has none.
    pub(super) fn owner(&self) -> Owner {
        match self {
            Self::Init(init) => init.owner.clone(),
            Self::AddPartitions(add) => add.owner.clone(),
            Self::End(_) => Owner::Unknown,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Init {
    pub timeout_ms: i32,
    /// The present identity of a producer that wants to continue after an error (KIP-360). `None`
    /// for a new producer, which fences the former one.
    pub expected: Option<ProducerIdentity>,
    /// A new producer ID. Used if the transactional ID has none, or if its epochs are exhausted.
    pub fresh: ProducerId,
    pub owner: Owner,
}

/// Orders the connections of clients to one broker process, from the oldest to the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionOrder {
    pub opened_at: MonotonicMs,
    /// Increases with each connection.
    pub number: u64,
}

/// AddPartitionsToTxn and AddOffsetsToTxn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartitions {
    pub producer: ProducerIdentity,
    pub partitions: Vec<(String, i32)>,
    /// `None` if a broker adds them for the producer.
    pub connection: Option<ConnectionOrder>,
    /// Unknown if a broker adds them for the producer.
    pub owner: Owner,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    pub producer: ProducerIdentity,
    pub is_commit: bool,
    /// Whether the producer gets a new epoch for its next transaction (`transaction.version` 2).
    pub bumps_epoch: bool,
    /// A new producer ID for the case that the epochs are exhausted.
    pub fresh: Option<ProducerId>,
    pub connection: Option<ConnectionOrder>,
    /// Whether the client is known to repeat the request after its connection is closed.
    pub is_repeatable: bool,
}

/// The response to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// The request has succeeded. The producer has to use this identity from now on.
    Done(ProducerIdentity),
    /// The request has failed.
    Failed(ErrorCode),
    /// The request has to be repeated with a new producer ID.
    NeedsProducerId,
}
