//! Fixed loads. They send raw requests, because a client would give a slower broker larger batches.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use varve_harness::clock::{now, retry, sleep, wall_ms};
use varve_harness::connection::{Connection, fetch_request};
use varve_protocol::ErrorCode;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::TimestampMs;

use super::floor::Floor;
use crate::Failure;

/// The brokers of a cluster. Each has a replica of every partition.
pub(super) const BROKERS: u8 = 3;
const RECORD_BYTES: usize = 1024;
const SHORT_LIVED: [(&str, &str); 2] =
    [("retention.bytes", "33554432"), ("segment.bytes", "33554432")];
/// How long to wait for a new topic, or for the next record.
const WAIT_MAX: Duration = Duration::from_secs(30);
const FETCH_VERSION: i16 = 11;
const FETCH_WAIT_MS: i32 = 500;
/// The timestamp with which ListOffsets returns the high watermark.
const LATEST: i64 = -1;

/// Two cores can run each of these loads on two clusters at once.
pub(super) const LOADS: [Load; 4] = [
    Load { name: "large-batches", batch_records: 256, batches_per_second: 20, ..SMALL_REQUESTS },
    SMALL_REQUESTS,
    Load {
        name: "consumers",
        batch_records: 16,
        batches_per_second: 50,
        consumers: 2,
        ..SMALL_REQUESTS
    },
    Load {
        name: "typical",
        partitions: 30,
        batch_records: 16,
        batches_per_second: 8,
        consumers: 2,
        compression: Compression::Lz4,
        shares_connections: true,
    },
];
const SMALL_REQUESTS: Load = Load {
    name: "small-requests",
    partitions: 6,
    batch_records: 1,
    batches_per_second: 100,
    consumers: 0,
    compression: Compression::None,
    shares_connections: false,
};

/// What each partition of a topic receives.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// Also the name of the topic.
    pub(super) name: &'static str,
    partitions: i32,
    batch_records: i64,
    batches_per_second: u32,
    consumers: usize,
    compression: Compression,
    /// Whether a client has one connection for each leader, instead of one for each partition.
    shares_connections: bool,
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
            broker.create_replicated_topic(
                self.name,
                self.partitions,
                BROKERS.into(),
                &SHORT_LIVED,
            )?;
            self.partitions(bootstrap).map(drop)
        };
        Ok(retry(WAIT_MAX, || attempt().map_err(|error| error.to_string()))?)
    }

    /// Produces and consumes the batches of `seconds`, however long that takes.
    pub(super) fn run(&self, bootstrap: &str, seconds: u32) -> Result<Work, Failure> {
        let batch = self.batch()?;
        let count = self.batches_per_second * seconds;
        let partitions = self.partitions(bootstrap)?;
        let mut by_leader: Vec<&Partition> = partitions.iter().collect();
        by_leader.sort_by_key(|partition| partition.leader);
        let mut work = Work::default();
        let began = now();
        thread::scope(|scope| {
            let mut producers = Vec::new();
            let mut consumers = Vec::new();
            for group in by_leader.chunk_by(|a, b| self.shares_connections && a.leader == b.leader)
            {
                producers.push(scope.spawn(|| self.produce(group, &batch, count)));
                for _ in 0..self.consumers {
                    consumers.push(scope.spawn(|| self.consume(group, &batch, count)));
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

    /// Gives the batches of `seconds` to the floor. Returns its processor seconds.
    pub(super) fn run_on_floor(&self, floor: &Floor, seconds: u32) -> Result<f64, Failure> {
        let rate = self.batches_per_second * u32::try_from(self.partitions)?;
        let interval = Duration::from_secs(1) / rate;
        Ok(floor.run(&self.batch()?, rate * seconds, interval, self.consumers)?)
    }

    fn batch(&self) -> Result<Bytes, Failure> {
        let mut builder = BatchBuilder::new(self.compression);
        for _ in 0..self.batch_records {
            let value = json_events();
            let timestamp = TimestampMs(wall_ms());
            builder.push(NewRecord { timestamp, value: Some(&value), ..NewRecord::default() })?;
        }
        Ok(builder.build()?)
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
        (0..self.partitions).map(describe).collect()
    }

    /// Sends `count` batches to each of the partitions of one leader.
    fn produce(&self, group: &[&Partition], batch: &Bytes, count: u32) -> Result<(), Failure> {
        let mut leader = Connection::open(group[0].leader)?;
        let size = u32::try_from(group.len())?;
        let interval = Duration::from_secs(1) / (self.batches_per_second * size);
        let began = now();
        for (index, partition) in (0..count * size).zip(group.iter().cycle()) {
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

    /// Fetches until it has `count` new copies of `batch` from each of the partitions of one leader.
    /// Returns the number of records. Like librdkafka, it uses no fetch session.
    fn consume(&self, group: &[&Partition], batch: &Bytes, count: u32) -> Result<i64, Failure> {
        let mut leader = Connection::open(group[0].leader)?;
        let mut positions: Vec<_> =
            group.iter().map(|partition| (partition.index, partition.high_watermark)).collect();
        let mut records = 0;
        let mut received_at = now();
        while records < i64::from(count) * self.batch_records * i64::try_from(group.len())? {
            let request = fetch_request(self.name, &positions, FETCH_WAIT_MS);
            let topics = leader.call(FETCH_VERSION, &request)?.responses;
            for data in topics.into_iter().flat_map(|topic| topic.partitions) {
                let code = ErrorCode::from_code(data.error_code);
                let position =
                    positions.iter_mut().find(|(index, _)| *index == data.partition_index);
                let (ErrorCode::None, Some((_, offset))) = (code, position) else {
                    return Err(format!("a fetch request failed with {code:?}").into());
                };
                let received =
                    i64::try_from(data.records.len() / batch.len())? * self.batch_records;
                *offset += received;
                records += received;
                received_at = if received > 0 { now() } else { received_at };
            }
            if now() - received_at > WAIT_MAX {
                return Err(format!("a consumer received no record for {WAIT_MAX:?}").into());
            }
        }
        Ok(records)
    }
}

/// A value of [`RECORD_BYTES`] that lz4 compresses to about a third.
fn json_events() -> Vec<u8> {
    let event = || {
        let [user, item]: [u32; 2] = rand::random();
        format!(
            r#"{{"event":"page_view","user":{user},"path":"/items/{item}","region":"eu-west"}},"#
        )
    };
    std::iter::repeat_with(event).flat_map(String::into_bytes).take(RECORD_BYTES).collect()
}

/// The address of a broker. `varve dev` numbers the brokers from 1, in the order of their ports.
fn address(bootstrap: &str, broker: i32) -> Result<SocketAddr, Failure> {
    let found = (1..).zip(bootstrap.split(',')).find(|(id, _)| *id == broker);
    Ok(found.ok_or("a partition has no leader")?.1.parse()?)
}
