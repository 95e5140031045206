//! Fixed loads. They send raw requests, because a client would give a slower broker larger batches.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use varve_harness::batches::batch_of_all;
use varve_harness::clock::{now, retry, sleep};
use varve_harness::connection::Connection;
use varve_protocol::ErrorCode;

use crate::Failure;

/// The brokers of a cluster. Each has a replica of every partition.
pub(super) const BROKERS: u8 = 3;
const PARTITIONS: i32 = 6;
const RECORD_BYTES: usize = 1024;
const SHORT_LIVED: [(&str, &str); 2] =
    [("retention.bytes", "33554432"), ("segment.bytes", "33554432")];
/// How long to wait for a new topic, or for the next record.
const WAIT_MAX: Duration = Duration::from_secs(30);
const FETCH_WAIT_MS: i32 = 500;
/// The timestamp with which ListOffsets returns the high watermark.
const LATEST: i64 = -1;

/// Two cores can run each of these loads on two clusters at once.
pub(super) const LOADS: [Load; 3] = [
    Load { name: "large-batches", batch_records: 256, batches_per_second: 20, consumers: 0 },
    Load { name: "small-requests", batch_records: 1, batches_per_second: 100, consumers: 0 },
    Load { name: "consumers", batch_records: 16, batches_per_second: 50, consumers: 2 },
];

/// What each partition of a topic receives.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// Also the name of the topic.
    pub(super) name: &'static str,
    batch_records: i64,
    batches_per_second: u32,
    consumers: usize,
}

/// What a cluster has done in one round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    /// Each new record counts once for each replica that is in sync after the round.
    pub(super) replicated_records: i64,
    pub(super) consumed_records: i64,
    pub(super) seconds: f64,
}

/// A partition, as the brokers report it.
struct Partition {
    index: i32,
    leader: SocketAddr,
    in_sync_count: i64,
    high_watermark: i64,
}

impl Load {
    pub(super) fn scaled(self, percent: u32) -> Load {
        Load { batches_per_second: (self.batches_per_second * percent).div_ceil(100), ..self }
    }

    /// Creates the topic, and waits until its leaders respond.
    pub(super) fn create_topic(&self, bootstrap: &str) -> Result<(), Failure> {
        let attempt = || {
            let mut broker = Connection::open(address(bootstrap, 1)?)?;
            broker.create_replicated_topic(self.name, PARTITIONS, BROKERS.into(), &SHORT_LIVED)?;
            self.partitions(bootstrap).map(drop)
        };
        Ok(retry(WAIT_MAX, || attempt().map_err(|error| error.to_string()))?)
    }

    /// Produces and consumes the batches of `seconds`, however long that takes.
    pub(super) fn run(&self, bootstrap: &str, seconds: u32) -> Result<Work, Failure> {
        let batch = batch_of_all((0..self.batch_records).map(|_| [b'x'; RECORD_BYTES]));
        let count = self.batches_per_second * seconds;
        let partitions = self.partitions(bootstrap)?;
        let mut work = Work::default();
        let began = now();
        thread::scope(|scope| {
            let mut producers = Vec::new();
            let mut consumers = Vec::new();
            for partition in &partitions {
                producers.push(scope.spawn(|| self.produce(partition, &batch, count)));
                for _ in 0..self.consumers {
                    consumers.push(scope.spawn(|| self.consume(partition, &batch, count)));
                }
            }
            for producer in producers {
                producer.join().expect("a producer does not panic")?;
            }
            for consumer in consumers {
                work.consumed_records += consumer.join().expect("a consumer does not panic")?;
            }
            Ok::<_, Failure>(())
        })?;
        work.seconds = (now() - began).as_secs_f64();
        for (before, after) in partitions.iter().zip(self.partitions(bootstrap)?) {
            let records = after.high_watermark - before.high_watermark;
            work.replicated_records += records * after.in_sync_count;
        }
        Ok(work)
    }

    fn partitions(&self, bootstrap: &str) -> Result<Vec<Partition>, Failure> {
        let mut broker = Connection::open(address(bootstrap, 1)?)?;
        let describe = |index| {
            let state = broker.partition_state(self.name, index)?;
            let leader = address(bootstrap, state.leader)?;
            let in_sync_count = i64::try_from(state.isr.len())?;
            let high_watermark = Connection::open(leader)?.offset_at(self.name, index, LATEST)?;
            Ok(Partition { index, leader, in_sync_count, high_watermark })
        };
        (0..PARTITIONS).map(describe).collect()
    }

    fn produce(&self, partition: &Partition, batch: &Bytes, count: u32) -> Result<(), Failure> {
        let mut leader = Connection::open(partition.leader)?;
        let interval = Duration::from_secs(1) / self.batches_per_second;
        let began = now();
        for index in 0..count {
            // Without jitter, the same cluster would receive its request first in every interval.
            let due = began + interval * index + interval.mul_f64(rand::random());
            sleep(due.saturating_duration_since(now()));
            let response = leader.produce(self.name, partition.index, batch.clone())?;
            let code = ErrorCode::from_code(response.error_code);
            if code != ErrorCode::None {
                return Err(format!("a produce request failed with {code:?}").into());
            }
        }
        Ok(())
    }

    /// Fetches until it has `count` new copies of `batch`. Returns the number of records.
    fn consume(&self, partition: &Partition, batch: &Bytes, count: u32) -> Result<i64, Failure> {
        let mut leader = Connection::open(partition.leader)?;
        let mut records = 0;
        let mut received_at = now();
        while records < i64::from(count) * self.batch_records {
            let offset = partition.high_watermark + records;
            let (code, _, bytes) =
                leader.fetch(self.name, partition.index, offset, FETCH_WAIT_MS)?;
            if code != ErrorCode::None {
                return Err(format!("a fetch request failed with {code:?}").into());
            }
            if bytes.len() >= batch.len() {
                records += i64::try_from(bytes.len() / batch.len())? * self.batch_records;
                received_at = now();
            } else if now() - received_at > WAIT_MAX {
                return Err(format!("a consumer received no record for {WAIT_MAX:?}").into());
            }
        }
        Ok(records)
    }
}

/// The address of a broker. `varve dev` numbers the brokers from 1, in the order of their ports.
fn address(bootstrap: &str, broker: i32) -> Result<SocketAddr, Failure> {
    let found = (1..).zip(bootstrap.split(',')).find(|(id, _)| *id == broker);
    Ok(found.ok_or("a partition has no leader")?.1.parse()?)
}
