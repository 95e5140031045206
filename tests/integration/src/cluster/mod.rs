//! Clusters of three broker processes in three racks, and the guarantees that must survive all
//! faults.

mod advice;
mod client_limits;
mod closest_replica;
mod coordinator;
mod corruption;
mod damaged_disks;
mod dead_brokers;
mod disasters;
mod lost_quorum;
mod lost_racks;
mod paused_brokers;
mod peer_transports;
mod placement;
mod procedures;
mod replication;
mod returning;
mod undo;

use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::{Connection, PRODUCE_VERSION, only_partition, produce_request};
use varve_harness::peers::run;
use varve_harness::process::binary;
use varve_harness::replicas::compare;
use varve_protocol::ErrorCode;
use varve_protocol::messages::ProduceRequest;
use varve_protocol::messages::produce::PartitionProduceResponse;
use varve_protocol::records::{Batches, DecompressLimits};

/// How long a leader waits for the other replicas before it returns an error.
const ACK_LIMIT_MS: i32 = 1_000;

/// A batch of one record with this number.
fn batch(number: usize) -> Bytes {
    batch_of(format!("record {number}"))
}

/// Writes one record to a broker with these acks, and returns the response.
fn produce_to(
    cluster: &Cluster,
    broker: i32,
    topic: &str,
    acks: i16,
    number: usize,
) -> PartitionProduceResponse {
    let request = produce_request(topic, 0, batch(number));
    let request = ProduceRequest { acks, timeout_ms: ACK_LIMIT_MS, ..request };
    only_partition(connect_to(cluster, broker).call(PRODUCE_VERSION, &request).unwrap()).unwrap()
}

/// Writes one record to the leader until all in-sync replicas have acknowledged it, and returns its
/// offset. Does not ask the broker `excluded` for the leader.
#[track_caller]
fn produce(cluster: &Cluster, topic: &str, excluded: Option<i32>, number: usize) -> i64 {
    cluster.produce(topic, excluded, &format!("record {number}"))
}

/// As [`produce`], for each of these numbers.
#[track_caller]
fn produce_all(cluster: &Cluster, topic: &str, excluded: Option<i32>, numbers: Range<usize>) {
    for number in numbers {
        produce(cluster, topic, excluded, number);
    }
}

/// Shuts the brokers down, and checks that all replicas have the same bytes and reach `end`. Returns
/// the number of batches.
#[track_caller]
fn compare_replicas(mut cluster: Cluster, topic: &str, end: i64) -> usize {
    let name = (cluster.connect_except(None).topic_id(topic).unwrap(), 0);
    cluster.terminate_all();
    compare(&cluster.stored_logs(), &name, end, true).unwrap().batches.try_into().unwrap()
}

/// Reads a partition from its start at one broker, and returns the values of its records.
fn read_from(cluster: &Cluster, broker: i32, topic: &str) -> Result<Vec<String>, ErrorCode> {
    let mut connection = connect_to(cluster, broker);
    let (code, _, bytes) = connection.fetch(topic, 0, 0, 100).unwrap();
    if code == ErrorCode::None { Ok(values(bytes)) } else { Err(code) }
}

/// The values of the records in these batches.
fn values(bytes: Bytes) -> Vec<String> {
    let mut found = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch.unwrap();
        for record in batch.records(&DecompressLimits::default()).unwrap() {
            let value = record.unwrap().value.unwrap();
            found.push(String::from_utf8(value.to_vec()).unwrap());
        }
    }
    found
}

#[track_caller]
fn connect_to(cluster: &Cluster, broker: i32) -> Connection {
    cluster.process(broker).connect()
}

/// Three brokers and a topic of one partition.
pub(crate) fn start(topic: &str, replicas: i16, configs: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::temporary(3, &[]);
    create(&cluster, topic, replicas, configs);
    cluster
}

/// Creates a topic of one partition, and waits until all replicas are in sync.
pub(crate) fn create(cluster: &Cluster, topic: &str, replicas: i16, configs: &[(&str, &str)]) {
    let mut connection = cluster.connect_except(None);
    connection.create_replicated_topic(topic, 1, replicas, configs).unwrap();
    cluster.wait_for_isr(topic, 0, usize::try_from(replicas).unwrap());
}

/// Starts brokers together, and waits until they serve.
pub(crate) fn restart(cluster: &mut Cluster, brokers: &[i32]) {
    let starting: Vec<_> = brokers.iter().map(|id| cluster.broker(*id).begin_restart()).collect();
    for (id, starting) in brokers.iter().zip(starting) {
        *cluster.broker(*id) = starting.wait();
    }
}

/// The other two of three brokers.
fn others(broker: i32) -> [i32; 2] {
    [broker % 3 + 1, (broker + 1) % 3 + 1]
}

/// The data directory of a broker.
pub(crate) fn data(cluster: &Cluster, broker: i32) -> PathBuf {
    cluster.process(broker).folder().join("data")
}

/// Runs a command against the cluster until it succeeds. Returns its output.
#[track_caller]
fn order(cluster: &Cluster, arguments: &[&str]) -> String {
    wait_for(&arguments.join(" "), PATIENCE, || {
        let (has_succeeded, text) = try_order(cluster, arguments);
        has_succeeded.then_some(text)
    })
}

fn try_order(cluster: &Cluster, arguments: &[&str]) -> (bool, String) {
    varve(Command::new(binary()).args(["--brokers", &cluster.bootstrap()]).args(arguments))
}

#[track_caller]
fn order_json(cluster: &Cluster, arguments: &[&str]) -> serde_json::Value {
    serde_json::from_str(&order(cluster, &[arguments, &["--format", "json"]].concat())).unwrap()
}

#[track_caller]
fn wait_for_voters(cluster: &Cluster, expected: &[i64]) {
    wait_for(&format!("the voters {expected:?}"), PATIENCE, || {
        let quorum = order_json(cluster, &["cluster", "quorum"]);
        let members = quorum["members"].as_array()?.iter().filter(|it| it["status"] != "observer");
        members.filter_map(|it| it["id"].as_i64()).eq(expected.iter().copied()).then_some(())
    });
}

fn varve(command: &mut Command) -> (bool, String) {
    let output = run(command, b"", PATIENCE);
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).unwrap())
}
