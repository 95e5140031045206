//! Does a job with the rdkafka crate.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{BorrowedMessage, DeliveryResult, Message as _};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;

use super::job::{IDLE, Job, Measurement, Outcome, Payloads, SETTLING, Workload};
use crate::Failure;

pub(crate) fn run(job: &Job) -> Result<Outcome, Failure> {
    match job.workload {
        Workload::Produce => produce(job),
        Workload::Consume => consume(job),
        Workload::Latency => latency(job),
        Workload::EndToEnd => end_to_end(job),
        Workload::Idle => idle(job),
    }
}

type Producer = ThreadedProducer<Deliveries>;
type Record<'a> = BaseRecord<'a, [u8], [u8]>;

/// Counts outstanding acknowledgements. librdkafka reports them on a thread of the producer.
///
/// `Producer::flush` is no alternative: it can return 100 ms after the last acknowledgement.
struct Deliveries {
    outstanding: AtomicUsize,
    /// The first error.
    error: OnceLock<String>,
    /// The thread that waits until nothing is outstanding.
    waiting: Thread,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            // Only the first error is stored.
            let _ = self.error.set(error.to_string());
        }
        if self.outstanding.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.waiting.unpark();
        }
    }
}

impl Deliveries {
    /// Waits until nothing is outstanding.
    fn wait(&self) -> Result<(), Failure> {
        while self.outstanding.load(Ordering::Acquire) > 0 {
            std::thread::park();
        }
        match self.error.get() {
            Some(error) => Err(error.clone().into()),
            None => Ok(()),
        }
    }
}

fn config(job: &Job) -> rdkafka::ClientConfig {
    let mut config = rdkafka::ClientConfig::new();
    for (name, value) in &job.properties {
        config.set(name, value);
    }
    config
}

fn producer(job: &Job) -> Result<Producer, Failure> {
    let deliveries = Deliveries {
        outstanding: AtomicUsize::new(0),
        error: OnceLock::new(),
        waiting: std::thread::current(),
    };
    Ok(config(job).create_with_context(deliveries)?)
}

fn consumer(job: &Job, pass: &str) -> Result<BaseConsumer, Failure> {
    let consumer: BaseConsumer = config(job).set("group.id", job.group(pass)).create()?;
    consumer.subscribe(&[job.topic.as_str()])?;
    Ok(consumer)
}

fn produce(job: &Job) -> Result<Outcome, Failure> {
    let (producer, payloads) = (producer(job)?, Payloads::new(job));
    send_all(&producer, job, &payloads, job.warm_up)?;
    let measurement = Measurement::begin();
    send_all(&producer, job, &payloads, job.records)?;
    measurement.end()
}

/// Sends `count` records and checks the acknowledgement of each.
fn send_all(
    producer: &Producer,
    job: &Job,
    payloads: &Payloads,
    count: usize,
) -> Result<(), Failure> {
    for index in 0..count {
        send(producer, record(job, payloads, index))?;
    }
    producer.context().wait()
}

fn record<'a>(job: &'a Job, payloads: &'a Payloads, index: usize) -> Record<'a> {
    let mut record: Record<'a> = BaseRecord::to(&job.topic).payload(&payloads.value(index)[..]);
    record.key = payloads.key(index).map(|key| &key[..]);
    record
}

/// Puts a record into the queue of the producer, and waits while the queue is full.
fn send(producer: &Producer, mut record: Record<'_>) -> Result<(), Failure> {
    producer.context().outstanding.fetch_add(1, Ordering::AcqRel);
    loop {
        match producer.send(record) {
            Ok(()) => return Ok(()),
            Err((error, rejected)) => {
                if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                    return Err(error.into());
                }
                record = rejected;
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

fn consume(job: &Job) -> Result<Outcome, Failure> {
    read(job, "warm-up", job.warm_up)?;
    read(job, "measured", job.records)
}

/// Reads `count` records. The measurement begins with the first one.
fn read(job: &Job, pass: &str, count: usize) -> Result<Outcome, Failure> {
    let consumer = consumer(job, pass)?;
    receive(&consumer)?;
    let measurement = Measurement::begin();
    for _ in 1..count {
        receive(&consumer)?;
    }
    measurement.end()
}

fn receive(consumer: &BaseConsumer) -> Result<BorrowedMessage<'_>, Failure> {
    loop {
        if let Some(message) = consumer.poll(Duration::from_secs(1)) {
            return Ok(message?);
        }
    }
}

fn latency(job: &Job) -> Result<Outcome, Failure> {
    let (producer, payloads) = (producer(job)?, Payloads::new(job));
    one_by_one(job, |index| {
        send(&producer, record(job, &payloads, index))?;
        producer.context().wait()
    })
}

fn end_to_end(job: &Job) -> Result<Outcome, Failure> {
    let (producer, payloads) = (producer(job)?, Payloads::new(job));
    let consumer = consumer(job, "end-to-end")?;
    one_by_one(job, |index| {
        let key = Job::unique_key(index);
        send(&producer, record(job, &payloads, index).key(key.as_bytes()))?;
        // The topic also contains the records of earlier processes.
        while receive(&consumer)?.key() != Some(key.as_bytes()) {}
        Ok(())
    })
}

/// Measures `step` for each record.
fn one_by_one(
    job: &Job,
    mut step: impl FnMut(usize) -> Result<(), Failure>,
) -> Result<Outcome, Failure> {
    (0..job.warm_up).try_for_each(&mut step)?;
    let mut measurement = Measurement::begin();
    for index in job.warm_up..job.warm_up + job.records {
        let began = Instant::now();
        step(index)?;
        measurement.latencies.record(began.elapsed());
    }
    measurement.end()
}

fn idle(job: &Job) -> Result<Outcome, Failure> {
    let consumer = consumer(job, "idle")?;
    while consumer.assignment()?.count() < job.partitions {
        poll_empty(&consumer, Duration::from_millis(100))?;
    }
    poll_empty(&consumer, SETTLING)?;
    let measurement = Measurement::begin();
    poll_empty(&consumer, IDLE)?;
    measurement.end()
}

/// Waits for a record, which must not arrive within `time`.
fn poll_empty(consumer: &BaseConsumer, time: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    // `poll` returns early after events that are no records.
    while let Some(left) = time.checked_sub(began.elapsed()) {
        if let Some(message) = consumer.poll(left) {
            message?;
            return Err("received a record from an empty topic".into());
        }
    }
    Ok(())
}
