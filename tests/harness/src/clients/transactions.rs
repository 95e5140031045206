//! Producers of the client crate that write to several partitions in each transaction, and also
//! read the same topic. They abort some of the transactions on purpose.

use std::time::Duration;

use varve_client::{Consumer, ProduceError, Producer, Transaction};

use super::context::{
    ClientContext, ClientControl, RETRY_BACKOFF, TRANSACTION_TIMEOUT, TestTopic, connect,
};
use super::process_history::ProcessHistory;
use super::reader::{assign, poll};
use crate::checker::{Event, TransactionOutcome};
use crate::clock::{monotonic_ns, now};

/// The maximum number of records in a transaction.
const RECORDS_MAX: u32 = 4;
/// One of this many transactions is aborted on purpose.
const ABORT_INTERVAL: u32 = 5;
const PADDING_BYTES: usize = 20;

/// Runs transactions until the run ends. After a fatal error, a new producer with the same
/// transactional ID replaces the failed one.
pub(super) async fn work(name: &str, rate: u64, context: &ClientContext, control: &ClientControl) {
    let topic = context.transactional_topic.as_ref().expect("the history has transactions");
    let Some(client) = connect(context, control).await else { return };
    while !control.is_over() {
        let producer = client
            .producer()
            .transactional_id(name)
            .transaction_timeout(TRANSACTION_TIMEOUT)
            .linger(Duration::ZERO)
            .build()
            .await;
        let Ok(producer) = producer else {
            tokio::time::sleep(RETRY_BACKOFF).await;
            continue;
        };
        let partitions = topic.partitions();
        let consumer = assign(&client, &partitions, context, || control.is_over()).await;
        let Some(consumer) = consumer else { return };
        let history = ProcessHistory::open(&context.recorder, name);
        history.note(Event::AssignFromStart { partitions });
        let mut worker = Worker { producer, consumer, history, topic, control };
        worker.run(rate).await;
        // There is nothing left to send.
        let _ = tokio::time::timeout(Duration::from_secs(1), worker.producer.close()).await;
    }
}

/// Sends the next value of a process in a transaction, and waits for its acknowledgement.
///
/// # Errors
/// If the value was not acknowledged. The caller must abort the transaction.
pub(super) async fn send(
    history: &ProcessHistory,
    topic: &TestTopic,
    transaction: &Transaction,
) -> Result<(), ProduceError> {
    let (value, record) = history.send_record(&history.next_partition(topic), PADDING_BYTES);
    history.acked(value, transaction.send(record).await?.offset);
    Ok(())
}

/// A producer and a consumer that run transactions together.
struct Worker<'a> {
    producer: Producer,
    consumer: Consumer,
    history: ProcessHistory,
    topic: &'a TestTopic,
    control: &'a ClientControl,
}

impl Worker<'_> {
    /// Runs transactions until the run ends or the producer cannot continue.
    async fn run(&mut self, rate: u64) {
        let turn = Duration::from_micros(1_000_000 / rate);
        let mut due = now();
        for number in 0_u32.. {
            let records = 1 + number % RECORDS_MAX;
            // Missed turns are not made up for.
            due = (due + turn * records).max(now());
            tokio::time::sleep_until(due.into()).await;
            if !self.control.opened().await {
                return;
            }
            let Some(transaction) = self.begin().await else { return };
            // The previous transaction may have ended late. This one is empty, and is dropped.
            if self.control.is_open() {
                let is_commit = number % ABORT_INTERVAL != 0;
                self.complete(transaction, records, is_commit).await;
            }
        }
    }

    /// Begins a transaction after the previous one has ended.
    async fn begin(&self) -> Option<Transaction> {
        while !self.control.is_over() {
            match self.producer.begin().await {
                Ok(transaction) => return Some(transaction),
                Err(error) if error.is_fatal() => return None,
                Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        }
        None
    }

    async fn complete(&mut self, transaction: Transaction, records: u32, is_commit: bool) {
        self.history.note(Event::BeginTransaction { group: None });
        let is_written = self.write_and_read(&transaction, records).await.is_ok();
        let since_ns = monotonic_ns();
        let outcome = if is_written && is_commit {
            self.commit(transaction).await
        } else {
            // It is never committed, even if the coordinator does not respond.
            let _ = transaction.abort().await;
            TransactionOutcome::Aborted
        };
        self.history.note(Event::EndTransaction { since_ns, outcome });
    }

    async fn write_and_read(
        &mut self,
        transaction: &Transaction,
        records: u32,
    ) -> Result<(), ProduceError> {
        for _ in 0..records {
            send(&self.history, self.topic, transaction).await?;
        }
        // Other transactions are visible now if they are committed, and this one is not. The next
        // transaction repeats a failed poll.
        let _ = poll(&self.history, &mut self.consumer, || {}).await;
        Ok(())
    }

    async fn commit(&self, transaction: Transaction) -> TransactionOutcome {
        match transaction.commit().await {
            Ok(()) => TransactionOutcome::Committed,
            Err(error) if error.possibly_written() => self.complete_commit().await,
            Err(_) => TransactionOutcome::Aborted,
        }
    }

    /// Finds out whether a transaction was committed: the next one begins after its commit.
    async fn complete_commit(&self) -> TransactionOutcome {
        while !self.control.is_over() {
            match self.producer.begin().await {
                Ok(_) => return TransactionOutcome::Committed,
                Err(error) if error.possibly_written() => tokio::time::sleep(RETRY_BACKOFF).await,
                Err(error) if error.is_abortable() => return TransactionOutcome::Aborted,
                Err(_) => break,
            }
        }
        TransactionOutcome::Unknown
    }
}
