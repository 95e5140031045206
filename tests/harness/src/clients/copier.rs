//! Members of a group that process records exactly once with the client crate: each transaction
//! reads records of one topic, and writes to the other one.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_client::{Client, ConsumerRecord, ProducerRecord, Transaction};

use super::context::{ClientContext, ClientControl, RETRY_BACKOFF, TRANSACTION_TIMEOUT, TestTopic};
use super::process_history::ProcessHistory;
use super::transactions::send;
use crate::checker::{Event, TransactionOutcome};
use crate::clock::monotonic_ns;
use crate::runtime::block_on;
use crate::spawn;

/// The least number of records that a transaction writes. It waits for the acknowledgements of that
/// many before its commit.
const COPIES_MIN: usize = 2;

type Failure = Box<dyn Error + Send + Sync>;

/// What a copier does. A child process receives this as JSON; so does `peers/librdkafka_history.py`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyJob {
    pub bootstrap: String,
    pub group: String,
    pub input: String,
    pub output: TestTopic,
    /// A transaction writes one record for each that it reads, up to this number.
    pub copies_max: usize,
    pub session_timeout_ms: u64,
    /// How long a transaction stays open after its records were sent.
    pub open_ms: u64,
    /// One of this many transactions is aborted on purpose. 0 stands for none.
    pub abort_interval: u64,
    /// A compacted topic. The client crate aborts by sending a record without a key there, because
    /// it would join its group again after an error of the application.
    pub compacted_topic: String,
}

impl CopyJob {
    /// A job with small transactions, none of which is aborted on purpose.
    ///
    /// # Panics
    /// If the history has no transactional topic.
    pub fn new(group: &str, context: &ClientContext) -> Self {
        Self {
            bootstrap: context.bootstrap.clone(),
            group: group.to_owned(),
            input: context.topic.name.clone(),
            output: context.transactional_topic.clone().expect("the history has transactions"),
            copies_max: COPIES_MIN,
            session_timeout_ms: 10_000,
            open_ms: 0,
            abort_interval: 0,
            compacted_topic: String::new(),
        }
    }
}

/// Runs a copier as this program, until the standard input closes. It prints the lines of `process`.
///
/// # Panics
/// If `job` is not valid.
pub fn run_copier(process: u32, job: &str) {
    let job = serde_json::from_str(job).expect("the parent process passes a valid job");
    let control = Arc::new(ClientControl::default());
    let shared = Arc::clone(&control);
    spawn::thread("standard input", move || {
        // The input also closes if the parent process dies.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        shared.is_over.store(true, Ordering::Release);
    });
    block_on(work(&job, &ProcessHistory::of_child(process), &control));
}

/// Processes records whenever producers may send. It leaves the group when they may not, so that
/// the next member starts at the committed offsets.
pub(super) async fn work(job: &CopyJob, history: &ProcessHistory, control: &ClientControl) {
    let mut copier = Copier { job, history, control, attempts: 0, polled_ns: monotonic_ns() };
    while control.opened().await {
        if copier.run().await.is_err() {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}

struct Copier<'a> {
    job: &'a CopyJob,
    history: &'a ProcessHistory,
    control: &'a ClientControl,
    attempts: u64,
    /// The next poll started after this time.
    polled_ns: u64,
}

impl Copier<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let (job, control) = (self.job, self.control);
        let timeout = Duration::from_millis(job.session_timeout_ms);
        Client::connect(&job.bootstrap)
            .await?
            .exactly_once(job.group.as_str())
            .read([job.input.as_str()])
            .consumer(|consumer| consumer.session_timeout(timeout).heartbeat_interval(timeout / 3))
            .producer(|producer| {
                producer.transaction_timeout(TRANSACTION_TIMEOUT).linger(Duration::ZERO)
            })
            .run_until(control.closed(), async |records, transaction| {
                self.copy(records, transaction).await
            })
            .await?;
        Ok(())
    }

    /// Runs and records one transaction. Returns an error if it must be aborted.
    async fn copy(
        &mut self,
        records: Vec<ConsumerRecord>,
        transaction: &Transaction,
    ) -> Result<(), Failure> {
        if !self.control.is_open() {
            return Err("producers may not send now".into());
        }
        self.history.note(Event::BeginTransaction { group: Some(self.job.group.clone()) });
        self.history.poll(self.polled_ns, &records);
        self.attempts += 1;
        let written = self.write(records.len().min(self.job.copies_max), transaction).await;
        // The client crate commits the transaction now, and does not report the outcome.
        let outcome = match written {
            Ok(()) => TransactionOutcome::Unknown,
            Err(_) => TransactionOutcome::Aborted,
        };
        self.polled_ns = monotonic_ns();
        self.history.note(Event::EndTransaction { since_ns: self.polled_ns, outcome });
        written
    }

    async fn write(&self, copies: usize, transaction: &Transaction) -> Result<(), Failure> {
        let Self { job, history, .. } = self;
        for _ in COPIES_MIN..copies {
            let (_, record) = history.send_record(&history.next_partition(&job.output), 0);
            transaction.enqueue(record).await?;
        }
        for _ in 0..COPIES_MIN {
            send(history, &job.output, transaction).await?;
        }
        tokio::time::sleep(Duration::from_millis(job.open_ms)).await;
        if self.attempts.is_multiple_of(job.abort_interval) {
            transaction.send(ProducerRecord::new(&job.compacted_topic, "no key")).await?;
            panic!("a compacted topic accepted a record without a key");
        }
        Ok(())
    }
}
