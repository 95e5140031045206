//! Producers of the client crate that write to several partitions in each transaction, and also
//! read the same topic. They abort some of the transactions on purpose.

use std::time::Duration;

use varve_client::{Consumer, ProduceError, Producer, ProducerRecord, Transaction};

use crate::bed::clients::context::{
    ClientContext, ClientControl, RETRY_PAUSE, TRANSACTION_TIMEOUT, connect,
};
use crate::bed::clients::reader::{assign, poll};
use crate::bed::payload;
use crate::checker::{Event, TransactionOutcome, value};
use crate::clock::{monotonic_ns, now};

/// The maximum number of records in a transaction.
const RECORDS_MAX: u32 = 4;
/// One of this many transactions is aborted on purpose.
const ABORT_INTERVAL: u32 = 5;
const PADDING_BYTES: usize = 20;

/// Runs transactions until the run ends. After a fatal error, a new producer with the same
/// transactional ID replaces the failed one.
pub(super) async fn work(name: &str, rate: u64, context: &ClientContext, control: &ClientControl) {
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
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let places = context.places_of(&context.transactional_topic);
        let consumer = assign(&client, &places, || control.is_over()).await;
        let Some(consumer) = consumer else { return };
        let process = context.recorder.open(name);
        context.recorder.note(process, Event::AssignFromStart { partitions: places });
        let sender = TransactionSender { process, count: 0, context };
        let mut worker = Worker { producer, consumer, sender, control };
        worker.run(rate).await;
        context.recorder.note(process, Event::Retired);
        // There is nothing left to send.
        let _ = tokio::time::timeout(Duration::from_secs(1), worker.producer.close()).await;
    }
}

/// Sends the values of a process in transactions, and records them.
pub(super) struct TransactionSender<'a> {
    pub(super) process: u32,
    /// The number of values that were sent.
    pub(super) count: u64,
    pub(super) context: &'a ClientContext,
}

impl TransactionSender<'_> {
    /// Sends the next value.
    ///
    /// # Errors
    /// If the value was not acknowledged. The caller must abort the transaction.
    pub(super) async fn send(&mut self, transaction: &Transaction) -> Result<(), ProduceError> {
        let topic = &self.context.transactional_topic;
        let at = self.context.place(topic, self.count);
        let value = value(self.process, self.count);
        self.count += 1;
        let payload = payload::write(value, &at, PADDING_BYTES);
        let record = ProducerRecord::new(topic.clone(), payload).partition(at.partition);
        self.note(Event::Send { at, value });
        let written = transaction.send(record).await?;
        self.note(Event::Acked { value, offset: (written.offset >= 0).then_some(written.offset) });
        Ok(())
    }

    pub(super) fn note(&self, event: Event) {
        self.context.recorder.note(self.process, event);
    }
}

/// A producer and a consumer that run transactions together.
struct Worker<'a> {
    producer: Producer,
    consumer: Consumer,
    sender: TransactionSender<'a>,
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
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        None
    }

    async fn complete(&mut self, transaction: Transaction, records: u32, is_commit: bool) {
        self.sender.note(Event::BeginTransaction { group: None });
        let is_written = self.write_and_read(&transaction, records).await.is_ok();
        let since_ns = monotonic_ns();
        let outcome = if is_written && is_commit {
            self.commit(transaction).await
        } else {
            // It is never committed, even if the coordinator does not answer.
            let _ = transaction.abort().await;
            TransactionOutcome::Aborted
        };
        self.sender.note(Event::EndTransaction { since_ns, outcome });
    }

    async fn write_and_read(
        &mut self,
        transaction: &Transaction,
        records: u32,
    ) -> Result<(), ProduceError> {
        for _ in 0..records {
            self.sender.send(transaction).await?;
        }
        // Other transactions are visible now if they are committed, and this one is not. The next
        // transaction repeats a failed poll.
        let TransactionSender { process, context, .. } = self.sender;
        let _ = poll(process, &mut self.consumer, context, || {}).await;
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
                Err(error) if error.possibly_written() => tokio::time::sleep(RETRY_PAUSE).await,
                Err(error) if error.is_abortable() => return TransactionOutcome::Aborted,
                Err(_) => break,
            }
        }
        TransactionOutcome::Unknown
    }
}
