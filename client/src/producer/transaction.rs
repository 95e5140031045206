//! Transactions: records to several partitions, and offsets of consumers, that become visible together or not at all.
//!
//! `phase` has their state, and `lifecycle` begins and ends them. `coordinator` has the requests,
//! and `call` repeats these and sorts their errors.

mod call;
mod coordinator;
mod lifecycle;
mod phase;

pub(super) use phase::Transactions;

use super::Producer;
use crate::consumer::Consumer;
use crate::error::{ProduceError, TransactionError};
use crate::record::{ProducerRecord, RecordMetadata};

/// An open transaction. Made by [`Producer::begin`].
///
/// Consumers with [`IsolationLevel::ReadCommitted`](crate::IsolationLevel::ReadCommitted) receive its records after the
/// [commit](Self::commit), all of them, and otherwise none. Dropping a transaction aborts it in the background.
#[derive(Debug)]
#[must_use = "dropping a transaction aborts it"]
pub struct Transaction {
    producer: Producer,
    number: u64,
    has_ended: bool,
}

impl Producer {
    /// Begins a transaction. The producer needs a [transactional ID](crate::ProducerBuilder::transactional_id). One
    /// transaction at a time can be open; if the previous one was dropped, this waits until it is aborted.
    ///
    /// While a transaction is open, clones of the producer send their records within it, too.
    ///
    /// # Errors
    /// [`TransactionError`]. After a [failed commit](TransactionError::CommitPending), this completes the commit first,
    /// and returns [`TransactionError::Failed`] if the transaction was aborted instead.
    pub async fn begin(&self) -> Result<Transaction, TransactionError> {
        let shared = &self.handle.shared;
        let transactions = shared.transactions.as_ref();
        let transactions = transactions.ok_or(TransactionError::NoTransactionalId)?;
        let number = transactions.begin(shared).await?;
        Ok(Transaction { producer: self.clone(), number, has_ended: false })
    }
}

impl Transaction {
    /// Sends a record within the transaction, and waits for its acknowledgement, as [`Producer::send`] does.
    ///
    /// # Errors
    /// [`ProduceError`]; its [`is_abortable`](ProduceError::is_abortable) returns whether the transaction has failed.
    pub async fn send(&self, record: ProducerRecord) -> Result<RecordMetadata, ProduceError> {
        self.producer.send(record).await
    }

    /// Puts a record of the transaction into the buffer, as [`Producer::enqueue`] does. [`commit`](Self::commit) waits
    /// for its acknowledgement, and fails without it.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub async fn enqueue(&self, record: ProducerRecord) -> Result<(), ProduceError> {
        self.producer.enqueue(record).await.map(drop)
    }

    /// Commits within the transaction the offsets of all records that the consumer has returned so far. The consumer
    /// needs [`CommitPolicy::Manual`](crate::CommitPolicy::Manual).
    ///
    /// The transaction fails if the consumer has lost a partition with such records. That is how a record is processed
    /// once even if its partition moves to another consumer (KIP-447). After a transaction was aborted,
    /// [`Consumer::rewind`] makes the consumer return its records again.
    ///
    /// # Errors
    /// [`TransactionError`]. The transaction can only be aborted then.
    pub async fn commit_offsets(&mut self, consumer: &Consumer) -> Result<(), TransactionError> {
        let shared = &self.producer.handle.shared;
        let committed = match consumer.transaction_offsets() {
            Ok(offsets) => self.transactions().commit_offsets(shared, offsets).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &committed {
            // Without these offsets, the records would be processed again after the commit.
            shared.accumulator.lock().fail_transaction(error.code(), error.to_string());
            shared.signal.wake.notify_one();
        }
        committed
    }

    /// Waits until all records are acknowledged, and commits the transaction. If it has failed, aborts it.
    ///
    /// If the future is dropped, the transaction is either committed or aborted in the background.
    ///
    /// # Errors
    /// [`TransactionError`]. The transaction is aborted, except after [`TransactionError::CommitPending`].
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let result = self.transactions().commit(&self.producer.handle.shared).await;
        self.has_ended = true;
        result
    }

    /// Aborts the transaction, and waits until the cluster has confirmed it. Records that were not sent yet are dropped.
    ///
    /// # Errors
    /// [`TransactionError`] if the cluster has not confirmed it. Even then, the transaction is
    /// never committed.
    pub async fn abort(mut self) -> Result<(), TransactionError> {
        let result = self.transactions().abort(&self.producer.handle.shared).await;
        // Otherwise it is tried again in the background.
        self.has_ended = result.is_ok();
        result
    }

    /// Whether the transaction can only be aborted.
    pub fn has_failed(&self) -> bool {
        self.producer.handle.shared.accumulator.lock().transaction_failure().is_some()
    }

    fn transactions(&self) -> &Transactions {
        let transactions = self.producer.handle.shared.transactions.as_ref();
        transactions.expect("only transactional producers begin transactions")
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.has_ended {
            self.transactions().on_dropped(self.number);
            // The sender aborts it: there may be no runtime here.
            self.producer.handle.shared.signal.wake.notify_one();
        }
    }
}
