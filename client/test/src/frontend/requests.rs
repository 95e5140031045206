//! The requests that wait for a response.

use std::collections::{BTreeMap, VecDeque};

use varve_broker::metadata::InternalTopic;
use varve_protocol::messages::{
    DeleteRecordsResponse, FetchRequest, InitProducerIdRequest, MetadataRequest,
    OffsetCommitResponse, ProduceResponse, TxnOffsetCommitResponse,
};
use varve_protocol::wire::ApiKey;

use crate::world::LinkId;

/// The pending requests of all clients.
#[derive(Debug, Default)]
pub(crate) struct KafkaFrontend {
    pub(super) requests: BTreeMap<u64, Request>,
    /// The request and its part, by the number that the broker received.
    pub(super) parts: BTreeMap<u64, (u64, usize)>,
    last_number: u64,
    /// The message of each EndTxn that is lost, as after a network failure.
    pub(crate) lost_end_txn: Option<LostMessage>,
    /// Connections that may have a response to send or a request to process.
    pub(crate) touched: VecDeque<LinkId>,
}

/// The message that [`TestCluster::lose_end_txn`](crate::TestCluster::lose_end_txn) loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostMessage {
    /// The broker does not receive the request.
    Request,
    /// The broker processes the request, but the client does not receive the response.
    Response,
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) link: LinkId,
    /// The index and run of the machine that received it.
    pub(super) machine: (usize, u64),
    /// The index of the machine that decides, if it is another one.
    pub(super) decides: Option<usize>,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    pub(super) correlation_id: i32,
    pub(super) kind: Kind,
}

/// What a request waits for.
#[derive(Debug)]
pub(super) enum Kind {
    /// Nothing, so far.
    New,
    /// The results of `open` appends, which are added to the response.
    Produce {
        response: ProduceResponse,
        open: usize,
        is_answered: bool,
    },
    /// Records, or its timeout.
    Fetch(FetchRequest),
    /// An internal topic, and the leaders of the partitions that these keys belong to.
    Find {
        topic: InternalTopic,
        keys: Vec<String>,
    },
    /// The results of `open` deletions, which are added to the response.
    Delete {
        response: DeleteRecordsResponse,
        open: usize,
    },
    /// A coordinator.
    Commit(OffsetCommitResponse),
    Group,
    /// A controller.
    Cluster,
    /// The creation of topics, before the response to a metadata request.
    Create(MetadataRequest),
    /// A producer ID from the controller.
    ProducerId(InitProducerIdRequest),
    /// A transaction coordinator.
    Transaction,
    /// The same, and then the coordinator of the group.
    TransactionalCommit(TxnOffsetCommitResponse),
}

impl KafkaFrontend {
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The index of the machine that received a request.
    pub(crate) fn machine_of(&self, request: u64) -> Option<usize> {
        self.requests.get(&request).map(|request| request.machine.0)
    }

    /// Returns a number for a request to a broker.
    pub(super) fn part(&mut self, request: u64, place: usize) -> u64 {
        let number = self.next_number();
        self.parts.insert(number, (request, place));
        number
    }

    /// Drops requests. Later results for them are ignored.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(&Request) -> bool) {
        self.requests.retain(|_, request| !is_gone(request));
        let requests = &self.requests;
        self.parts.retain(|_, (request, _)| requests.contains_key(request));
    }

    /// Drops the requests that a failed machine had received or had to decide. Returns their
    /// connections.
    pub(crate) fn take_lost(&mut self, machine: usize) -> Vec<LinkId> {
        let is_lost =
            |request: &Request| request.machine.0 == machine || request.decides == Some(machine);
        let lost = self.requests.values().filter(|request| is_lost(request));
        let mut links: Vec<_> = lost.map(|request| request.link).collect();
        links.dedup();
        self.forget(is_lost);
        links
    }
}
