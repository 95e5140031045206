//! Generates load: produces at full speed or at a fixed rate, consumes, and measures end-to-end
//! latency.
//!
//! At a fixed rate, latency is measured from the time at which a record was due, in steps of one
//! millisecond, and not from the time at which it was passed to the producer. This avoids
//! coordinated omission.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use crate::latency::Latencies;
use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{DeliveryResult, Message as _};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::Failure;

/// The usual size of a producer's buffer.
const BUFFER_KIB: u32 = 256 * 1024;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Records are taken from this many incompressible bytes.
const NOISE_BYTES: usize = 16 << 20;

/// The options for producing.
#[derive(Clone)]
pub(crate) struct Produce<'a> {
    pub(crate) bootstrap: &'a str,
    /// The properties for TLS and SASL.
    pub(crate) login: &'a [(&'static str, String)],
    pub(crate) topic: &'a str,
    pub(crate) record_bytes: usize,
    pub(crate) seconds: u64,
    /// Records per second. `None` means as fast as possible.
    pub(crate) rate: Option<u64>,
    pub(crate) linger_ms: u64,
    pub(crate) idempotent: bool,
    /// The number of seconds at the start without latency measurements.
    pub(crate) unmeasured_seconds: u64,
    /// The maximum number of records.
    pub(crate) records_max: u64,
    /// Ends the load early when it is set.
    pub(crate) stop: Option<&'a AtomicBool>,
    /// The size of the buffer for records without an acknowledgement.
    pub(crate) buffer_kib: u32,
    /// How long each transaction is open. `None` means without transactions.
    pub(crate) transaction: Option<Duration>,
    /// Whether each record has a new key.
    pub(crate) has_keys: bool,
    /// Further properties of the producer. They take precedence.
    pub(crate) properties: &'a [(&'a str, &'a str)],
}
impl<'a> Produce<'a> {
    /// An idempotent producer that sends records of 1 KiB as fast as possible.
    pub(crate) fn new(bootstrap: &'a str, topic: &'a str, seconds: u64) -> Self {
        Produce {
            bootstrap,
            login: &[],
            topic,
            record_bytes: 1024,
            seconds,
            rate: None,
            linger_ms: 5,
            idempotent: true,
            unmeasured_seconds: 0,
            records_max: u64::MAX,
            stop: None,
            buffer_kib: BUFFER_KIB,
            transaction: None,
            has_keys: false,
            properties: &[],
        }
    }
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    pub(crate) seconds: f64,
    pub(crate) latencies: Latencies,
    pub(crate) error: Option<String>,
}

impl Outcome {
    pub(crate) fn gigabytes(&self) -> f64 {
        self.bytes as f64 / 1e9
    }

    pub(crate) fn megabytes_per_second(&self) -> f64 {
        self.bytes as f64 / 1e6 / self.seconds
    }
}

/// Counts deliveries. It runs on the polling thread of librdkafka.
struct Deliveries {
    started: Instant,
    measured_from_us: usize,
    outcome: Arc<Mutex<Outcome>>,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, due_us: usize) {
        let now = self.started.elapsed();
        let mut outcome = self.outcome.lock().expect("no panic while counting");
        match result {
            Ok(message) => {
                outcome.records += 1;
                outcome.bytes += message.payload_len() as u64;
                outcome.seconds = now.as_secs_f64();
                if due_us >= self.measured_from_us {
                    let due = Duration::from_micros(due_us as u64);
                    outcome.latencies.record(now.saturating_sub(due));
                }
            }
            Err((error, _)) => outcome.error = Some(error.to_string()),
        }
    }
}

/// Runs `count` producers, each with its own connections. They share the rate and the buffer of `work`.
pub(crate) fn produce_with_several(work: &Produce<'_>, count: u32) -> Result<Outcome, Failure> {
    let rate = work.rate.map(|rate| rate / u64::from(count));
    let part = Produce { rate, buffer_kib: work.buffer_kib / count, ..work.clone() };
    let began = Instant::now();
    std::thread::scope(|scope| {
        let start = |_| {
            // Otherwise all producers would send at the same moments.
            std::thread::sleep(Duration::from_millis(25) / count);
            scope.spawn(|| (began.elapsed(), produce(&part)))
        };
        let mut sum = Outcome::default();
        for producer in Vec::from_iter((0..count).map(start)) {
            let (delay, outcome) = producer.join().expect("a producer does not panic");
            let outcome = outcome?;
            sum.records += outcome.records;
            sum.bytes += outcome.bytes;
            sum.seconds = sum.seconds.max(delay.as_secs_f64() + outcome.seconds);
            sum.latencies.append(outcome.latencies);
        }
        Ok(sum)
    })
}

/// Produces, waits for every acknowledgement, and returns the result.
pub(crate) fn produce(work: &Produce<'_>) -> Result<Outcome, Failure> {
    LazyLock::force(&NOISE);
    let outcome = Arc::new(Mutex::new(Outcome::default()));
    let started = Instant::now();
    let measured_from_us = usize::try_from(work.unmeasured_seconds * 1_000_000)?;
    let deliveries = Deliveries { started, measured_from_us, outcome: Arc::clone(&outcome) };
    let producer: ThreadedProducer<Deliveries> =
        producer_config(work).create_with_context(deliveries)?;
    if work.transaction.is_some() {
        producer.init_transactions(COMMIT_TIMEOUT)?;
        producer.begin_transaction()?;
    }
    send(work, &producer, started)?;
    if work.transaction.is_some() {
        commit(&producer)?;
    }
    producer.flush(Duration::from_secs(60))?;
    drop(producer);
    let outcome = std::mem::take(&mut *outcome.lock().expect("no panic while counting"));
    match outcome.error {
        Some(error) => Err(format!("producing to {}: {error}", work.topic).into()),
        None => Ok(outcome),
    }
}

fn client_config(work: &Produce<'_>) -> ClientConfig {
    let mut config: ClientConfig =
        work.login.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
    config.set("bootstrap.servers", work.bootstrap);
    config
}

fn producer_config(work: &Produce<'_>) -> ClientConfig {
    let mut config = client_config(work);
    config
        .set("acks", "all")
        .set("enable.idempotence", if work.idempotent { "true" } else { "false" })
        .set("linger.ms", work.linger_ms.to_string())
        .set("batch.size", "1000000")
        .set("queue.buffering.max.messages", "1000000")
        .set("queue.buffering.max.kbytes", work.buffer_kib.to_string());
    if work.linger_ms == 0 {
        // Without a linger, each record has its own request, even if several records are waiting.
        config.set("batch.num.messages", "1");
    }
    if work.transaction.is_some() {
        config.set("transactional.id", format!("compare-{}", std::process::id()));
    }
    for (key, value) in work.properties {
        config.set(*key, *value);
    }
    config
}

/// Commits the open transaction when all its records are acknowledged.
fn commit<C: ProducerContext + 'static>(producer: &ThreadedProducer<C>) -> Result<(), Failure> {
    // `commit_transaction` would wait for them in steps of 100 ms.
    while producer.in_flight_count() > 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(producer.commit_transaction(COMMIT_TIMEOUT)?)
}

/// Sends records until the time is over. Each begins with the microsecond at which it was due.
fn send(
    work: &Produce<'_>,
    producer: &ThreadedProducer<Deliveries>,
    started: Instant,
) -> Result<(), Failure> {
    let mut payload = vec![0; work.record_bytes];
    let end = Duration::from_secs(work.seconds);
    let mut sent = 0_u64;
    let mut transaction_began = Instant::now();
    let is_stopped = || work.stop.is_some_and(|stop| stop.load(Ordering::Relaxed));
    while sent < work.records_max && started.elapsed() < end && !is_stopped() {
        if work.transaction.is_some_and(|open| transaction_began.elapsed() >= open) {
            commit(producer)?;
            producer.begin_transaction()?;
            transaction_began = Instant::now();
        }
        let due = match work.rate {
            Some(rate) => Duration::from_millis(sent * 1000 / rate),
            None => started.elapsed(),
        };
        if let Some(left) = due.checked_sub(started.elapsed()) {
            std::thread::sleep(left);
        }
        let from = (sent as usize * 65_528) % (NOISE_BYTES - work.record_bytes);
        let due_us = due.as_micros() as u64;
        payload.copy_from_slice(&NOISE[from..from + work.record_bytes]);
        payload[..8].copy_from_slice(&due_us.to_le_bytes());
        let key = sent.to_be_bytes();
        let record: BaseRecord<'_, [u8], [u8], usize> = BaseRecord {
            key: work.has_keys.then_some(&key[..]),
            ..BaseRecord::with_opaque_to(work.topic, due_us as usize).payload(&*payload)
        };
        match producer.send(record) {
            Ok(()) => sent += 1,
            Err((error, _)) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::QueueFull) => {
                std::thread::sleep(Duration::from_millis(1));
            }
            Err((error, _)) => return Err(error.into()),
        }
    }
    Ok(())
}

static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; NOISE_BYTES];
    rand::fill(&mut bytes[..]);
    bytes
});

/// Reads `records` records from the start of all partitions.
pub(crate) fn consume(bootstrap: &str, topic: &str, records: u64) -> Result<Outcome, Failure> {
    consume_as(&Produce::new(bootstrap, topic, 0), records, || true)
}

/// Reads up to `records` records of the topic of `work` from its start, while the condition is true.
pub(crate) fn consume_as(
    work: &Produce<'_>,
    records: u64,
    mut condition: impl FnMut() -> bool,
) -> Result<Outcome, Failure> {
    let consumer = assigned(work, Offset::Beginning, "100")?;
    let started = Instant::now();
    let mut outcome = Outcome::default();
    while outcome.records < records && condition() {
        match consumer.poll(Duration::from_secs(10)) {
            Some(message) => {
                outcome.bytes += message?.payload_len() as u64;
                outcome.records += 1;
            }
            None => return Err(format!("{}: only {} records", work.topic, outcome.records).into()),
        }
    }
    outcome.seconds = started.elapsed().as_secs_f64();
    Ok(outcome)
}

fn assigned(
    work: &Produce<'_>,
    from: Offset,
    fetch_wait_ms: &str,
) -> Result<BaseConsumer, Failure> {
    let topic = work.topic;
    let consumer: BaseConsumer = client_config(work)
        .set("group.id", format!("compare-{}", std::process::id()))
        .set("enable.auto.commit", "false")
        .set("check.crcs", "false")
        .set("fetch.wait.max.ms", fetch_wait_ms)
        .set("queued.max.messages.kbytes", "262144")
        .set("queued.min.messages", "1000000")
        .create()?;
    let metadata = consumer.fetch_metadata(Some(topic), Duration::from_secs(10))?;
    let mut list = TopicPartitionList::new();
    for partition in metadata.topics()[0].partitions() {
        list.add_partition_offset(topic, partition.id(), from)?;
    }
    consumer.assign(&list)?;
    Ok(consumer)
}

/// Produces at a fixed rate and reads the same records. Measures the latency from the time at which
/// a record was due until it is received.
pub(crate) fn end_to_end(work: &Produce<'_>) -> Result<Outcome, Failure> {
    LazyLock::force(&NOISE);
    let consumer = assigned(work, Offset::End, "500")?;
    // The first poll determines the end positions. Earlier records do not count.
    drop(consumer.poll(Duration::from_secs(2)));
    let started = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let reader = std::thread::spawn({
        let stop = Arc::clone(&stop);
        let measured_from_us = work.unmeasured_seconds * 1_000_000;
        move || receive(&consumer, started, measured_from_us, &stop)
    });
    let ignored = Deliveries { started, measured_from_us: usize::MAX, outcome: Arc::default() };
    let producer: ThreadedProducer<Deliveries> =
        producer_config(work).create_with_context(ignored)?;
    send(work, &producer, started)?;
    producer.flush(Duration::from_secs(60))?;
    std::thread::sleep(Duration::from_millis(700));
    stop.store(true, Ordering::Relaxed);
    Ok(reader.join().expect("the reader does not panic"))
}

fn receive(
    consumer: &BaseConsumer,
    started: Instant,
    measured_from_us: u64,
    stop: &AtomicBool,
) -> Outcome {
    let mut outcome = Outcome::default();
    while !stop.load(Ordering::Relaxed) {
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(50)) else { continue };
        let now = started.elapsed();
        let Some(stamp) = message.payload().and_then(|bytes| bytes.first_chunk::<8>()) else {
            continue;
        };
        let due_us = u64::from_le_bytes(*stamp);
        outcome.records += 1;
        outcome.bytes += message.payload_len() as u64;
        outcome.seconds = now.as_secs_f64();
        if due_us >= measured_from_us {
            outcome.latencies.record(now.saturating_sub(Duration::from_micros(due_us)));
        }
    }
    outcome
}
