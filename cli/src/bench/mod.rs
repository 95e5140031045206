//! `varve bench`: measures any cluster that speaks the Kafka protocol.
//!
//! With a rate, each record has a time at which it is due, and its latency counts from then. A stall
//! therefore counts for all records that it delays (no coordinated omission).

mod payload;
mod report;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use varve_client::{
    Client, Consumer, ErrorCode, NewTopic, OffsetReset, Producer, ProducerRecord, Topic,
    TopicPartition,
};
use varve_config::{ByteSize, DurationMs};
use varve_inspect::units::plural;

use self::payload::{HEADER_BYTES, Stamp, Values, Verifier};
use self::report::Side;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::offsets::Position;
use crate::output::{OutputArgs, print_note};
use crate::progress::Progress;
use crate::{clock, positions};

/// The rate of `e2e` if none is given.
const DEFAULT_RATE: u64 = 1_000;
/// Records that do not arrive in this time are missing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Records that are behind their schedule are still sent for this time after the end.
const OVERRUN_MAX: Duration = Duration::from_secs(10);
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// After this many records, the producer lets the client and the measurement run.
const BURST_MAX: u64 = 64;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure the throughput of a producer; with --rate, the time to the acknowledgement
    Produce(LoadArgs),
    /// Measure how fast a consumer reads a topic from its start
    Consume(TopicArgs),
    /// Measure the time from the producer to the consumer
    E2e(LoadArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct TopicArgs {
    /// The topic; its records stay
    #[arg(default_value = "varve-bench")]
    topic: String,
    /// Check that each record arrives once, in order and unchanged; exit with 10 if not
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    common: TopicArgs,
    /// Records per second [default: as many as possible; 1000 for e2e]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// How long records are produced, such as 30s or 5m
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// Records in this first part have no latency; at most half of the duration
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    warmup: Duration,
    /// The size of each value, such as 100 or 1KiB
    #[arg(long, default_value = "1KiB", value_parser = parse_size)]
    record_size: usize,
    /// The partitions of the topic, if it does not exist. It then keeps records for an hour
    #[arg(short, long, default_value_t = 6, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    DurationMs::parse_with_unit(text)
        .map(|duration| Duration::from_millis(duration.0))
        .ok_or("expected a time such as 30s")
}

fn parse_size(text: &str) -> Result<usize, String> {
    let size = ByteSize::parse(text)
        .filter(|size| (HEADER_BYTES as u64..=RECORD_BYTES_MAX).contains(&size.0));
    size.map(ByteSize::as_usize).ok_or(format!("expected a size from {HEADER_BYTES} to 64MiB"))
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &BenchCommand,
) -> Result<(), CliError> {
    let client = connection.connect_within(IDLE_TIMEOUT).await?;
    match command {
        BenchCommand::Consume(arguments) => consume(&client, arguments).await,
        BenchCommand::Produce(arguments) => load(connection, &client, arguments, false).await,
        BenchCommand::E2e(arguments) => load(connection, &client, arguments, true).await,
    }
}

async fn consume(client: &Client, arguments: &TopicArgs) -> Result<(), CliError> {
    let admin = client.admin();
    let count = partition_count(client, &arguments.topic).await?.ok_or_else(|| {
        CliError::failed(format!("{} does not exist", arguments.topic))
            .help("run varve bench produce first")
    })?;
    let numbers = Vec::from_iter(0..count);
    let starts = positions::resolve(&admin, &arguments.topic, &numbers, &Position::Start).await?;
    let mut ends = positions::resolve(&admin, &arguments.topic, &numbers, &Position::End).await?;
    ends.retain(|partition, end| *end > starts[partition]);
    if ends.is_empty() {
        return Err(CliError::failed(format!("{} has no records", arguments.topic))
            .help("run varve bench produce first"));
    }
    let total = ends.iter().map(|(partition, end)| end - starts[partition]).sum::<i64>();
    let progress = Progress::new("consuming", Some(total.unsigned_abs()));
    let mut consumer = open_consumer(client, &arguments.topic, count, &Position::Start).await?;
    let mut side = Side::new();
    let mut verifier = Verifier::default();
    let began = clock::now();
    // A partition that ends with a transaction marker has no last record.
    while !ends.is_empty()
        && let Ok(received) = tokio::time::timeout(IDLE_TIMEOUT, consumer.recv()).await
        && let Some(record) = received.map_err(CliError::failed)?
    {
        side.add(record.value.as_ref().map_or(0, |value| value.len()), clock::now() - began);
        progress.add(1);
        if arguments.verify {
            verifier.on_record(&record);
        }
        if ends.get(&record.partition).is_some_and(|end| record.offset + 1 >= *end) {
            ends.remove(&record.partition);
        }
    }
    progress.finish();
    verifier.missing += ends.len() as u64;
    report::print(&[("consumed", side)], arguments.verify.then_some(&verifier), &arguments.output)
}

/// `None` if the topic does not exist. Fails if a partition has no leader.
async fn partition_count(client: &Client, topic: &str) -> Result<Option<i32>, CliError> {
    let partitions = match client.admin().describe_topic(topic).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(None),
        described => described?.partitions,
    };
    match partitions.iter().find(|partition| partition.leader.is_none()) {
        Some(partition) => {
            Err(CliError::failed(format!("{topic}/{} has no leader", partition.partition))
                .help(format!("run varve why partition {topic}/{}", partition.partition)))
        }
        None => Ok(Some(partitions.len() as i32)),
    }
}

async fn open_consumer(
    client: &Client,
    topic: &str,
    count: i32,
    from: &Position,
) -> Result<Consumer, CliError> {
    let offsets =
        positions::resolve(&client.admin(), topic, &Vec::from_iter(0..count), from).await?;
    let builder = client.consumer("").assign((0..count).map(|partition| (topic, partition)));
    let mut consumer = builder.auto_offset_reset(OffsetReset::Earliest).build().await?;
    for (partition, offset) in offsets {
        consumer.seek(&TopicPartition::new(topic, partition), offset).map_err(CliError::failed)?;
    }
    Ok(consumer)
}

/// One run of `produce` or `e2e`.
struct Run<'a> {
    arguments: &'a LoadArgs,
    id: u64,
    rate: Option<u64>,
    began: Instant,
    /// The records that were sent to each partition.
    sent: RefCell<Vec<u64>>,
    is_finished: watch::Sender<bool>,
}

async fn load(
    connection: &ConnectionArgs,
    client: &Client,
    arguments: &LoadArgs,
    is_e2e: bool,
) -> Result<(), CliError> {
    let TopicArgs { topic, verify, output } = &arguments.common;
    let admin = client.admin();
    if partition_count(client, topic).await?.is_none() {
        admin
            .create_topic(
                NewTopic::new(topic)
                    .partitions(arguments.partitions)
                    .config("retention.ms", "3600000"),
            )
            .await?;
        print_note(&format!(
            "Created the topic {topic}. Remove it with varve topic delete {topic}."
        ));
    }
    let mut builder = client.producer();
    for (key, value) in connection.further_properties(|key, value| {
        varve_client::ProducerConfig::default().property(key, value)
    })? {
        builder = builder.property(&key, &value);
    }
    let producer = builder.build().await?;
    let count = producer.partition_count(topic).await.map_err(CliError::failed)?;
    let mut consumer = None;
    if is_e2e || *verify {
        consumer = Some(open_consumer(client, topic, count, &Position::End).await?);
    }
    let run = Run {
        arguments,
        id: rand::random(),
        rate: arguments.rate.or(is_e2e.then_some(DEFAULT_RATE)),
        began: clock::now(),
        sent: RefCell::new(vec![0; count as usize]),
        is_finished: watch::Sender::new(false),
    };
    let mut verifier = Verifier::of_run(run.id, count);
    let receiving = async {
        let Some(consumer) = &mut consumer else { return Ok(None) };
        if !is_e2e {
            let _ = run.is_finished.subscribe().wait_for(|is_finished| *is_finished).await;
        }
        run.receive(consumer, &mut verifier).await.map(Some)
    };
    let (produced, consumed) = tokio::try_join!(run.produce(&producer), receiving)?;
    let mut sides = vec![("produced", produced)];
    sides.extend(consumed.filter(|_| is_e2e).map(|side| ("consumed", side)));
    if run.rate.is_none() {
        print_note("Latencies need a schedule: set --rate below this throughput.");
    }
    report::print(&sides, (*verify || verifier.missing > 0).then_some(&verifier), output)
}

impl Run<'_> {
    async fn produce(&self, producer: &Producer) -> Result<Side, CliError> {
        let LoadArgs { duration, record_size, .. } = *self.arguments;
        let total = self.rate.map(|rate| (duration.as_secs_f64() * rate as f64).ceil() as u64);
        let progress = Progress::new("producing", total);
        // The buffer of the producer limits the deliveries that wait.
        let (sender, mut deliveries) = mpsc::unbounded_channel();
        let sending = async move {
            let topic = Topic::from(&self.arguments.common.topic);
            let mut values = Values::new(record_size);
            let count = self.sent.borrow().len() as u64;
            for number in 0.. {
                let due = self.due(number).await;
                if due >= duration {
                    break;
                }
                let stamp =
                    Stamp { run: self.id, index: number / count, due_us: due.as_micros() as u64 };
                let record = ProducerRecord::new(topic.clone(), values.make(stamp))
                    .partition((number % count) as i32);
                let delivery = producer.enqueue(record).await.map_err(CliError::failed)?;
                self.sent.borrow_mut()[(number % count) as usize] += 1;
                // An error means that a delivery has failed, which ends the run.
                let _ = sender.send(async move { delivery.await.map(|_| due) });
            }
            Ok(())
        };
        // The records that were sent are still measured and verified.
        let sending = async {
            tokio::select! {
                result = sending => return result,
                () = tokio::time::sleep(duration + OVERRUN_MAX) => print_note("Stopped behind the schedule: the cluster or this program cannot reach the rate."),
                _ = tokio::signal::ctrl_c() => print_note("Interrupted. Waiting for the records that were sent."),
            }
            Ok(())
        };
        let measuring = async {
            let mut side = Side::new();
            let mut pending = FuturesUnordered::new();
            let mut is_sending = true;
            while is_sending || !pending.is_empty() {
                tokio::select! {
                    delivery = deliveries.recv(), if is_sending => {
                        is_sending = delivery.is_some();
                        pending.extend(delivery);
                    }
                    Some(due) = pending.next() => {
                        self.count(&mut side, Result::map_err(due, CliError::failed)?);
                        progress.add(1);
                    }
                    () = tokio::time::sleep(IDLE_TIMEOUT), if !is_sending => {
                        let message = format!("the cluster has not acknowledged {}", plural(pending.len(), "record"));
                        return Err(CliError::failed(message).help("find the cause with varve why slow"));
                    }
                }
            }
            Ok(side)
        };
        let ((), side) = tokio::try_join!(sending, measuring)?;
        progress.finish();
        self.is_finished.send_replace(true);
        Ok(side)
    }

    /// Waits until a record is due, and returns that time.
    async fn due(&self, number: u64) -> Duration {
        if number.is_multiple_of(BURST_MAX) {
            tokio::task::yield_now().await;
        }
        let elapsed = clock::now() - self.began;
        let due =
            self.rate.map_or(elapsed, |rate| Duration::from_secs_f64(number as f64 / rate as f64));
        if due > elapsed {
            tokio::time::sleep(due - elapsed).await;
        }
        due
    }

    fn count(&self, side: &mut Side, due: Duration) {
        side.add(self.arguments.record_size, clock::now() - self.began);
        if self.rate.is_some() && due >= self.arguments.warmup.min(self.arguments.duration / 2) {
            side.add_latency(due);
        }
    }

    /// Reads until all records of this run have arrived, or none arrives any more.
    async fn receive(
        &self,
        consumer: &mut Consumer,
        verifier: &mut Verifier,
    ) -> Result<Side, CliError> {
        let mut side = Side::new();
        let mut finished = self.is_finished.subscribe();
        loop {
            let is_finished = *finished.borrow_and_update();
            let outstanding =
                if is_finished { verifier.outstanding(self.id, &self.sent.borrow()) } else { 1 };
            if outstanding == 0 {
                return Ok(side);
            }
            tokio::select! {
                biased;
                received = consumer.recv() => {
                    let stamp = received.map_err(CliError::failed)?.and_then(|record| verifier.on_record(&record));
                    if let Some(stamp) = stamp.filter(|stamp| stamp.run == self.id) {
                        self.count(&mut side, Duration::from_micros(stamp.due_us));
                    }
                }
                _ = finished.changed() => {}
                () = tokio::time::sleep(IDLE_TIMEOUT), if is_finished => {
                    verifier.missing += outstanding;
                    return Ok(side);
                }
            }
        }
    }
}
