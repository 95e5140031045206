//! `varve demo`: demonstrates that no record is lost when a broker crashes.
//!
//! The demo starts a broker and produces records with the client crate. It kills the broker with
//! SIGKILL while records are in flight, and restarts it. A new consumer then resumes from the
//! committed offsets. The demo checks everything that it claims, and exits with 0 only if all
//! checks pass.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use varve_client::{
    Client, CommitPolicy, Consumer, ConsumerRecord, NewTopic, OffsetReset, Producer,
    ProducerRecord, TopicPartition,
};
use varve_config::BrokerConfig;

use super::child::BrokerChild;
use super::clock;
use super::exit::CliError;
use super::progress::Progress;
use super::reserved_ports::ReservedPorts;
use super::style::Style;

const TOPIC: &str = "varves";
const GROUP: &str = "geologists";
const PARTITIONS: i32 = 3;

/// The options of `varve demo`.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Number of records to produce
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    records: u64,
    /// How many times to kill the broker
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100))]
    kills: u64,
}

pub(crate) async fn run(arguments: &DemoArgs) -> Result<(), CliError> {
    let folder = tempfile::Builder::new().prefix("varve-demo-").tempdir().map_err(|error| {
        CliError::failed(format!("failed to create a temporary directory: {error}"))
    })?;
    // The broker keeps its port after a restart, so that clients can reconnect.
    let mut reserved = ReservedPorts::default();
    write_config(folder.path(), reserved.address(0)?)?;
    let mut demo = Demo::start(folder.path())?;
    let outcome = demo.play(arguments).await;
    match &outcome {
        Ok(()) => demo.end()?,
        Err(_) => demo.keep_log(),
    }
    outcome
}

struct Demo {
    began: Instant,
    style: Style,
    folder: PathBuf,
    broker: BrokerChild,
    address: SocketAddr,
}

impl Demo {
    fn start(folder: &Path) -> Result<Self, CliError> {
        let began = clock::now();
        let mut broker = spawn(folder)?;
        let ports = broker.begin()?;
        let demo = Self {
            began,
            style: Style::of_stdout(),
            folder: folder.to_owned(),
            broker,
            address: ports.kafka,
        };
        let id = demo.broker.id();
        demo.print_line(&format!("Started a broker (process {id}) on {}.", ports.kafka));
        Ok(demo)
    }

    async fn play(&mut self, arguments: &DemoArgs) -> Result<(), CliError> {
        let client = self.connect().await?;
        let admin = client.admin();
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS);
        admin.create_topic(topic).await.map_err(CliError::failed)?;
        self.print_line(&format!("Created the topic `{TOPIC}` with {PARTITIONS} partitions."));

        let mut ledger = AcknowledgedOffsets::default();
        let producer = client.producer().build().await.map_err(CliError::failed)?;
        let first_half = arguments.records / 2;
        produce(&producer, 0..first_half, &mut ledger).await?;
        self.print_line(&format!(
            "Produced {first_half} records; each is acknowledged only when it is on the disk."
        ));

        let committed = self.consume_and_commit(first_half / 2).await?;
        let rounds = arguments.kills;
        let rest = arguments.records - first_half;
        for round in 0..rounds {
            let from = first_half + rest * round / rounds;
            let to = first_half + rest * (round + 1) / rounds;
            self.kill_while_producing(&producer, from..to, &mut ledger).await?;
        }
        producer.close().await.map_err(CliError::failed)?;
        let seen = self.resume(&committed, ledger.offsets.len() as u64).await?;
        self.verify(arguments.records, &ledger, &committed, &seen)
    }

    /// Consumes `count` records and commits their offsets. Then consumes more records without
    /// committing them, and stops without leaving the group, like a consumer that crashes.
    async fn consume_and_commit(&mut self, count: u64) -> Result<Committed, CliError> {
        let mut consumer = self.consumer().await?;
        let mut committed = Committed::default();
        for _ in 0..count {
            let record = next(&mut consumer).await?;
            consumer.mark(&record);
            committed.take(&record);
        }
        consumer.commit().await.map_err(CliError::failed)?;
        let extra = (count / 10).max(1);
        for _ in 0..extra {
            next(&mut consumer).await?;
        }
        // Does not call `close`, because a crashed consumer does not leave its group either.
        drop(consumer);
        self.print_line(&format!(
            "A consumer of the group `{GROUP}` processed {count} records and committed its \
             offsets ({}). It read {extra} more records and crashed before it committed them.",
            committed.describe()
        ));
        Ok(committed)
    }

    async fn kill_while_producing(
        &mut self,
        producer: &Producer,
        numbers: std::ops::Range<u64>,
        ledger: &mut AcknowledgedOffsets,
    ) -> Result<(), CliError> {
        let middle = numbers.start + (numbers.end - numbers.start) / 2;
        let mut deliveries = Vec::new();
        for number in numbers.start..middle {
            deliveries.push((number, enqueue(producer, number).await?));
        }
        let id = self.broker.id();
        let status = self.broker.kill()?;
        self.print_line(&format!(
            "{} Killed the broker (process {id}) while records were being produced: {status}.",
            self.style.error("SIGKILL.")
        ));
        for number in middle..numbers.end {
            deliveries.push((number, enqueue(producer, number).await?));
        }
        let began = clock::now();
        self.broker = spawn(&self.folder)?;
        let ports = self.broker.begin()?;
        let took = began.elapsed();
        if ports.kafka != self.address {
            return Err(CliError::failed(format!(
                "the broker restarted on another address: {}",
                ports.kafka
            )));
        }
        self.print_line(&format!(
            "Restarted the broker with the same data (process {}); it was ready after {} ms.",
            self.broker.id(),
            took.as_millis()
        ));
        let count = deliveries.len();
        for (number, delivery) in deliveries {
            let metadata = delivery.await.map_err(CliError::failed)?;
            ledger.acknowledged(number, metadata.partition, metadata.offset);
        }
        self.print_line(&format!(
            "The producer reconnected on its own: all {count} records of this part are \
             acknowledged."
        ));
        Ok(())
    }

    /// Consumes the records that the group has not committed yet, and checks the first offset.
    async fn resume(
        &mut self,
        committed: &Committed,
        total: u64,
    ) -> Result<Vec<ConsumerRecord>, CliError> {
        let mut consumer = self.consumer().await?;
        let expected = total - committed.numbers.len() as u64;
        let mut first: BTreeMap<i32, i64> = BTreeMap::new();
        let mut seen = Vec::new();
        let progress = Progress::new("records consumed", Some(expected));
        while (seen.len() as u64) < expected {
            let record = next(&mut consumer).await?;
            first.entry(record.partition).or_insert(record.offset);
            seen.push(record);
            progress.add(1);
        }
        progress.finish();
        for (partition, offset) in &first {
            let expected = committed.next.get(partition).copied().unwrap_or(0);
            if *offset != expected {
                return Err(CliError::failed(format!(
                    "partition {partition}: the consumer resumed at {offset}, but {expected} was \
                     committed"
                )));
            }
        }
        for record in &seen {
            consumer.mark(record);
        }
        consumer.close().await.map_err(CliError::failed)?;
        let starts: Vec<String> =
            first.iter().map(|(partition, offset)| format!("{partition} at {offset}")).collect();
        self.print_line(&format!(
            "A new consumer of the group resumed exactly at the committed offsets (partition {}) \
             and read {} records.",
            starts.join(", "),
            seen.len()
        ));
        Ok(seen)
    }

    /// Checks that every record exists exactly once, in order, and at the acknowledged offset.
    fn verify(
        &self,
        records: u64,
        ledger: &AcknowledgedOffsets,
        committed: &Committed,
        seen: &[ConsumerRecord],
    ) -> Result<(), CliError> {
        let mut positions: BTreeMap<u64, (i32, i64)> = committed.numbers.clone();
        let mut next = committed.next.clone();
        for record in seen {
            let number = number_of(record)?;
            if let Some((partition, offset)) =
                positions.insert(number, (record.partition, record.offset))
            {
                return Err(CliError::failed(format!(
                    "duplicate record {number}: {partition}@{offset} and {}@{}",
                    record.partition, record.offset
                )));
            }
            let expected = next.entry(record.partition).or_default();
            if record.offset != *expected {
                return Err(CliError::failed(format!(
                    "partition {}: offset {}, expected {expected}",
                    record.partition, record.offset
                )));
            }
            *expected += 1;
        }
        let lost: Vec<u64> =
            (0..records).filter(|number| !positions.contains_key(number)).collect();
        if let Some(first) = lost.first() {
            return Err(CliError::failed(format!(
                "{} acknowledged records are lost, the first is {first}",
                lost.len()
            )));
        }
        for (number, position) in &ledger.offsets {
            // If the broker recognises a retry as a duplicate, the acknowledgement may have no
            // offset.
            if position.1 >= 0 && positions.get(number) != Some(position) {
                return Err(CliError::failed(format!(
                    "record {number} was acknowledged at {position:?}, but is at {:?}",
                    positions.get(number)
                )));
            }
        }
        let verdict = format!(
            "All {records} records are there exactly once, in order, where they were acknowledged."
        );
        self.print_line(&self.style.success(&verdict));
        self.print_line("No acknowledged record was lost or duplicated.");
        Ok(())
    }

    async fn connect(&self) -> Result<Client, CliError> {
        Client::connect(&self.address.to_string()).await.map_err(CliError::failed)
    }

    async fn consumer(&self) -> Result<Consumer, CliError> {
        let client = self.connect().await?;
        client
            .consumer(GROUP)
            .subscribe([TOPIC])
            // With a static member ID, the next consumer replaces this one without waiting for a
            // timeout.
            .property("group.instance.id", "geologist-1")
            .auto_offset_reset(OffsetReset::Earliest)
            .commit(CommitPolicy::Manual)
            .build()
            .await
            .map_err(CliError::failed)
    }

    fn print_line(&self, words: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        let time = self.style.dim(&format!("{seconds:6.2} s "));
        // Ignores a closed standard output, because the checks must still run.
        let _ = writeln!(std::io::stdout().lock(), "{time} {words}");
    }

    fn end(&mut self) -> Result<(), CliError> {
        self.broker.terminate();
        let status = self.broker.wait()?;
        if !status.success() {
            return Err(CliError::failed(format!(
                "the broker did not shut down cleanly: {status}"
            )));
        }
        self.print_line("The broker shut down, and its data is removed.");
        Ok(())
    }

    /// Copies the broker's log out of the temporary directory before it is removed.
    fn keep_log(&self) {
        let kept = std::env::temp_dir().join(format!("varve-demo-{}.log", std::process::id()));
        if std::fs::copy(self.folder.join("broker.log"), &kept).is_ok() {
            eprintln!("See the broker's log: {}", kept.display());
        }
    }
}

fn write_config(folder: &Path, address: SocketAddr) -> Result<(), CliError> {
    let mut config = BrokerConfig { data_dir: folder.join("data"), ..BrokerConfig::default() };
    config.listeners.kafka.bind = address;
    config.http.bind = None;
    config.groups.initial_rebalance_delay_ms.0 = 0;
    Ok(std::fs::write(folder.join("broker.toml"), config.to_text())?)
}

fn spawn(folder: &Path) -> Result<BrokerChild, CliError> {
    BrokerChild::spawn(&folder.join("broker.toml"), &[], &folder.join("broker.log"))
}

/// The partition and the offset of each acknowledged record, by record number.
#[derive(Default)]
struct AcknowledgedOffsets {
    offsets: BTreeMap<u64, (i32, i64)>,
}

impl AcknowledgedOffsets {
    fn acknowledged(&mut self, number: u64, partition: i32, offset: i64) {
        self.offsets.insert(number, (partition, offset));
    }
}

/// The records that the group has committed.
#[derive(Default)]
struct Committed {
    /// The committed offset of each partition: one more than that of the last processed record.
    next: BTreeMap<i32, i64>,
    /// The partition and the offset of each processed record, by record number.
    numbers: BTreeMap<u64, (i32, i64)>,
}

impl Committed {
    fn take(&mut self, record: &ConsumerRecord) {
        self.next.insert(record.partition, record.offset + 1);
        if let Ok(number) = number_of(record) {
            self.numbers.insert(number, (record.partition, record.offset));
        }
    }

    fn describe(&self) -> String {
        let positions: Vec<String> = self
            .next
            .iter()
            .map(|(partition, offset)| {
                TopicPartition::new(TOPIC, *partition).to_string() + &format!(": {offset}")
            })
            .collect();
        positions.join(", ")
    }
}

async fn produce(
    producer: &Producer,
    numbers: std::ops::Range<u64>,
    ledger: &mut AcknowledgedOffsets,
) -> Result<(), CliError> {
    let mut deliveries = Vec::new();
    let progress = Progress::new("records produced", Some(numbers.end - numbers.start));
    for number in numbers {
        deliveries.push((number, enqueue(producer, number).await?));
    }
    for (number, delivery) in deliveries {
        let metadata = delivery.await.map_err(CliError::failed)?;
        ledger.acknowledged(number, metadata.partition, metadata.offset);
        progress.add(1);
    }
    progress.finish();
    Ok(())
}

async fn enqueue(producer: &Producer, number: u64) -> Result<varve_client::Delivery, CliError> {
    let record = ProducerRecord::new(TOPIC, format!("layer {number}")).key(number.to_string());
    producer.enqueue(record).await.map_err(CliError::failed)
}

async fn next(consumer: &mut Consumer) -> Result<ConsumerRecord, CliError> {
    let wait = Duration::from_secs(60);
    match tokio::time::timeout(wait, consumer.recv()).await {
        Ok(Ok(Some(record))) => Ok(record),
        Ok(Ok(None)) => Err(CliError::failed("the consumer stopped unexpectedly")),
        Ok(Err(error)) => Err(CliError::failed(error)),
        Err(_) => Err(CliError::failed(format!("no record received for {} s", wait.as_secs()))),
    }
}

fn number_of(record: &ConsumerRecord) -> Result<u64, CliError> {
    let text = record.value_str().and_then(|text| text.strip_prefix("layer "));
    text.and_then(|number| number.parse().ok()).ok_or_else(|| {
        CliError::failed(format!("unexpected record at {}@{}", record.partition, record.offset))
    })
}
