//! Clients that continue while the broker is killed: idempotent producers with several batches in
//! flight, and a consumer that commits offsets. They use the wire protocol directly, so that the
//! tests cover only the broker, and every retry is visible.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::distr::Alphanumeric;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use varve_protocol::ErrorCode;
use varve_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest,
};
use varve_protocol::records::{BatchBuilder, Batches, Compression, DecompressLimits, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};

use super::context::{ClientContext, ClientControl};
use super::payload;
use super::process_history::ProcessHistory;
use crate::checker::{Event, Found, PartitionName, Seen, value};
use crate::clock::{monotonic_ns, now, sleep};
use crate::connection::{
    Connection, FETCH_VERSION, PRODUCE_VERSION, commit_request, fetch_request,
    offset_fetch_request, only_partition, produce_request,
};

/// The maximum number of batches in flight for one producer and partition. This is how many the
/// broker remembers (five, as in Kafka).
const IN_FLIGHT_PER_PARTITION_MAX: usize = 5;
const IN_FLIGHT_MAX: usize = 12;
/// A client fails after this time without progress, because the broker hangs.
const STUCK_LIMIT: Duration = Duration::from_secs(60);
const FETCH_WAIT_MS: i32 = 50;
/// The name of these clients in a history.
const WIRE: &str = "wire";

/// Produces until the run ends and every record is acknowledged. `seed` decides what it sends.
///
/// # Panics
/// If there is no progress for a minute.
pub(super) fn produce(seed: u64, context: &ClientContext, control: &ClientControl) {
    let mut producer = Producer {
        context,
        control,
        history: ProcessHistory::open(&context.recorder, WIRE),
        random: StdRng::seed_from_u64(seed),
        identity: None,
        sequences: BTreeMap::new(),
        pending: BTreeMap::new(),
        is_known: BTreeSet::new(),
    };
    until_done(context, |connection, last_progress| producer.run(connection, last_progress));
}

/// Reads from the committed offsets on, and commits regularly, until the run ends. `seed` decides
/// when it commits and when it restarts.
///
/// # Panics
/// If there is no progress for a minute.
pub(super) fn consume(group: &str, seed: u64, context: &ClientContext, control: &ClientControl) {
    let history = ProcessHistory::open(&context.recorder, WIRE);
    let random = StdRng::seed_from_u64(seed);
    let mut consumer = Consumer { context, control, group: group.to_owned(), history, random };
    until_done(context, |connection, last_progress| consumer.run(connection, last_progress));
}

/// Calls `run` with new connections to the only broker until it returns true. It must update the
/// time of its last progress.
fn until_done(
    context: &ClientContext,
    mut run: impl FnMut(&mut Connection, &mut Instant) -> io::Result<bool>,
) {
    let address = context.bootstrap.parse().expect("there is one broker");
    let mut last_progress = now();
    loop {
        match Connection::open(address).and_then(|mut opened| run(&mut opened, &mut last_progress))
        {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                assert!(now() - last_progress < STUCK_LIMIT, "the client is stuck: {error}");
                sleep(Duration::from_millis(5));
            }
        }
    }
}

/// A batch that was sent at least once and is not acknowledged.
struct Pending {
    values: Range<u64>,
    bytes: Bytes,
}

struct Producer<'a> {
    context: &'a ClientContext,
    control: &'a ClientControl,
    history: ProcessHistory,
    random: StdRng,
    identity: Option<(ProducerId, ProducerEpoch)>,
    /// The next sequence number of each partition.
    sequences: BTreeMap<i32, i32>,
    pending: BTreeMap<i32, VecDeque<Pending>>,
    /// Partitions in which a batch was acknowledged.
    is_known: BTreeSet<i32>,
}

impl Producer<'_> {
    /// Sends pending batches again in order, and then new ones. Returns whether the producer is done.
    fn run(
        &mut self,
        connection: &mut Connection,
        last_progress: &mut Instant,
    ) -> io::Result<bool> {
        let topic = &self.context.topic;
        self.identify(connection)?;
        let mut flight: VecDeque<(i32, i32)> = VecDeque::new();
        for (&partition, batches) in &self.pending {
            for pending in batches {
                let request = produce_request(&topic.name, partition, pending.bytes.clone());
                flight.push_back((partition, connection.send(PRODUCE_VERSION, &request)?));
            }
        }
        while !(self.control.is_over() && flight.is_empty()) {
            while self.control.is_open() && !self.control.is_over() && flight.len() < IN_FLIGHT_MAX
            {
                let partition = self.random.random_range(0..topic.partition_count);
                if self.pending.entry(partition).or_default().len() >= self.in_flight_max(partition)
                {
                    break;
                }
                let request = produce_request(&topic.name, partition, self.make_batch(partition));
                flight.push_back((partition, connection.send(PRODUCE_VERSION, &request)?));
                if self.random.random_bool(0.2) {
                    break;
                }
            }
            if let Some((partition, id)) = flight.pop_front() {
                let response =
                    only_partition(connection.receive::<ProduceRequest>(PRODUCE_VERSION, id)?)?;
                self.on_response(partition, response.error_code, response.base_offset)?;
            } else {
                sleep(Duration::from_millis(5));
            }
            *last_progress = now();
        }
        Ok(true)
    }

    /// Like Kafka, a broker accepts any first sequence of an unknown producer. Therefore, no batch
    /// may overtake the first one.
    fn in_flight_max(&self, partition: i32) -> usize {
        if self.is_known.contains(&partition) { IN_FLIGHT_PER_PARTITION_MAX } else { 1 }
    }

    fn identify(&mut self, connection: &mut Connection) -> io::Result<()> {
        if self.identity.is_some() {
            return Ok(());
        }
        let request =
            InitProducerIdRequest { transactional_id: None, ..InitProducerIdRequest::default() };
        let response = connection.call(2, &request)?;
        check("init producer id", response.error_code)?;
        self.identity =
            Some((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)));
        Ok(())
    }

    /// Builds the next batch for a partition, and records it as sent.
    fn make_batch(&mut self, partition: i32) -> Bytes {
        // Most batches are small. Some are large enough for the broker to write them in another way.
        let (count, size_max) = match self.random.random_range(0..20) {
            0 => (self.random.random_range(1..20), 20_000),
            1..5 => (1, 50),
            _ => (self.random.random_range(1..20), 500),
        };
        let mut builder = BatchBuilder::new(Compression::ALL[self.random.random_range(0..5)]);
        let (id, epoch) = self.identity.expect("the producer identifies itself first");
        let next = self.sequences.entry(partition).or_default();
        builder.set_producer(id, epoch, *next);
        let sequences = *next..*next + count;
        *next = sequences.end;
        let at = PartitionName::new(&self.context.topic.name, partition);
        let first = value(self.history.process(), self.history.sent());
        for sequence in sequences {
            let size = self.random.random_range(0..size_max);
            let padding = (&mut self.random).sample_iter(Alphanumeric).take(size);
            let value = payload::write_padded(self.history.send(at.clone(), None), &at, padding);
            let record = NewRecord {
                timestamp: TimestampMs(1_700_000_000_000 + i64::from(sequence)),
                key: Some(b"key"),
                value: Some(&value),
                headers: &[],
            };
            builder.push(record).expect("the batch is small");
        }
        let bytes = builder.build().expect("the batch has records");
        let values = first..value(self.history.process(), self.history.sent());
        self.pending
            .entry(partition)
            .or_default()
            .push_back(Pending { values, bytes: bytes.clone() });
        bytes
    }

    fn on_response(&mut self, partition: i32, error_code: i16, base_offset: i64) -> io::Result<()> {
        let code = ErrorCode::from_code(error_code);
        if code.is_retriable() {
            // This batch must be the next one in its partition. The producer therefore reconnects,
            // and sends it and all later batches again.
            return check("produce", error_code);
        }
        let pending = self.pending.entry(partition).or_default().pop_front();
        for (index, value) in (0..).zip(pending.expect("a response to a pending batch").values) {
            self.history.note(match code {
                ErrorCode::None if base_offset >= 0 => {
                    Event::Acked { value, offset: Some(base_offset + index) }
                }
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                    Event::Acked { value, offset: None }
                }
                _ => Event::Failed { value, error: format!("{code:?}") },
            });
        }
        self.is_known.insert(partition);
        Ok(())
    }
}

struct Consumer<'a> {
    context: &'a ClientContext,
    control: &'a ClientControl,
    group: String,
    history: ProcessHistory,
    random: StdRng,
}

impl Consumer<'_> {
    /// Reads from the committed offsets on. Returns whether the consumer is done, or restarts.
    fn run(
        &mut self,
        connection: &mut Connection,
        last_progress: &mut Instant,
    ) -> io::Result<bool> {
        self.history.note(Event::Subscribe { group: self.group.clone() });
        let mut positions = self.committed(connection)?;
        // The last committed offsets must still exist, so the consumer ends after it fetched them.
        let is_done = self.control.is_over();
        while !self.control.is_over() && !self.random.random_bool(0.02) {
            self.fetch(connection, &mut positions)?;
            *last_progress = now();
            if self.random.random_bool(0.6) {
                self.commit(connection, &positions)?;
            }
        }
        Ok(is_done)
    }

    fn at(&self, partition: i32) -> PartitionName {
        PartitionName::new(&self.context.topic.name, partition)
    }

    fn committed(&self, connection: &mut Connection) -> io::Result<Vec<(i32, i64)>> {
        let since_ns = monotonic_ns();
        // The only broker is the coordinator. The request is still necessary, because it creates
        // the topic for the offsets.
        let request = FindCoordinatorRequest { key: self.group.clone(), ..Default::default() };
        let response = connection.call(1, &request)?;
        check("find coordinator", response.error_code)?;
        let topic = &self.context.topic;
        let request = offset_fetch_request(&self.group, &topic.name, topic.partition_count);
        let response = connection.call(5, &request)?;
        check("offset fetch", response.error_code)?;
        let mut positions = Vec::new();
        for found in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            check("offset fetch", found.error_code)?;
            positions.push((found.partition_index, found.committed_offset));
        }
        for &(partition, offset) in &positions {
            let (group, at) = (self.group.clone(), self.at(partition));
            self.history.note(Event::CommitFetched { group, at, offset, since_ns });
        }
        Ok(positions.into_iter().map(|(partition, offset)| (partition, offset.max(0))).collect())
    }

    fn fetch(&self, connection: &mut Connection, positions: &mut [(i32, i64)]) -> io::Result<()> {
        let since_ns = monotonic_ns();
        let request = fetch_request(&self.context.topic.name, positions, FETCH_WAIT_MS);
        let response = connection.call::<FetchRequest>(FETCH_VERSION, &request)?;
        check("fetch", response.error_code)?;
        for found in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            check("fetch", found.error_code)?;
            let position = positions
                .iter_mut()
                .find(|position| position.0 == found.partition_index)
                .ok_or_else(|| io::Error::other("a partition that was not asked for"))?;
            let at = self.at(found.partition_index);
            match decode(&at, found.records.to_bytes()?) {
                Ok(mut records) => {
                    records.retain(|(offset, _)| *offset >= position.1);
                    let Some((last, _)) = records.last() else { continue };
                    position.1 = last + 1;
                    self.history.note(Event::Poll { since_ns, found: vec![Found { at, records }] });
                }
                Err(error) => {
                    self.history.note(Event::Corrupt { at: Some(at), error: error.to_string() });
                    return Err(io::Error::other("a corrupt batch"));
                }
            }
        }
        Ok(())
    }

    fn commit(&self, connection: &mut Connection, positions: &[(i32, i64)]) -> io::Result<()> {
        let request = commit_request(&self.group, &self.context.topic.name, positions);
        for &(partition, offset) in positions {
            let (group, at) = (self.group.clone(), self.at(partition));
            self.history.note(Event::CommitSent { group, at, offset });
        }
        let response = connection.call(6, &request)?;
        for found in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            check("offset commit", found.error_code)?;
            let partition = found.partition_index;
            let committed = positions.iter().find(|position| position.0 == partition);
            let offset = committed.map_or(-1, |position| position.1);
            let (group, at) = (self.group.clone(), self.at(partition));
            self.history.note(Event::CommitAcked { group, at, offset });
        }
        Ok(())
    }
}

/// Decodes the records of a fetch response, and checks the CRC of each batch.
fn decode(at: &PartitionName, bytes: Bytes) -> Result<Vec<Seen>, Box<dyn std::error::Error>> {
    let mut found = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch?;
        batch.check_crc()?;
        for record in batch.records(&DecompressLimits::default())? {
            let record = record?;
            let value = payload::read(record.value.as_deref().unwrap_or_default(), at);
            found.push((batch.offset_of(&record).0, value));
        }
    }
    Ok(found)
}

/// Turns an error code into an error, after which the client connects again.
fn check(what: &str, code: i16) -> io::Result<()> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        error => Err(io::Error::other(format!("{what}: {error:?} ({code})"))),
    }
}
