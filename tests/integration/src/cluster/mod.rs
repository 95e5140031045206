//! Clusters of three broker processes in three racks, and the guarantees that must survive all
//! faults.

mod advice;
mod client_limits;
mod closest_replica;
mod coordinator;
mod corruption;
mod damaged_disks;
mod dead_brokers;
mod lost_quorum;
mod lost_racks;
mod paused_brokers;
mod peer_transports;
mod replication;
mod returning;

use bytes::Bytes;
use varve_harness::batches::batch_of;
use varve_harness::cluster::Cluster;
use varve_harness::connection::{
    Connection, FETCH_VERSION, PRODUCE_VERSION, only_partition, produce_request,
};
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
    cluster.brokers()[usize::try_from(broker - 1).unwrap()].connect()
}

/// Three brokers and a topic of one partition.
fn start(
    folder: &std::path::Path,
    topic: &str,
    replicas: i16,
    configs: &[(&str, &str)],
) -> Cluster {
    let cluster = Cluster::start(folder, 3, &[]);
    create(&cluster, topic, replicas, configs);
    cluster
}

/// Creates a topic of one partition, and waits until all replicas are in sync.
fn create(cluster: &Cluster, topic: &str, replicas: i16, configs: &[(&str, &str)]) {
    let mut connection = cluster.connect_except(None);
    connection.create_replicated_topic(topic, 1, replicas, configs).unwrap();
    cluster.wait_for_isr(topic, 0, usize::try_from(replicas).unwrap());
}
