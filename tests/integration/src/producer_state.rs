//! What logs know about their producers: first sequences, markers in the offsets topic, and the
//! responses of followers (KIP-98, KIP-664).

use varve_harness::batches::idempotent_batch;
use varve_harness::connection::{Connection, offset_fetch_request};
use varve_harness::process::BrokerProcess;
use varve_protocol::ErrorCode;
use varve_protocol::messages::create_partitions::CreatePartitionsTopic;
use varve_protocol::messages::describe_producers::{ProducerState, TopicRequest};
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic};
use varve_protocol::messages::{
    CreatePartitionsRequest, DescribeProducersRequest, FindCoordinatorRequest,
    InitProducerIdRequest, OffsetFetchRequest, TxnOffsetCommitRequest, WriteTxnMarkersRequest,
};

use crate::cluster::start;

const TOPIC: &str = "orders";
const OFFSETS: &str = "__consumer_offsets";
/// The name of the group and the transactional ID.
const COPIER: &str = "copier";
const TIMESTAMP: i64 = 1_700_000_000_000;

/// Sends a batch with one record of producer 7.
fn send(connection: &mut Connection, partition: i32, sequence: i32) -> Result<i64, ErrorCode> {
    let batch = idempotent_batch(sequence, TIMESTAMP);
    let response = connection.produce(TOPIC, partition, batch).unwrap();
    match ErrorCode::from_code(response.error_code) {
        ErrorCode::None => Ok(response.base_offset),
        error => Err(error),
    }
}

fn producers(connection: &mut Connection, topic: &str) -> Vec<ProducerState> {
    let topic = TopicRequest { name: topic.to_owned(), partition_indexes: vec![0] };
    let request = DescribeProducersRequest { topics: vec![topic] };
    let partition = connection.call(0, &request).unwrap().topics.remove(0).partitions.remove(0);
    assert_eq!(partition.error_code, 0);
    partition.active_producers
}

/// Regression: the second batch was accepted after the first one was rejected, and the first was lost.
#[test]
fn the_first_batch_in_an_added_partition_is_not_overtaken() {
    let mut broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    connection.create_topic(TOPIC, 1, &[]).unwrap();
    assert_eq!(send(&mut connection, 1, 0), Err(ErrorCode::UnknownTopicOrPartition));
    let topic = CreatePartitionsTopic { name: TOPIC.to_owned(), count: 2, assignments: None };
    let request =
        CreatePartitionsRequest { topics: vec![topic], timeout_ms: 30_000, validate_only: false };
    assert_eq!(connection.call(1, &request).unwrap().results[0].error_code, 0);
    assert_eq!(send(&mut connection, 1, 1), Err(ErrorCode::UnknownProducerId));
    // The rule depends only on the log.
    broker.kill();
    broker.restart();
    let mut connection = broker.connect();
    assert_eq!(send(&mut connection, 1, 1), Err(ErrorCode::UnknownProducerId));
    assert_eq!(send(&mut connection, 1, 0), Ok(0));
    assert_eq!(send(&mut connection, 1, 1), Ok(1));
}

#[test]
fn all_replicas_describe_the_same_producers() {
    let mut cluster = start(TOPIC, 3, &[("retention.ms", "-1")]);
    let leader = cluster.leader(TOPIC, 0);
    let mut connection = cluster.broker(leader).connect();
    assert_eq!(send(&mut connection, 0, 0), Ok(0));
    let expected = producers(&mut connection, TOPIC);
    assert_eq!((expected[0].producer_id, expected[0].last_timestamp), (7, TIMESTAMP));
    for broker in cluster.brokers() {
        assert_eq!(producers(&mut broker.connect(), TOPIC), expected);
    }
}

/// A producer with offsets in its transaction. The test sends the markers.
struct Copier {
    connection: Connection,
    producer_id: i64,
    /// The transactional ID. If it is empty, only the log checks the coordinator's epoch.
    id_in_markers: &'static str,
}

impl Copier {
    fn start(mut connection: Connection) -> Self {
        connection.create_topic(TOPIC, 1, &[]).unwrap();
        for key_type in [0, 1] {
            let key = COPIER.to_owned();
            let request = FindCoordinatorRequest { key, key_type, ..Default::default() };
            assert_eq!(connection.call(3, &request).unwrap().error_code, 0);
        }
        let request = InitProducerIdRequest {
            transactional_id: Some(COPIER.to_owned()),
            transaction_timeout_ms: 600_000,
            ..InitProducerIdRequest::default()
        };
        let response = connection.call(4, &request).unwrap();
        assert_eq!((response.error_code, response.producer_epoch), (0, 0));
        Self { connection, producer_id: response.producer_id, id_in_markers: "" }
    }

    fn commit(&mut self, committed_offset: i64) {
        let partition = TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() };
        let topic = TxnOffsetCommitRequestTopic {
            name: TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id: COPIER.to_owned(),
            group_id: COPIER.to_owned(),
            producer_id: self.producer_id,
            producer_epoch: 0,
            topics: vec![topic],
            ..TxnOffsetCommitRequest::default()
        };
        let response = self.connection.call(5, &request).unwrap();
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }

    fn send_marker(&mut self, topic: &str, is_commit: bool, coordinator_epoch: i32) -> ErrorCode {
        let topic = WritableTxnMarkerTopic { name: topic.to_owned(), partition_indexes: vec![0] };
        let marker = WritableTxnMarker {
            transactional_id: self.id_in_markers.to_owned(),
            producer_id: self.producer_id,
            transaction_result: is_commit,
            topics: vec![topic],
            coordinator_epoch,
            ..WritableTxnMarker::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        let response = self.connection.call(1, &request).unwrap();
        ErrorCode::from_code(response.markers[0].topics[0].partitions[0].error_code)
    }

    fn committed(&mut self) -> i64 {
        let request = offset_fetch_request(COPIER, TOPIC, 1);
        let request = OffsetFetchRequest { require_stable: true, ..request };
        self.connection.call(7, &request).unwrap().topics[0].partitions[0].committed_offset
    }
}

/// Regression: the marker of a replaced coordinator committed the offsets of the next transaction.
#[test]
fn late_markers_are_rejected() {
    let settings = [("groups.offsets_partitions", "1"), ("transactions.state_partitions", "1")];
    let mut broker = BrokerProcess::temporary(&settings);
    let mut copier = Copier::start(broker.connect());
    copier.commit(10);
    // The coordinator gets epoch 1.
    broker.kill();
    broker.restart();
    copier.connection = broker.connect();
    // These logs have no marker yet, so only the metadata shows that epoch 0 is over.
    copier.id_in_markers = COPIER;
    for topic in [TOPIC, OFFSETS] {
        assert_eq!(copier.send_marker(topic, true, 0), ErrorCode::TransactionCoordinatorFenced);
    }
    copier.id_in_markers = "";
    assert_eq!(copier.send_marker(OFFSETS, true, 1), ErrorCode::None);
    copier.commit(20);
    broker.kill();
    broker.restart();
    copier.connection = broker.connect();
    assert_eq!(copier.send_marker(OFFSETS, true, 0), ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(producers(&mut copier.connection, OFFSETS)[0].current_txn_start_offset, 2);
    assert_eq!(copier.send_marker(OFFSETS, false, 1), ErrorCode::None);
    assert_eq!(copier.committed(), 10);
}
