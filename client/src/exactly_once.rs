//! Processing records exactly once: reads them, and commits their offsets together with what the
//! application writes.

mod batch_limit;

use crate::client::Client;
use crate::clock;
use crate::config::{CommitPolicy, IsolationLevel, OffsetReset};
use crate::consumer::{Consumer, ConsumerBuilder};
use crate::error::{ConnectError, ConsumeError, ProduceError, TransactionError};
use crate::net::Cluster;
use crate::producer::{Producer, ProducerBuilder, Transaction};
use crate::record::ConsumerRecord;
use batch_limit::BatchLimit;
use std::error::Error;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;

/// How long one call waits for records before the next one.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a run with assigned partitions commits while no records arrive, so that its offsets do
/// not expire. Kafka keeps offsets for at least a minute.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// Transactions in a row that may be rejected or too slow before [`ExactlyOnce::run`] fails.
const REJECTED_MAX: u32 = 10;

/// Reads records, and commits their offsets in the same transaction as the records that the
/// application writes. Made by [`Client::exactly_once`](crate::Client::exactly_once).
#[derive(Debug)]
#[must_use = "nothing is read before run().await"]
pub struct ExactlyOnce {
    client: Client,
    consumer: ConsumerBuilder,
    producer: ProducerBuilder,
    /// The default transactional ID. No other producer has it.
    transactional_id: String,
}

/// [`ExactlyOnce::run`] has ended. Records without a committed transaction are processed again by
/// the next run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExactlyOnceError {
    /// The handler failed. Its transaction was aborted.
    #[error("failed to process records, their transaction was aborted: {0}")]
    Handler(Box<dyn Error + Send + Sync>),
    /// The consumer or the producer could not start, and another attempt cannot help.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// [`Consumer::recv`](crate::Consumer::recv) failed.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The producer cannot continue, or brokers have rejected several transactions in a row.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// As [`Transaction`](Self::Transaction), and the handler took longer than a transaction may.
    #[error(
        "failed to commit a transaction: the handler took {took:.1?} for {records} record(s), \
         longer than {setting} of {limit:.1?}; raise {setting}, or process records faster"
    )]
    TimedOut {
        /// The number of records in the last transaction.
        records: usize,
        /// How long the handler took for them.
        took: Duration,
        /// The lower one of `transaction.timeout.ms` and `max.poll.interval.ms`.
        setting: &'static str,
        /// The configured value of that timeout.
        limit: Duration,
        /// How the transaction failed.
        source: Box<TransactionError>,
    },
}

impl Client {
    /// Processes the records of topics exactly once, as a member of group `group`.
    /// [`run`](ExactlyOnce::run) starts it.
    ///
    /// ```no_run
    /// # use varve_client::{Client, ProducerRecord};
    /// # async fn bill(client: Client) -> Result<(), varve_client::ExactlyOnceError> {
    /// client
    ///     .exactly_once("billing")
    ///     .read(["orders"])
    ///     .run(async |orders, txn| {
    ///         for order in orders {
    ///             let invoice = format!("invoice for {:?}", order.value_str());
    ///             txn.enqueue(ProducerRecord::new("invoices", invoice)).await?;
    ///         }
    ///         Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    pub fn exactly_once(&self, group: impl Into<String>) -> ExactlyOnce {
        let group = group.into();
        // The group fences members that have lost their partitions, so every run can have an ID of
        // its own.
        let transactional_id = format!("{group}-{:016x}", self.cluster().random());
        ExactlyOnce {
            client: self.clone(),
            consumer: self
                .consumer(group)
                .auto_offset_reset(OffsetReset::Earliest)
                .isolation_level(IsolationLevel::ReadCommitted)
                .commit(CommitPolicy::Manual),
            producer: self.producer().transactional_id(transactional_id.clone()),
            transactional_id,
        }
    }
}

impl ExactlyOnce {
    /// Reads these topics, sharing their partitions with the other members of the group.
    pub fn read<T: AsRef<str>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.consumer = self.consumer.subscribe(topics);
        self
    }

    /// Changes the settings of the consumer. By default it starts at the first record of a
    /// partition, and reads committed records only.
    pub fn consumer(mut self, configure: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder) -> Self {
        self.consumer = configure(self.consumer);
        self
    }

    /// Changes the settings of the producer. After a crash, other members of the group wait until
    /// the open transaction times out. A shorter
    /// [`transaction_timeout`](ProducerBuilder::transaction_timeout) shortens that, but the handler
    /// has to process one record within it.
    pub fn producer(mut self, configure: impl FnOnce(ProducerBuilder) -> ProducerBuilder) -> Self {
        self.producer = configure(self.producer);
        self
    }

    /// Passes records to `handler`, each time with a new transaction for the records that it
    /// writes. Commits the transaction and the offsets together after the handler has returned.
    ///
    /// The first call has one record. Later calls have up to 1,000: as many as the handler is
    /// expected to process in a quarter of `transaction_timeout` or `max_poll_interval`, whichever
    /// is lower. Offsets of aborted records are committed without a call.
    ///
    /// If the transaction fails, for example because a partition has moved to another member, the
    /// handler receives the records again. So it must not have other effects than records of the
    /// transaction. An outage of the cluster does not end the run, however long it takes.
    ///
    /// To stop, use [`run_until`](Self::run_until). If you drop the future instead, the open
    /// transaction is aborted and the group is left in the background, while the runtime exists. If
    /// the process ends before that, other members wait for `session_timeout` and
    /// `transaction_timeout`.
    ///
    /// # Errors
    /// [`ExactlyOnceError`]. Start again to continue.
    pub async fn run(
        self,
        handler: impl AsyncFnMut(
            Vec<ConsumerRecord>,
            &Transaction,
        ) -> Result<(), Box<dyn Error + Send + Sync>>,
    ) -> Result<(), ExactlyOnceError> {
        self.run_until(std::future::pending::<()>(), handler).await
    }

    /// As [`run`](Self::run), until the future `stop` completes, such as `tokio::signal::ctrl_c()`,
    /// and the last transaction is committed. On return, also after an error, the consumer has left
    /// its group.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_until<T>(
        self,
        stop: impl Future<Output = T>,
        mut handler: impl AsyncFnMut(
            Vec<ConsumerRecord>,
            &Transaction,
        ) -> Result<(), Box<dyn Error + Send + Sync>>,
    ) -> Result<(), ExactlyOnceError> {
        let mut attempts = Attempts::new(&self);
        let mut stop = pin!(stop);
        let starting = async {
            let producer = attempts.start(|| self.producer.clone().build()).await?;
            let consumer = attempts.start(|| self.consumer.clone().build()).await?;
            Ok::<_, ConnectError>((producer, consumer))
        };
        let (mut producer, mut consumer) = tokio::select! {
            biased;
            _ = &mut stop => return Ok(()),
            started = starting => started?,
        };
        let time_limit = TimeLimit::of(&producer, &consumer);
        let mut batch_limit = BatchLimit::new(time_limit.limit);
        let mut renew_at = clock::now() + RENEWAL_INTERVAL;
        let result: Result<(), ExactlyOnceError> = loop {
            let received = tokio::select! {
                biased;
                _ = &mut stop => break Ok(()),
                received = consumer.recv_batch(batch_limit.records(), RECEIVE_TIMEOUT) => received,
            };
            let records = match received {
                Ok(Some(records)) => records,
                Ok(None) => break Ok(()),
                Err(error) => break Err(error.into()),
            };
            let begun_at = clock::now();
            if records.is_empty() && !consumer.has_due_offsets(begun_at >= renew_at) {
                continue;
            }
            renew_at = begun_at + RENEWAL_INTERVAL;
            let mut call = HandlerCall { records: records.len(), ..HandlerCall::default() };
            let processed = process(&producer, &consumer, records, &mut handler, &mut call).await;
            batch_limit.on_transaction(call.records, clock::now() - begun_at);
            let error = match processed {
                Ok(()) => {
                    attempts.reset();
                    continue;
                }
                Err(ExactlyOnceError::Transaction(error)) => error,
                Err(error) => break Err(error),
            };
            // A handler that has failed may have waited for the cluster all the time.
            let is_too_slow = call.has_succeeded && call.took > time_limit.limit;
            let ended = tokio::select! {
                biased;
                _ = &mut stop => {
                    // After any other error, the transaction may be committed.
                    let is_aborted = error.is_abortable();
                    break if is_aborted { Ok(()) } else { Err(error.into()) };
                }
                ended = attempts.end_transaction(&mut producer, error.clone(), is_too_slow) => ended,
            };
            match ended {
                Ok(TransactionEnd::Committed) => attempts.reset(),
                Ok(TransactionEnd::Aborted) => consumer.rewind(),
                Ok(TransactionEnd::Unknown) => {
                    // A new member starts at the offsets that the group has committed.
                    let _ = consumer.close().await;
                    consumer = attempts.start(|| self.consumer.clone().build()).await?;
                }
                Err(error) => break Err(time_limit.explain(error, &call)),
            }
        };
        // There is nothing to commit or to flush any more.
        let _ = consumer.close().await;
        let _ = producer.close().await;
        result
    }
}

/// The longest time that the handler may take, and the property that sets it.
#[derive(Debug, Clone, Copy)]
struct TimeLimit {
    setting: &'static str,
    limit: Duration,
}

impl TimeLimit {
    fn of(producer: &Producer, consumer: &Consumer) -> Self {
        let timeout = producer.config().transaction_timeout;
        let interval = consumer.config().max_poll_interval;
        if timeout <= interval {
            TimeLimit { setting: "transaction.timeout.ms", limit: timeout }
        } else {
            TimeLimit { setting: "max.poll.interval.ms", limit: interval }
        }
    }

    /// Names this limit in the error of a transaction whose handler has exceeded it. Brokers report
    /// only the consequences, such as an old producer epoch.
    fn explain(self, error: ExactlyOnceError, call: &HandlerCall) -> ExactlyOnceError {
        let TimeLimit { setting, limit } = self;
        let &HandlerCall { records, took, .. } = call;
        match error {
            ExactlyOnceError::Transaction(source) if took > limit => {
                let source = Box::new(source);
                ExactlyOnceError::TimedOut { records, took, setting, limit, source }
            }
            error => error,
        }
    }
}

/// The measurements of one call of the handler.
#[derive(Debug, Default)]
struct HandlerCall {
    records: usize,
    took: Duration,
    has_succeeded: bool,
}

/// How a transaction has ended after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransactionEnd {
    Committed,
    Aborted,
    /// The response to a commit was lost, and another producer has ended the transaction since, or
    /// the cluster no longer knows it.
    Unknown,
}

/// Repeats what fails during an outage, until it succeeds.
struct Attempts<'a> {
    settings: &'a ExactlyOnce,
    cluster: &'a Cluster,
    backoff: Backoff,
    /// The transactions in a row that brokers have rejected, or that were too slow.
    rejected: u32,
}

impl<'a> Attempts<'a> {
    fn new(settings: &'a ExactlyOnce) -> Self {
        let cluster = settings.client.cluster();
        let config = cluster.config();
        let backoff = config.backoff();
        Attempts { settings, cluster, backoff, rejected: 0 }
    }

    /// A transaction is committed.
    fn reset(&mut self) {
        self.backoff.reset();
        self.rejected = 0;
    }

    async fn pause(&mut self) {
        tokio::time::sleep(self.backoff.next(self.cluster.jitter())).await;
    }

    /// Starts a producer or a consumer.
    async fn start<T, F>(&mut self, build: impl Fn() -> F) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        loop {
            match build().await {
                Err(error) if error.is_retriable() => {
                    tracing::warn!(%error, "failed to start processing records, retrying");
                    self.pause().await;
                }
                started => return started,
            }
        }
    }

    /// Waits until a transaction that has failed with `error` is committed or aborted. Returns an
    /// error if another transaction would fail, too.
    async fn end_transaction(
        &mut self,
        producer: &mut Producer,
        mut error: TransactionError,
        is_too_slow: bool,
    ) -> Result<TransactionEnd, ExactlyOnceError> {
        let is_pending = |error: &_| matches!(error, TransactionError::CommitPending { .. });
        let unconfirmed =
            if is_pending(&error) { TransactionEnd::Unknown } else { TransactionEnd::Aborted };
        while error.is_retriable() {
            tracing::warn!(%error, "failed to end transaction, retrying");
            self.pause().await;
            match producer.begin().await {
                Ok(next) => {
                    // The next transaction is empty, so this sends no request.
                    let _ = next.abort().await;
                    // Before it began, the producer has repeated what had failed last.
                    return Ok(if is_pending(&error) {
                        TransactionEnd::Committed
                    } else {
                        unconfirmed
                    });
                }
                Err(next) => error = next,
            }
        }
        // No other producer has the default ID. So the cluster has aborted a transaction that took
        // too long.
        let own_id = &self.settings.transactional_id;
        let has_timed_out = matches!(
            &error,
            TransactionError::Fenced { transactional_id, .. } if transactional_id == own_id
        );
        if !error.is_abortable() && !has_timed_out {
            return Err(error.into());
        }
        if is_too_slow || error.code().is_some_and(|code| !code.is_retriable()) {
            if self.rejected == REJECTED_MAX {
                return Err(error.into());
            }
            self.rejected += 1;
        }
        tracing::warn!(%error, "transaction not committed, processing its records again");
        self.pause().await;
        if has_timed_out {
            let builder = &self.settings.producer;
            *producer = self.start(|| builder.clone().build()).await?;
        }
        Ok(unconfirmed)
    }
}

/// Processes records in one transaction. Without records, it only commits offsets.
async fn process(
    producer: &Producer,
    consumer: &Consumer,
    records: Vec<ConsumerRecord>,
    mut handler: impl AsyncFnMut(
        Vec<ConsumerRecord>,
        &Transaction,
    ) -> Result<(), Box<dyn Error + Send + Sync>>,
    call: &mut HandlerCall,
) -> Result<(), ExactlyOnceError> {
    let mut transaction = producer.begin().await?;
    let called_at = clock::now();
    let handled = if records.is_empty() { Ok(()) } else { handler(records, &transaction).await };
    call.took = clock::now() - called_at;
    call.has_succeeded = handled.is_ok();
    match handled {
        Ok(()) => {
            if let Err(error) = transaction.commit_offsets(consumer).await {
                // If this fails, the producer repeats it before the next transaction.
                let _ = transaction.abort().await;
                return Err(error.into());
            }
        }
        // The handler has most likely returned the error of a record. The commit aborts the
        // transaction, and returns the reason.
        Err(_) if transaction.has_failed() => {}
        Err(error) => {
            let reason = error.to_string();
            let is_outage = is_outage(&*error);
            let aborted = transaction.abort().await;
            if !is_outage {
                return Err(ExactlyOnceError::Handler(error));
            }
            aborted?;
            return Err(TransactionError::Failed { code: None, reason }.into());
        }
    }
    transaction.commit().await?;
    Ok(())
}

/// Whether a handler has failed only because brokers were unavailable.
fn is_outage(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    error.downcast_ref::<ProduceError>().is_some_and(|error| {
        // Somebody has to create a missing topic.
        error.is_retriable() && error.code() != Some(ErrorCode::UnknownTopicOrPartition)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(error: impl Into<Box<dyn Error + Send + Sync>>, expected: bool) {
        let error = error.into();
        assert_eq!(is_outage(&*error), expected, "{error}");
    }

    #[test]
    fn only_outages_are_retried() {
        let unavailable = |code| ProduceError::TopicUnavailable {
            topic: "bills".to_owned(),
            waited: Duration::from_secs(60),
            reason: "no response".to_owned(),
            code,
        };
        check(unavailable(None), true);
        check(unavailable(Some(ErrorCode::LeaderNotAvailable)), true);
        check(unavailable(Some(ErrorCode::UnknownTopicOrPartition)), false);
        check(ProduceError::BufferFull { waited: Duration::from_secs(60) }, true);
        check(ProduceError::BufferTooSmall { size: 2, size_max: 1 }, false);
        check("no such customer", false);
    }
}
