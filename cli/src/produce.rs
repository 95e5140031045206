//! `varve produce`: produces records from standard input or a file.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use varve_client::{Delivery, ProduceError, ProducerRecord, RecordMetadata};

use super::connection::ConnectionArgs;
use super::exit::CliError;
use super::format::{Format, InputRecord, Receipt, RecordReader, RecordView};
use super::output::quiet_pipe;
use super::progress::Progress;
use super::receipt::Receipts;
use super::{clock, spawn};

/// Maximum number of records that were read but not sent yet.
const READ_AHEAD_MAX: usize = 1_024;
/// Maximum number of records that wait for their acknowledgement.
const DELIVERIES_MAX: usize = 50_000;

/// The options of `varve produce`.
#[derive(Debug, clap::Args)]
pub(crate) struct ProduceArgs {
    /// Topic; omit it if the format contains %t
    #[arg(value_name = "TOPIC")]
    topic: Option<String>,
    /// Input format, such as '%k %v\n' (see docs/reference/command-line.md)
    #[arg(short, long, default_value = "%v\\n", value_name = "FORMAT")]
    format: String,
    /// Key of every record
    #[arg(short, long)]
    key: Option<String>,
    /// Header of every record
    #[arg(short = 'H', long = "header", value_name = "KEY:VALUE")]
    headers: Vec<String>,
    /// Partition of every record, instead of one chosen by key
    #[arg(short, long)]
    partition: Option<i32>,
    /// Compression type: none, gzip, snappy, lz4 or zstd
    #[arg(short = 'z', long, value_name = "CODEC")]
    compression: Option<String>,
    /// Required acknowledgements: all (or -1), 1, or 0
    #[arg(long, allow_hyphen_values = true, value_name = "ACKS")]
    acks: Option<String>,
    /// Send empty values as tombstones
    #[arg(short = 'Z', long)]
    tombstone: bool,
    /// Output for each acknowledged record; an empty format prints nothing. %b and %r are the
    /// brokers and the racks that have the record on disk
    #[arg(
        short,
        long,
        default_value = "Produced to partition %p at offset %o\\n",
        value_name = "FORMAT"
    )]
    output_format: String,
    /// Maximum number of records per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Read this file instead of standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    arguments: &ProduceArgs,
) -> Result<(), CliError> {
    let plan = Plan::of(arguments)?;
    let client = connection.connect().await?;
    let mut builder = client.producer();
    for (key, value) in connection.further_properties(|key, value| {
        varve_client::ProducerConfig::default().property(key, value)
    })? {
        builder = builder.property(&key, &value);
    }
    if let Some(codec) = &arguments.compression {
        builder = builder.property("compression.type", codec);
    }
    if let Some(acks) = &arguments.acks {
        builder = builder.property("acks", acks);
        if !matches!(acks.as_str(), "-1" | "all") {
            builder = builder.property("enable.idempotence", "false");
            if plan.output.as_ref().is_some_and(Format::has_receipt) {
                let message = format!(
                    "--acks {acks}: the brokers that have a record on disk are only known with \
                     --acks all"
                );
                return Err(CliError::usage(message).help("use --acks all, or omit %b and %r"));
            }
        }
    }
    let producer = builder.build().await?;
    let mut records = open_input(arguments, &plan)?;
    let mut acknowledged = Acknowledged::new(plan.output.clone(), Receipts::new(client.admin()));
    let began = clock::now();
    let mut sent = 0u64;
    let mut input_error = None;
    let interrupt = tokio::signal::ctrl_c();
    tokio::pin!(interrupt);
    loop {
        let record = tokio::select! {
            biased;
            _ = &mut interrupt => {
                acknowledged.is_interrupted = true;
                break;
            }
            // Prints acknowledgements while it waits for input, so that a user who types sees them
            // at once.
            () = acknowledged.next_outcome() => continue,
            record = records.recv(), if acknowledged.has_room() => record,
        };
        let record = match record {
            None => break,
            Some(Err(message)) => {
                input_error = Some(message);
                break;
            }
            Some(Ok(record)) => plan.record(record)?,
        };
        if let Some(rate) = arguments.rate {
            let due = Duration::from_secs_f64(float(sent) / float(rate));
            // Even a sleep of zero waits for the timer's next millisecond.
            if let Some(early) = due.checked_sub(began.elapsed()) {
                tokio::time::sleep(early).await;
            }
        }
        sent += 1;
        match producer.enqueue(record).await {
            Ok(delivery) => acknowledged.await_later(delivery),
            Err(error) => {
                acknowledged.rejected(&error);
                eprintln!("stopped at record {sent} of the input; later records were not sent");
                break;
            }
        }
    }
    acknowledged.finish().await;
    let closed = producer.close().await;
    acknowledged.outcome()?;
    closed.map_err(|error| CliError::failed(error.to_string()))?;
    match input_error {
        Some(message) => {
            Err(CliError::failed(message).help(format!("{sent} records before it were produced")))
        }
        None => Ok(()),
    }
}

/// The options that apply to every record.
struct Plan {
    topic: Option<String>,
    format: Format,
    output: Option<Format>,
    key: Option<String>,
    headers: Vec<(String, String)>,
    partition: Option<i32>,
    tombstone: bool,
}

impl Plan {
    fn of(arguments: &ProduceArgs) -> Result<Self, CliError> {
        let format = Format::parse(&arguments.format).map_err(CliError::usage)?;
        let output = match arguments.output_format.as_str() {
            "" => None,
            text => Some(output_format(text)?),
        };
        if arguments.topic.is_none() && !format.reads_topic() {
            return Err(CliError::usage("no topic given")
                .help("use varve produce TOPIC, or %t in the input format"));
        }
        let headers = arguments
            .headers
            .iter()
            .map(|header| {
                let (key, value) = header.split_once([':', '=']).ok_or_else(|| {
                    CliError::usage(format!("-H {header}: invalid format, expected KEY:VALUE"))
                })?;
                Ok((key.to_owned(), value.to_owned()))
            })
            .collect::<Result<_, CliError>>()?;
        Ok(Self {
            topic: arguments.topic.clone(),
            format,
            output,
            key: arguments.key.clone(),
            headers,
            partition: arguments.partition,
            tombstone: arguments.tombstone,
        })
    }

    fn record(&self, input: InputRecord) -> Result<ProducerRecord, CliError> {
        let topic = match (&self.topic, input.topic) {
            (Some(topic), _) => topic.clone(),
            (None, Some(topic)) => topic,
            (None, None) => return Err(CliError::usage("a record has no topic")),
        };
        let value = input.value.unwrap_or_default();
        let is_tombstone = self.tombstone && value.is_empty();
        let mut record = ProducerRecord::new(topic, value);
        if is_tombstone {
            record = record.null_value();
        }
        if let Some(key) = input.key.or_else(|| self.key.clone().map(String::into_bytes)) {
            record = record.key(key);
        }
        if let Some(partition) = input.partition.or(self.partition) {
            record = record.partition(partition);
        }
        if let Some(timestamp_ms) = input.timestamp_ms {
            record = record.timestamp_ms(timestamp_ms);
        }
        for (key, value) in &self.headers {
            record = record.header(key.clone(), value.clone());
        }
        for (key, value) in input.headers {
            record = match value {
                Some(value) => record.header(key, value),
                None => record.null_header(key),
            };
        }
        Ok(record)
    }
}

fn output_format(text: &str) -> Result<Format, CliError> {
    let format = Format::parse(text).map_err(CliError::usage)?;
    format.check_acknowledged().map_err(|message| {
        CliError::usage(format!("invalid output format {text:?}: {message}"))
            .help("the format of the input is set with -f")
    })?;
    Ok(format)
}

type Input = mpsc::Receiver<Result<InputRecord, String>>;

/// Starts to read records on a separate thread, because a read from a terminal or a pipe blocks.
fn open_input(arguments: &ProduceArgs, plan: &Plan) -> Result<Input, CliError> {
    let input: Box<dyn BufRead + Send> = match &arguments.file {
        Some(path) => {
            let file = File::open(path)
                .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))?;
            Box::new(BufReader::with_capacity(1 << 16, file))
        }
        None => Box::new(BufReader::with_capacity(1 << 16, std::io::stdin())),
    };
    let mut reader = RecordReader::new(plan.format.clone(), input).map_err(CliError::usage)?;
    let (sender, records) = mpsc::channel(READ_AHEAD_MAX);
    spawn::thread(move || {
        loop {
            let outcome = match reader.next() {
                Ok(None) => return,
                Ok(Some(record)) => Ok(record),
                Err(error) => Err(error.to_string()),
            };
            let is_last = outcome.is_err();
            if sender.blocking_send(outcome).is_err() || is_last {
                return;
            }
        }
    });
    Ok(records)
}

/// The deliveries in the order of their records, and their results.
struct Acknowledged {
    output: Option<Format>,
    waiting: VecDeque<Delivery>,
    /// Acknowledged records that are not printed yet, because their receipts are still missing.
    ///
    /// Invariant: `waiting` and `settled` together have at most [`DELIVERIES_MAX`] records.
    settled: Vec<RecordMetadata>,
    receipts: Receipts,
    failures: u64,
    first_failure: Option<String>,
    /// Why the receipts of some acknowledged records are unknown.
    receipt_failure: Option<String>,
    is_interrupted: bool,
    printed: Vec<u8>,
    pipe_is_closed: bool,
    progress: Progress,
}

impl Acknowledged {
    fn new(output: Option<Format>, receipts: Receipts) -> Self {
        Self {
            output,
            waiting: VecDeque::new(),
            settled: Vec::new(),
            receipts,
            failures: 0,
            first_failure: None,
            receipt_failure: None,
            is_interrupted: false,
            printed: Vec::new(),
            pipe_is_closed: false,
            progress: Progress::new("records acknowledged", None),
        }
    }

    fn has_room(&self) -> bool {
        self.waiting.len() + self.settled.len() < DELIVERIES_MAX
    }

    fn await_later(&mut self, delivery: Delivery) {
        self.waiting.push_back(delivery);
    }

    /// Waits until at least one delivery has completed, and handles it. Waits forever if there is
    /// none. This is cancel safe, because a delivery is removed only after it has completed.
    async fn next_outcome(&mut self) {
        let has_settled = self.settle_all();
        if !self.settled.is_empty() {
            return self.print_settled().await;
        }
        if has_settled {
            return;
        }
        // Writes the buffered output before it waits for the next acknowledgement.
        self.flush();
        let Some(delivery) = self.waiting.front_mut() else { return std::future::pending().await };
        let outcome = delivery.await;
        self.waiting.pop_front();
        self.on_outcome(outcome);
    }

    /// Handles all completed deliveries. Returns whether there were any.
    fn settle_all(&mut self) -> bool {
        let before = self.waiting.len();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        while let Some(delivery) = self.waiting.front_mut()
            && let Poll::Ready(outcome) = Pin::new(delivery).poll(&mut context)
        {
            self.waiting.pop_front();
            self.on_outcome(outcome);
        }
        self.waiting.len() < before
    }

    fn on_outcome(&mut self, outcome: Result<RecordMetadata, ProduceError>) {
        match outcome {
            Ok(metadata) if self.output.as_ref().is_some_and(Format::has_receipt) => {
                self.settled.push(metadata);
            }
            Ok(metadata) => self.print(&metadata, None),
            Err(error) => self.rejected(&error),
        }
    }

    /// Prints the settled records with their receipts. It requests the receipts after all these
    /// records were acknowledged.
    async fn print_settled(&mut self) {
        let topics: BTreeSet<String> =
            self.settled.iter().map(|metadata| metadata.topic.to_string()).collect();
        let receipts = self.receipts.ask(&topics).await;
        let receipts = receipts.unwrap_or_else(|error| {
            self.receipt_failure.get_or_insert_with(|| {
                format!("failed to look up the brokers that have the record: {error}")
            });
            Default::default()
        });
        for metadata in std::mem::take(&mut self.settled) {
            let at = (metadata.topic.to_string(), metadata.partition);
            self.print(&metadata, receipts.get(&at));
        }
    }

    fn print(&mut self, metadata: &RecordMetadata, receipt: Option<&Receipt>) {
        self.progress.add(1);
        let Some(format) = &self.output else { return };
        let view = RecordView {
            topic: &metadata.topic,
            partition: metadata.partition,
            offset: metadata.offset,
            timestamp_ms: metadata.timestamp_ms,
            receipt,
            ..RecordView::default()
        };
        format.print(&view, &mut self.printed);
        if self.printed.len() > 1 << 16 {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.printed.is_empty() {
            return;
        }
        let mut out = std::io::stdout().lock();
        self.pipe_is_closed |= out.write_all(&self.printed).and_then(|()| out.flush()).is_err();
        self.printed.clear();
    }

    fn rejected(&mut self, error: &ProduceError) {
        self.failures += 1;
        self.first_failure.get_or_insert_with(|| error.to_string());
    }

    async fn finish(&mut self) {
        while !self.waiting.is_empty() || !self.settled.is_empty() {
            self.next_outcome().await;
        }
        self.flush();
    }

    fn outcome(self) -> Result<(), CliError> {
        self.progress.finish();
        if let Some(first) = self.first_failure {
            return Err(CliError::failed(format!(
                "{} records were not acknowledged, the first: {first}",
                self.failures
            )));
        }
        if let Some(failure) = self.receipt_failure {
            return Err(CliError::failed(failure));
        }
        if self.pipe_is_closed {
            quiet_pipe(Err(std::io::ErrorKind::BrokenPipe.into()))?;
        }
        if self.is_interrupted {
            return Err(CliError::reported(130));
        }
        Ok(())
    }
}

#[expect(clippy::cast_precision_loss, reason = "a rate need not be exact")]
fn float(number: u64) -> f64 {
    number as f64
}
