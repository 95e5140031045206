//! Batches that follow a rejected one of the same idempotent producer.

use varve_protocol::vocabulary::{ProducerEpoch, ProducerId};

use super::*;

impl ShardCluster {
    /// Sends a batch with one record. Returns the output of the broker.
    fn send(&mut self, at: i32, sequence: i32, acks: Acks) -> String {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_producer(ProducerId(5), ProducerEpoch(0), sequence);
        self.produce_batch(at, 7, acks, build(builder, &["v"]));
        self.output(at)
    }
}

/// Regression: the second batch of a new producer was accepted after the first one was rejected. The
/// repeated first one then looked like a duplicate, and was lost.
#[test]
fn a_new_producer_does_not_begin_after_a_rejected_batch() {
    let mut cluster = ShardCluster::new();
    cluster.min_in_sync = 2;
    cluster.assign(&[1]);
    assert_eq!(cluster.send(1, 0, Acks::All), format!("7:{TOO_FEW}"));
    cluster.assign(&[1, 2]);
    assert_eq!(cluster.send(1, 1, Acks::All), format!("7:{TOO_FEW}"));
    assert_eq!(cluster.send(1, 0, Acks::All), "");
    // The client sent it before it received the second error.
    assert_eq!(cluster.send(1, 2, Acks::All), format!("7:{TOO_FEW}"));
    assert_eq!(cluster.send(1, 1, Acks::All), "");
    assert_eq!(cluster.send(1, 2, Acks::All), "");
    cluster.flush_and_copy(1, &[2]);
    assert_eq!(cluster.output(1), "hw=3 7:0 7:1 7:2");
}

/// Regression: the next batch got an out-of-order error. librdkafka then started a new epoch and
/// sent batches again that were already in the log.
#[test]
fn a_new_leader_rejects_batches_after_one_that_came_too_early() {
    let mut cluster = ShardCluster::new();
    assert_eq!(cluster.send(1, 0, Acks::Leader), "7:0");
    cluster.flush_and_copy(1, &[2]);
    assert_eq!(cluster.send(2, 1, Acks::Leader), format!("7:{NOT_LEADER}"));
    cluster.elect(2, &[1, 2]);
    cluster.output(2);
    assert_eq!(cluster.send(2, 2, Acks::Leader), format!("7:{NOT_LEADER}"));
    assert_eq!(cluster.send(2, 1, Acks::Leader), "7:1");
    assert_eq!(cluster.send(2, 2, Acks::Leader), "7:2");
}

/// The producer wrote the rejected batch through another leader.
#[test]
fn a_rejection_is_obsolete_once_the_log_has_the_batch() {
    let mut cluster = ShardCluster::new();
    assert_eq!(cluster.send(2, 0, Acks::Leader), format!("7:{NOT_LEADER}"));
    assert_eq!(cluster.send(1, 0, Acks::Leader), "7:0");
    assert_eq!(cluster.send(1, 1, Acks::Leader), "7:1");
    cluster.flush_and_copy(1, &[2]);
    cluster.elect(2, &[1, 2]);
    cluster.output(2);
    assert_eq!(cluster.send(2, 2, Acks::Leader), "7:2");
}
