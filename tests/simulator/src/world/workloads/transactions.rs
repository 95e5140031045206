//! Transactional producers that follow only the rules of the protocol, and a `read_committed`
//! consumer.
//!
//! Two producers can have the same transactional ID at the same time. Some requests arrive late, or
//! twice. The producers of one transactional ID use `transaction.version` 2. Those of the other one
//! add partitions to their transactions themselves. They keep their epoch, as librdkafka does, and request a
//! new one after an error (KIP-360). They repeat a request without a response on a new connection.

mod messages;
mod reading;
mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use varve_groups::coordinator::transactions::ProducerIdentity;
use varve_metadata::CONSUMER_OFFSETS;
use varve_protocol::ErrorCode;
use varve_protocol::messages::write_txn_markers::WriteTxnMarkersRequest;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TopicIdPartition};
use varve_test::simulation::Random;

use crate::profile::Profile;
use crate::world::connections::Route;

/// The topic that these producers write to.
pub(crate) const TRANSACTION_TOPIC: &str = "transfers";
pub(crate) const PARTITIONS: i32 = 3;
/// The number of transactional IDs.
const IDS: usize = 2;

/// The timeout of transactions, without the addition for network latency.
const TIMEOUT_MS: i32 = 3_000;

/// An event of the producers and the consumer.
#[derive(Debug)]
pub(crate) enum TransactionEvent {
    /// A new producer starts with a transactional ID.
    Start(usize),
    /// A producer takes its next step.
    Act(usize),
    /// A request arrives at a machine.
    Arrive { number: u64 },
    /// A marker arrives once more.
    RepeatMarker(TopicIdPartition, WriteTxnMarkersRequest),
    /// The response arrives, or `None` if there is none.
    Response { number: u64, response: Option<TransactionResponse> },
    /// The committed offsets of the groups are read.
    Read,
}

/// The producers and the consumer.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    producers: Vec<Producer>,
    /// All requests so far, because they can arrive late.
    requests: Vec<Request>,
    next_transaction: u64,

    timeout_ms: i32,
    /// By transactional ID: when the last committed transaction began.
    committed_us: Vec<Option<u64>>,

    /// Whether no producer begins another transaction.
    is_stopped: bool,
    /// Whether one more transaction will begin that no producer ends.
    abandons: bool,
}

/// A request and its producer.
#[derive(Debug)]
struct Request {
    producer: usize,
    route: Route,
    body: TransactionRequest,
}

/// A step, with the state of its producer at that time.
#[derive(Clone, Debug)]
struct TransactionRequest {
    step: Step,
    identity: ProducerIdentity,
    transaction: u64,
    batch: Option<(TopicIdPartition, ValidatedBatch)>,
}

/// The identity that the producer continues with, or an error.
pub(crate) type TransactionResponse = Result<ProducerIdentity, ErrorCode>;

/// A step of a producer. The producer repeats it until it succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Requests a producer ID and an epoch. A producer that `continues` sends its present ones.
    Init {
        continues: bool,
    },
    /// Adds a partition to the transaction.
    Add {
        topic: &'static str,
        partition: i32,
    },
    /// Writes a batch with this number of records.
    Write {
        partition: i32,
        count: i32,
    },
    /// Commits an offset for this partition in the group of the transactional ID.
    CommitOffset {
        partition: i32,
    },
    End {
        is_commit: bool,
    },
}

#[derive(Debug)]
struct Producer {
    /// The index of its transactional ID.
    id: usize,
    identity: ProducerIdentity,
    /// The remaining steps. Empty between two transactions.
    steps: VecDeque<Step>,
    transaction: Transaction,
    /// By partition: the next sequence in this epoch.
    sequences: BTreeMap<i32, i32>,
    /// The batch of the present step.
    batch: Option<ValidatedBatch>,
    /// The request in progress.
    request: Option<u64>,
    /// The number of the request for which it has opened its connections to coordinators.
    connections: Option<usize>,
    /// Whether it requests a new epoch after this transaction.
    needs_epoch: bool,
    /// An EndTxn that it has given up. The network delivers it during the next transaction.
    held: Option<u64>,
    /// Whether it has crashed, or another producer has replaced it.
    is_gone: bool,
}

/// The present transaction of a producer.
#[derive(Debug, Default)]
struct Transaction {
    number: u64,
    begun_us: u64,
    /// The number of acknowledged records.
    records: u64,
    /// The partitions with acknowledged offsets.
    offsets: BTreeSet<i32>,
}

impl Transactions {
    pub(crate) fn new(profile: &Profile, seed: u64) -> Self {
        if !profile.transactions {
            return Self::default();
        }
        // Some frames take twenty times as long as others.
        let latency_ms = i32::try_from(profile.latency_us / 1_000).expect("it is small");
        Self {
            next_transaction: 1,

            timeout_ms: TIMEOUT_MS + 200 * latency_ms,
            committed_us: vec![None; IDS],
            abandons: Random::new(seed ^ 0x7a4).one_in(4),
            ..Self::default()
        }
    }

    /// The transactional IDs of this run.
    pub(crate) fn ids(&self) -> BTreeSet<String> {
        (0..self.committed_us.len()).map(id_name).collect()
    }

    /// The timeout of transactions.
    pub(crate) fn timeout_us(&self) -> u64 {
        u64::from(self.timeout_ms.unsigned_abs()) * 1_000
    }

    /// Returns a transactional ID without a committed transaction that began after `since_us`.
    pub(crate) fn why_not_converged(&self, since_us: u64) -> Option<String> {
        let is_late = |begun_us: &Option<u64>| begun_us.is_none_or(|begun_us| begun_us < since_us);
        let late = self.committed_us.iter().position(is_late)?;
        let producers: Vec<_> = self.producers.iter().filter(|one| !one.is_gone).collect();
        Some(format!("transactional id {late} has committed nothing new: {producers:?}"))
    }

    /// Lets the producers finish their transactions and stop.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether all producers have stopped.
    pub(crate) fn is_idle(&self) -> bool {
        let is_idle = |producer: &Producer| producer.is_gone || producer.steps.is_empty();
        !self.abandons && self.producers.iter().all(is_idle)
    }

    /// The number of running producers with a transactional ID.
    fn running(&self, id: usize) -> usize {
        self.producers.iter().filter(|producer| producer.id == id && !producer.is_gone).count()
    }

    /// Whether a producer started after this one with the same transactional ID.
    fn is_replaced(&self, producer: usize) -> bool {
        let id = self.producers[producer].id;
        self.producers[producer + 1..].iter().any(|later| later.id == id)
    }
}

impl Producer {
    fn new(id: usize) -> Self {
        Self {
            id,
            identity: (ProducerId(-1), ProducerEpoch(-1)),
            steps: [Step::Init { continues: false }].into(),
            transaction: Transaction::default(),
            sequences: BTreeMap::new(),
            batch: None,
            request: None,
            connections: None,
            needs_epoch: false,
            held: None,
            is_gone: false,
        }
    }

    /// Whether it uses `transaction.version` 2: the brokers add partitions to its transactions, and
    /// each transaction has its own epoch.
    fn is_version_2(&self) -> bool {
        self.id == 0
    }

    /// Begins a transaction. `offsets_partition` stores the offsets of its group. `is_commit` is
    /// `None` if the producer does not end the transaction.
    fn begin(
        &mut self,
        transaction: Transaction,
        offsets_partition: i32,
        is_commit: Option<bool>,
        random: &mut Random,
    ) {
        self.transaction = transaction;
        let mut added = BTreeSet::new();
        for _ in 0..random.between(1, 3) {
            let partition = random_partition(random);
            if added.insert(partition) {
                self.add(TRANSACTION_TOPIC, partition);
            }
            let count = i32::try_from(random.between(1, 2)).expect("it is small");
            self.steps.push_back(Step::Write { partition, count });
        }
        if random.one_in(3) {
            self.add(CONSUMER_OFFSETS, offsets_partition);
            self.steps.push_back(Step::CommitOffset { partition: random_partition(random) });
        }
        if let Some(is_commit) = is_commit {
            self.steps.push_back(Step::End { is_commit });
        }
    }

    /// The coordinator adds partitions by itself for later versions.
    fn add(&mut self, topic: &'static str, partition: i32) {
        if !self.is_version_2() {
            self.steps.push_back(Step::Add { topic, partition });
        }
    }

    /// Aborts the transaction instead of the remaining steps.
    fn abort(&mut self) {
        self.batch = None;
        self.steps.clear();
        self.steps.push_back(Step::End { is_commit: false });
        self.needs_epoch = true;
    }

    fn on_ended(&mut self) {
        if std::mem::take(&mut self.needs_epoch) && !self.is_version_2() {
            self.steps.push_back(Step::Init { continues: true });
        }
    }
}

fn random_partition(random: &mut Random) -> i32 {
    let count = u64::try_from(PARTITIONS).expect("it is not negative");
    i32::try_from(random.below(count)).expect("it is small")
}

/// The name of a transactional ID and its group.
fn id_name(id: usize) -> String {
    format!("transfers-{id}")
}
