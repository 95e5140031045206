//! The last stable offset of leaders and followers.

use varve_protocol::records::EndTransactionMarker;
use varve_protocol::vocabulary::{MonotonicMs, ProducerEpoch, ProducerId};
use varve_storage::{AbortedTransaction, TransactionCheck};

use super::*;

const PRODUCER: ProducerId = ProducerId(5);
const EPOCH: ProducerEpoch = ProducerEpoch(0);

impl ShardCluster {
    /// Appends the first record of a transaction to the leader's log.
    fn begin_transaction(&mut self) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(PRODUCER, EPOCH, 0).set_transactional(true);
        let value = Some(b"v".as_slice());
        let record = NewRecord { timestamp: TimestampMs(1_000), value, ..NewRecord::default() };
        builder.push(record).unwrap();
        let leader = self.leader;
        let verified_from = self.node(leader).core.reader(&TIP).unwrap().log_end();
        let bytes = builder.build().unwrap();
        let check =
            TransactionCheck { verified_from, coordinator_epoch: i32::MAX, starts_at_zero: true };
        self.append(bytes, AppendOrigin::Client, Some(check));
    }

    /// Appends an abort marker to the leader's log.
    fn abort_transaction(&mut self) {
        let marker = EndTransactionMarker { is_commit: false, coordinator_epoch: 3, number: None };
        let bytes = marker.to_batch(PRODUCER, EPOCH, TimestampMs(1_000)).unwrap();
        self.append(bytes, AppendOrigin::Coordinator, None);
    }

    fn append(
        &mut self,
        bytes: Bytes,
        origin: AppendOrigin,
        transaction: Option<TransactionCheck>,
    ) {
        let limits =
            ValidationLimits { origin: BatchOrigin::Coordinator, ..ValidationLimits::default() };
        let batch = validate_batch(bytes, &limits).unwrap();
        let items = vec![AppendItem { partition: TIP, batch, epoch: None, transaction }];
        let leader = self.leader;
        let now_ms = self.now_ms;
        let deadline = MonotonicMs(now_ms + 10_000);
        let command =
            Command::Append { items, origin, acks: Acks::Leader, deadline, response: NOBODY };
        self.node(leader).command(command, now_ms);
        self.node(leader).flush();
    }

    /// The last stable offset and the high watermark.
    fn stable(&self, at: i32) -> (i64, i64) {
        let positions = self.nodes[&at].core.partition(&TIP).unwrap().positions();
        (positions.last_stable.0, positions.high_watermark.0)
    }

    /// The aborted transactions: producer, first offset and offset of the marker.
    fn aborted(&self, at: i32) -> Vec<(i64, i64, i64)> {
        let reader = self.nodes[&at].core.reader(&TIP).unwrap();
        let aborted = reader.aborted_transactions(reader.log_start(), reader.log_end()).unwrap();
        let entry =
            |one: &AbortedTransaction| (one.producer_id.0, one.first_offset.0, one.last_offset.0);
        aborted.iter().map(entry).collect()
    }
}

/// A marker ends the transaction once it is committed. Another leader may not have it before.
#[test]
fn a_transaction_is_unstable_until_its_marker_is_committed() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1, 2]);
    cluster.produce(1, NOBODY, Acks::Leader, "not transactional");
    cluster.begin_transaction();
    cluster.catch_up(2);
    assert_eq!(cluster.stable(1), (1, 2));
    cluster.abort_transaction();
    assert_eq!(cluster.stable(1), (1, 2));
    cluster.catch_up(2);
    assert_eq!(cluster.stable(1), (3, 3));
    assert_eq!(cluster.stable(2), (1, 2));
    // The follower receives the new high watermark.
    cluster.fetch(2);
    assert_eq!(cluster.stable(2), (3, 3));
    assert_eq!(cluster.aborted(1), [(PRODUCER.0, 1, 2)]);
    assert_eq!(cluster.aborted(2), cluster.aborted(1));
}

#[test]
fn an_open_transaction_survives_a_restart() {
    let mut cluster = ShardCluster::new();
    cluster.elect(1, &[1]);
    cluster.produce(1, NOBODY, Acks::Leader, "not transactional");
    cluster.begin_transaction();
    assert_eq!(cluster.stable(1), (1, 2));
    let disk = cluster.node(1).disk.after_kill();
    cluster.nodes.insert(1, Node::new(1, disk));
    cluster.assign(&[1]);
    assert_eq!(cluster.stable(1), (1, 2));
}

/// Kafka deletes up to the high watermark, too.
#[test]
fn records_of_an_open_transaction_can_be_deleted() {
    for before in [None, Some(2)] {
        let mut cluster = ShardCluster::new();
        cluster.elect(1, &[1]);
        cluster.produce(1, NOBODY, Acks::Leader, "not transactional");
        cluster.begin_transaction();
        assert_eq!(cluster.stable(1), (1, 2));
        cluster.output(1);
        cluster.delete_records(9, before, cluster.now_ms + 10_000);
        assert_eq!(cluster.output(1), "9:start=2");
        assert_eq!(cluster.stable(1), (2, 2));
        cluster.abort_transaction();
        assert_eq!(cluster.stable(1), (3, 3));
        assert_eq!(cluster.aborted(1), [(PRODUCER.0, 1, 2)]);
    }
}
