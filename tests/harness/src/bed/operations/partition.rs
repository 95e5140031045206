//! A topic of one partition and three replicas: creating it, writing to it, reading all of it.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{
    Client, Compression, ConsumerRecord, IsolationLevel, NewTopic, OffsetReset, OffsetSpec,
    Producer, ProducerRecord, TopicPartition,
};

use super::retry::{repeat, text};
use crate::clock::now;

/// How long a record may take to be acknowledged before its outcome counts as unknown.
const DELIVERY_LIMIT: Duration = Duration::from_secs(4);
const REQUEST_LIMIT: Duration = Duration::from_secs(1);
/// How long one attempt at reading a partition may take.
const READ_LIMIT: Duration = Duration::from_secs(15);
/// Records of one poll.
const BATCH_MAX: usize = 1_000;
const POLL_WAIT: Duration = Duration::from_millis(100);

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// Acknowledged, at this offset.
    PartitionName(i64),
    /// It may be in the log, or get there later.
    Unknown,
    /// It certainly was not written.
    No,
}

/// Creates a topic that acknowledges a record when two brokers have it. The topic may already
/// exist, because the response to an earlier attempt may have been lost.
pub(super) async fn create(
    client: &Client,
    name: &str,
    configs: &[(&str, &str)],
) -> Result<(), String> {
    repeat(async || {
        let mut topic = NewTopic::new(name)
            .partitions(1)
            .replication_factor(3)
            .config("min.insync.replicas", "2")
            .config("segment.bytes", "1048576");
        for (key, value) in configs {
            topic = topic.config(*key, *value);
        }
        match client.admin().create_topic(topic).await {
            Err(error) if !exists(client, name).await => Err(text(error)),
            _ => Ok(()),
        }
    })
    .await
}

async fn exists(client: &Client, name: &str) -> bool {
    client.admin().describe_topic(name).await.is_ok()
}

/// A producer that is made when it is needed and replaced after a fatal error.
#[derive(Debug, Default)]
pub(super) struct Writer(Option<Producer>);

impl Writer {
    /// Writes records in their order. Returns the result for each of them.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        records: Vec<ProducerRecord>,
    ) -> Vec<Written> {
        let count = records.len();
        if self.0.is_none() {
            let builder = client.producer().compression(Compression::Gzip);
            let builder = builder.request_timeout(REQUEST_LIMIT).delivery_timeout(DELIVERY_LIMIT);
            // No producer can be built until a broker responds.
            self.0 = builder.max_block(DELIVERY_LIMIT).build().await.ok();
        }
        let Some(producer) = &self.0 else { return vec![Written::No; count] };
        let mut deliveries = Vec::with_capacity(count);
        for record in records {
            deliveries.push(producer.enqueue(record).await);
        }
        let mut written = Vec::with_capacity(count);
        let mut is_fatal = false;
        for delivery in deliveries {
            let result = match delivery {
                Ok(delivery) => delivery.await,
                Err(error) => Err(error),
            };
            is_fatal |= result.as_ref().is_err_and(|error| error.is_fatal());
            written.push(match result {
                Ok(metadata) => Written::PartitionName(metadata.offset),
                Err(error) if error.possibly_written() => Written::Unknown,
                Err(_) => Written::No,
            });
        }
        if is_fatal {
            self.0 = None;
        }
        written
    }
}

/// Records with numbered contents: which of them were acknowledged, and at which offset.
#[derive(Debug)]
pub(super) struct NumberedRecords {
    topic: &'static str,
    record_bytes: usize,
    writer: Writer,
    next: u64,
    acknowledged: BTreeMap<i64, u64>,
}

impl NumberedRecords {
    pub(super) fn new(topic: &'static str, record_bytes: usize) -> Self {
        let (writer, acknowledged) = (Writer::default(), BTreeMap::new());
        Self { topic, record_bytes, writer, next: 0, acknowledged }
    }

    /// Writes the next `count` records. Returns whether all of them were acknowledged.
    pub(super) async fn append(&mut self, client: &Client, count: u64) -> bool {
        let numbers = self.next..self.next + count;
        self.next = numbers.end;
        let record = |number| {
            ProducerRecord::new(self.topic, content(number, self.record_bytes)).partition(0)
        };
        let records = numbers.clone().map(record).collect();
        let outcomes = self.writer.write(client, records).await;
        for (number, outcome) in numbers.zip(&outcomes) {
            if let Written::PartitionName(offset) = outcome {
                self.acknowledged.insert(*offset, number);
            }
        }
        outcomes.iter().all(|outcome| matches!(outcome, Written::PartitionName(_)))
    }

    /// The acknowledged offsets, in order.
    pub(super) fn offsets(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.acknowledged.keys().copied()
    }

    /// Forgets the records below an offset, which a rule has removed.
    pub(super) fn forget_below(&mut self, offset: i64) {
        self.acknowledged = self.acknowledged.split_off(&offset);
    }

    /// Acknowledged offsets at which `found` has no record or another one.
    pub(super) fn missing_from(&self, found: &[ConsumerRecord]) -> Vec<i64> {
        let found: BTreeMap<i64, &[u8]> = found
            .iter()
            .map(|record| (record.offset, record.value.as_deref().unwrap_or_default()))
            .collect();
        let is_there = |offset: &i64, number: u64| {
            found.get(offset) == Some(&&content(number, self.record_bytes)[..])
        };
        let missing =
            self.acknowledged.iter().filter(|(offset, number)| !is_there(offset, **number));
        missing.map(|(offset, _)| *offset).collect()
    }
}

/// The content of a record. Its pseudorandom bytes do not compress well.
pub(super) fn content(number: u64, bytes: usize) -> Vec<u8> {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_be_bytes()[3]
    };
    (0..bytes).map(|_| next()).collect()
}

/// The log start offset and the log end offset of the topic's only partition.
pub(super) async fn bounds(client: &Client, topic: &str) -> Result<(i64, i64), String> {
    let mut found = [0; 2];
    for (spec, offset) in [OffsetSpec::Earliest, OffsetSpec::Latest].into_iter().zip(&mut found) {
        let asked = [(partition(topic), spec)];
        let admin = client.admin();
        let reported =
            admin.list_offsets(&asked, IsolationLevel::ReadUncommitted).await.map_err(text)?;
        let (_, result) = reported.into_iter().next().ok_or("no offset was returned")?;
        *offset = result.map_err(text)?.offset;
    }
    Ok((found[0], found[1]))
}

/// Reads all records of the topic's only partition. The last record must exist; neither retention
/// nor compaction removes it here.
pub(super) async fn read_all(client: &Client, topic: &str) -> Result<Vec<ConsumerRecord>, String> {
    let (start, end) = bounds(client, topic).await?;
    let mut records: Vec<ConsumerRecord> = Vec::new();
    if start == end {
        return Ok(records);
    }
    let builder = client.consumer("").assign([partition(topic)]);
    let builder = builder.auto_offset_reset(OffsetReset::Earliest).fetch_max_wait(POLL_WAIT);
    let mut consumer = builder.build().await.map_err(text)?;
    let until = now() + READ_LIMIT;
    while records.last().is_none_or(|last| last.offset + 1 < end) {
        if now() > until {
            let last = records.last().map(|last| last.offset);
            return Err(format!("{topic} was read up to {last:?}, it ends at {end}"));
        }
        let received = consumer.recv_batch(BATCH_MAX, POLL_WAIT).await.map_err(text)?;
        records.extend(received.unwrap_or_default());
    }
    Ok(records)
}

fn partition(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}
