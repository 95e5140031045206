//! One broker in a script: sends the requests, and records the responses.

use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use varve_protocol::ErrorCode;
use varve_protocol::messages::delete_topics::DeleteTopicState;
use varve_protocol::messages::{DeleteTopicsRequest, FetchRequest, FetchResponse};
use varve_protocol::records::{Batches, DecompressLimits, EndTransactionMarker, RecordBatch};
use varve_protocol::wire::Request;

use super::facts::{ComparableNames, has_error};
use super::requests::{Producer, Topic, describe_transactions, init_producer_id};
use super::value::Value;
use super::versions::{TransactionVersion, Versions};
use crate::clock::{now, sleep, wait_for};
use crate::connection::{Connection, metadata_request};

/// How long a broker may take for something that the next request of a script needs.
const PATIENCE: Duration = Duration::from_secs(10);

/// One request of a script, and what a broker did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// What is special about the request.
    pub(super) name: String,
    /// The compared parts of the response.
    pub(super) facts: Vec<String>,
    /// The request was rejected, but it has changed a log or a transaction.
    pub(super) has_side_effect: bool,
}

/// A batch in a fetch response, without what depends on the time.
#[derive(Debug)]
#[expect(dead_code, reason = "the fields are read from the debug output")]
struct FetchedBatch {
    base_offset: i64,
    record_count: i32,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    is_transactional: bool,
    /// Whether a transaction marker commits.
    is_commit: Option<bool>,
}

/// A script in progress on one broker.
#[derive(Debug)]
pub(super) struct ScriptRun {
    /// The name of the script and its versions. Topics, groups and transactional ids begin with it.
    name: String,
    address: SocketAddr,
    connection: Connection,
    versions: Versions,
    names: ComparableNames,
    topics: Vec<Topic>,
    transactional_ids: Vec<String>,
    steps: Vec<Step>,
}

impl ScriptRun {
    pub(super) fn new(address: SocketAddr, name: String, versions: Versions) -> Self {
        Self {
            names: ComparableNames::new(format!("{name}-")),
            name,
            address,
            connection: open(address),
            versions,
            topics: Vec::new(),
            transactional_ids: Vec::new(),
            steps: Vec::new(),
        }
    }

    pub(super) fn finish(self) -> Vec<Step> {
        self.steps
    }

    /// The version in which requests of this type are sent.
    pub(super) fn version_of<R: Request>(&self) -> i16 {
        self.versions.of(R::API)
    }

    /// Whether the client adds partitions and groups to a transaction itself.
    pub(super) fn adds_partitions(&self) -> bool {
        self.versions.transaction_version == TransactionVersion::V1
    }

    /// The name of a group that only this script uses.
    pub(super) fn group(&self) -> String {
        format!("{}-group", self.name)
    }

    /// A topic name that does not exist.
    pub(super) fn unknown_topic(&self) -> String {
        format!("{}-unknown", self.name)
    }

    /// A new transactional id, whose transaction rejected requests must not change.
    pub(super) fn transactional_id(&mut self) -> String {
        let id = format!("{}-{}", self.name, self.transactional_ids.len());
        self.transactional_ids.push(id.clone());
        id
    }

    /// Allows rejected requests to change the transaction of this producer, which may never end.
    pub(super) fn ignore(&mut self, producer: &Producer) {
        self.transactional_ids.retain(|id| *id != producer.transactional_id);
    }

    /// Creates a topic whose records are kept whatever their timestamps are.
    pub(super) fn create_topic(&mut self, partitions: i32) -> Topic {
        let name = format!("{}-topic-{}", self.name, self.topics.len());
        let created = self.connection.create_topic(&name, partitions, &[("retention.ms", "-1")]);
        created.expect("the topic is created");
        let request = metadata_request(&name);
        let topic = wait_for("the topic", PATIENCE, || {
            let found = self.send(&request).topics.into_iter().next()?;
            let topic = Topic { name: name.clone(), id: found.topic_id, partitions };
            let ends = self.send(&topic.ends());
            let is_ready = found.error_code == 0 && !has_error(&Value::of(&ends));
            is_ready.then_some(topic)
        });
        self.names.add_topic(topic.id, &topic.name);
        self.topics.push(topic.clone());
        topic
    }

    /// Deletes a topic, and waits until the broker does not know it any more.
    pub(super) fn delete_topic(&mut self, topic: &Topic) {
        self.topics.retain(|other| other.name != topic.name);
        let state = DeleteTopicState { name: Some(topic.name.clone()), ..Default::default() };
        let request = DeleteTopicsRequest {
            topics: vec![state],
            timeout_ms: 10_000,
            ..DeleteTopicsRequest::default()
        };
        let response = self.send(&request);
        assert_eq!(response.responses[0].error_code, 0, "{}: {response:?}", self.name);
        wait_for("the topic to be deleted", PATIENCE, || {
            has_error(&Value::of(&self.send(&topic.ends()))).then_some(())
        });
    }

    /// A new producer without a transaction.
    pub(super) fn start_producer(&mut self) -> Producer {
        self.start_producer_with_timeout(60_000)
    }

    pub(super) fn start_producer_with_timeout(&mut self, timeout_ms: i32) -> Producer {
        let transactional_id = self.transactional_id();
        let mut request = init_producer_id(Some(&transactional_id));
        request.transaction_timeout_ms = timeout_ms;
        // The first epoch is 0, and there is none before it.
        self.send(&request);
        let response = self.send(&request);
        assert_eq!(response.error_code, 0, "{}: {response:?}", self.name);
        self.names.add_producer(response.producer_id);
        Producer { transactional_id, id: response.producer_id, epoch: response.producer_epoch }
    }

    /// Sends a request that is not part of the comparison.
    pub(super) fn send<R: Request>(&mut self, request: &R) -> R::Response {
        let response = self.connection.call(self.versions.of(R::API), request);
        response.unwrap_or_else(|error| panic!("{}: {:?}: {error}", self.name, R::API))
    }

    /// Sends a request, and records what the broker does. `None` without a response.
    pub(super) fn call<R>(&mut self, step: impl Into<String>, request: &R) -> Option<R::Response>
    where
        R: Request,
        R::Response: Debug,
    {
        self.record(step.into(), request, |_| Vec::new())
    }

    /// As [`Self::call`]. The batches of the response are compared too.
    pub(super) fn fetch(&mut self, step: impl Into<String>, request: &FetchRequest) {
        self.record(step.into(), request, take_batches);
    }

    fn record<R>(
        &mut self,
        name: String,
        request: &R,
        take_batches: impl FnOnce(&mut R::Response) -> Vec<FetchedBatch>,
    ) -> Option<R::Response>
    where
        R: Request,
        R::Response: Debug,
    {
        let before = self.state();
        let response = self.connection.call(self.versions.of(R::API), request);
        let (response, facts, is_rejected) = match response {
            Ok(mut response) => {
                let batches = Value::of(&take_batches(&mut response));
                let value = Value::of(&response);
                let mut facts = self.names.facts(&value);
                facts.extend(self.names.facts(&batches));
                (Some(response), facts, has_error(&value))
            }
            Err(error) => {
                self.connection = open(self.address);
                (None, vec![describe_failure(&error)], true)
            }
        };
        let has_side_effect = is_rejected && self.state() != before;
        self.steps.push(Step { name, facts, has_side_effect });
        response
    }

    /// What rejected requests must not change: the ends of the logs, and the transactions. Waits
    /// until the markers of ended transactions are written.
    pub(super) fn state(&mut self) -> Vec<String> {
        let until = now() + PATIENCE;
        let ids = self.transactional_ids.clone();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let transactions = loop {
            let response = self.send(&describe_transactions(&ids));
            let mut states = response.transaction_states.iter();
            let is_ending = states.any(|state| state.transaction_state.starts_with("Prepare"));
            if !is_ending || now() > until {
                break Value::of(&response);
            }
            sleep(Duration::from_millis(2));
        };
        let mut state = self.names.facts(&transactions);
        for topic in self.topics.clone() {
            let ends = self.send(&topic.ends());
            state.extend(self.names.facts(&Value::of(&ends)));
        }
        state
    }

    /// Produces a transactional batch with one record, as a client does.
    pub(super) fn write(
        &mut self,
        step: impl Into<String>,
        producer: &Producer,
        topic: &Topic,
        partition: i32,
        sequence: i32,
    ) {
        self.add_partition(producer, topic, partition);
        let batch = producer.batch(sequence);
        self.call(step, &topic.produce(Some(&producer.transactional_id), partition, batch));
    }

    /// Adds a partition to the transaction if the client has to do this itself.
    pub(super) fn add_partition(&mut self, producer: &Producer, topic: &Topic, partition: i32) {
        if !self.adds_partitions() {
            return;
        }
        let request = producer.add_partitions(&[(&topic.name, &[partition])]);
        wait_for("the partition to be added", PATIENCE, || {
            let response = self.send(&request);
            let result = &response.results_by_topic_v3_and_below[0].results_by_partition[0];
            match ErrorCode::from_code(result.partition_error_code) {
                ErrorCode::None => Some(()),
                ErrorCode::ConcurrentTransactions => None,
                error => panic!("{}: {error:?}", self.name),
            }
        });
    }

    /// Adds a group to the transaction if the client has to do this itself.
    pub(super) fn add_group(&mut self, producer: &Producer, group: &str) {
        if self.adds_partitions() {
            let response = self.send(&producer.add_offsets(group));
            assert_eq!(response.error_code, 0, "{}: {response:?}", self.name);
        }
    }

    /// Ends the transaction, and gives the producer the epoch of the next one.
    pub(super) fn end(
        &mut self,
        step: impl Into<String>,
        producer: &mut Producer,
        committed: bool,
    ) {
        let response = self.call(step, &producer.end(committed));
        if let Some(response) = response.filter(|response| response.producer_epoch >= 0) {
            (producer.id, producer.epoch) = (response.producer_id, response.producer_epoch);
        }
    }
}

fn open(address: SocketAddr) -> Connection {
    Connection::open(address).expect("the broker accepts connections")
}

fn describe_failure(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "no response".to_owned(),
        ErrorKind::InvalidData => format!("an invalid response: {error}"),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the connection was closed".to_owned()
        }
        _ => error.to_string(),
    }
}

fn take_batches(response: &mut FetchResponse) -> Vec<FetchedBatch> {
    let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
    let records = partitions.map(|partition| std::mem::take(&mut partition.records));
    let bytes = records.map(|records| records.to_bytes().expect("they are in memory"));
    let batches = bytes.flat_map(Batches::new);
    batches.map(|batch| describe_batch(&batch.expect("brokers send valid batches"))).collect()
}

fn describe_batch(batch: &RecordBatch) -> FetchedBatch {
    let header = batch.header();
    FetchedBatch {
        base_offset: header.base_offset.0,
        record_count: header.record_count,
        producer_id: header.producer_id.0,
        producer_epoch: header.producer_epoch.0,
        base_sequence: header.base_sequence,
        is_transactional: header.attributes.is_transactional(),
        is_commit: header.attributes.is_control().then(|| is_commit(batch)),
    }
}

fn is_commit(marker: &RecordBatch) -> bool {
    let mut records = marker.records(&DecompressLimits::default()).expect("markers are valid");
    let record = records.next().expect("a marker is a record").expect("markers are valid");
    EndTransactionMarker::parse(&record).expect("markers are valid").is_commit
}
