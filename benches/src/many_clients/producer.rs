//! A producer with a fixed rate, which measures the latency of each acknowledgement.

use std::time::Duration;

use bytes::Bytes;

use super::cost::Acknowledgements;
use crate::many_partitions::leaders;
use varve_harness::batches::batch_of_all;
use varve_harness::clock::{now, sleep};
use varve_harness::cluster::Cluster;
use varve_harness::connection::Connection;

const VALUE_BYTES: usize = 100;

/// Sends batches with `acks=all`, one at a time, to each partition of a topic in turn.
pub(super) struct FixedRateProducer {
    topic: &'static str,
    /// The partitions, each with a connection to its leader.
    leaders: Vec<(i32, Connection)>,
    batch: Bytes,
    interval: Duration,
}

impl FixedRateProducer {
    /// Connects to the leaders of an existing topic. The producer will send `batch_records` records
    /// in each `interval`.
    ///
    /// # Panics
    /// If a leader rejects the connection.
    pub(super) fn new(
        cluster: &Cluster,
        topic: &'static str,
        batch_records: u32,
        interval: Duration,
    ) -> Self {
        let connect = |address| Connection::open(address).expect("a leader accepts connections");
        let leaders = leaders(cluster, topic)
            .into_iter()
            .map(|(partition, address)| (partition, connect(address)))
            .collect();
        Self {
            topic,
            leaders,
            batch: batch_of_all((0..batch_records).map(|_| [b'x'; VALUE_BYTES])),
            interval,
        }
    }

    /// Produces for this long. After a late acknowledgement, it sends the overdue batches without
    /// a pause.
    ///
    /// # Panics
    /// If a batch is not acknowledged.
    pub(super) fn run(&mut self, time: Duration) -> Acknowledgements {
        let mut latencies = Vec::new();
        let began = now();
        let mut next_at = began;
        while latencies.is_empty() || now() - began < time {
            let index = latencies.len() % self.leaders.len();
            let (partition, leader) = &mut self.leaders[index];
            let sent_at = now();
            let response = leader.produce(self.topic, *partition, self.batch.clone());
            latencies.push(now() - sent_at);
            let error_code = response.expect("the leader responds").error_code;
            assert_eq!(error_code, 0, "failed to produce to {}-{partition}", self.topic);
            next_at += self.interval;
            sleep(next_at.saturating_duration_since(now()));
        }
        latencies.sort_unstable();
        let percentile = |percent: usize| latencies[latencies.len() * percent / 100];
        Acknowledgements {
            count: u32::try_from(latencies.len()).expect("the rate is low"),
            p50: percentile(50),
            p99: percentile(99),
        }
    }
}
