//! Processes records concurrently, and keeps the order within a partition or a key.

use super::state::{Admission, ReturnedRecord};
use super::{Consumer, ConsumerInner};
use crate::clock;
use crate::error::{CommitError, ConsumeError};
use crate::murmur2::murmur2;
use crate::record::ConsumerRecord;
use crate::spawn::spawn_in;
use std::future::Future;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

/// How many records are processed at once, and which wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Concurrency {
    /// One record at a time.
    Serial,
    /// Records of the same partition in order. At most this many records at once.
    PerPartition(usize),
    /// Records with the same key in order. At most this many records at once. Records without a key are processed as
    /// with `PerPartition`.
    PerKey(usize),
    /// In any order. At most this many records at once.
    Unordered(usize),
}

/// [`Consumer::run`] ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError<E> {
    /// The handler failed on a record, which is not marked and will be delivered again.
    #[error("failed to process {topic}-{partition} at offset {offset}: {source}")]
    Handler {
        /// The record's topic.
        topic: Arc<str>,
        /// The index of the partition, from 0.
        partition: i32,
        /// The offset of the record in its partition.
        offset: i64,
        /// The error of the handler.
        source: E,
    },
    /// A handler panicked; its record will be delivered again.
    #[error("a record handler panicked; see the panic message")]
    Panicked,
    /// [`Consumer::recv`] failed.
    #[error(transparent)]
    Consume(ConsumeError),
    /// The last commit failed.
    #[error(transparent)]
    Commit(CommitError),
}

/// The maximum number of records that wait in one lane.
const LANE_WAITING_MAX: usize = 16;

impl Consumer {
    /// Hands every record to `handler`, marks it when the handler is done, and closes the consumer after
    /// [`stop`](super::ConsumerHandle::stop).
    ///
    /// A handler begins only while this consumer owns the record's partition. A rebalance waits for
    /// running handlers, at most `max_poll_interval`, and leaves the waiting records to the next
    /// owner. A handler can overlap with the next owner only if the group has removed this member.
    ///
    /// # Errors
    /// The first failure of a handler or of [`recv`](Self::recv), after the running handlers have finished.
    pub async fn run<F, Fut, E>(
        mut self,
        concurrency: Concurrency,
        handler: F,
    ) -> Result<(), RunError<E>>
    where
        F: Fn(ConsumerRecord) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Send + 'static,
    {
        let handler = Arc::new(handler);
        self.shared.state.lock().has_handlers = true;
        let mut workers = Workers::new(concurrency, Arc::clone(&self.shared), handler);
        let outcome = loop {
            tokio::select! {
                biased;
                Some(done) = workers.next_done() => {
                    if let Err(error) = done {
                        break Err(error);
                    }
                }
                received = self.recv() => match received {
                    Ok(Some(record)) => {
                        let reading = self.reading.as_ref().expect("it has returned the record");
                        let index = reading.index;
                        let token = reading.token;
                        let returned = ReturnedRecord { index, token, offset: record.offset };
                        if let Err(error) = workers.take(Job { record, returned }).await {
                            break Err(error);
                        }
                    }
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(RunError::Consume(error)),
                },
            }
        };
        self.handle().stop();
        let drained = workers.drain().await;
        let closed = self.close().await.map_err(RunError::Commit);
        outcome.and(drained).and(closed)
    }
}

type Done<E> = Result<(), RunError<E>>;

/// A record that waits for a handler.
struct Job {
    record: ConsumerRecord,
    returned: ReturnedRecord,
}

/// The tasks that run handlers. A lane processes its records in order. Without an order, each record has a task.
struct Workers<F, E> {
    shared: Arc<ConsumerInner>,
    handler: Arc<F>,
    tasks: JoinSet<Done<E>>,
    lanes: Vec<mpsc::Sender<Job>>,
    by_key: bool,
    /// For single tasks.
    permits: Option<Arc<Semaphore>>,
}

impl<F, Fut, E> Workers<F, E>
where
    F: Fn(ConsumerRecord) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Send + 'static,
{
    fn new(concurrency: Concurrency, shared: Arc<ConsumerInner>, handler: Arc<F>) -> Self {
        let (lane_count, by_key, permits) = match concurrency {
            Concurrency::Serial => (1, false, None),
            Concurrency::PerPartition(count) => (count.max(1), false, None),
            Concurrency::PerKey(count) => (count.max(1), true, None),
            Concurrency::Unordered(count) => {
                (0, false, Some(Arc::new(Semaphore::new(count.max(1)))))
            }
        };
        let mut tasks = JoinSet::new();
        let lanes = (0..lane_count)
            .map(|_| {
                let (sender, receiver) = mpsc::channel(LANE_WAITING_MAX);
                spawn_in(&mut tasks, run_lane(receiver, Arc::clone(&shared), Arc::clone(&handler)));
                sender
            })
            .collect();
        Workers { shared, handler, tasks, lanes, by_key, permits }
    }

    /// Passes a record to a handler. Waits while all are busy.
    async fn take(&mut self, job: Job) -> Done<E> {
        let record = &job.record;
        // This marks no record, but once marks are used, only marked records are committed. Otherwise `Polled` would
        // commit a record whose handler fails.
        self.shared.mark(&record.topic, record.partition, -1);
        if let Some(permits) = &self.permits {
            let Ok(permit) = Arc::clone(permits).acquire_owned().await else { return Ok(()) };
            let shared = Arc::clone(&self.shared);
            let handler = Arc::clone(&self.handler);
            spawn_in(&mut self.tasks, async move {
                let done = process(&shared, &*handler, job).await;
                drop(permit);
                done
            });
            return Ok(());
        }
        let lane = match &record.key {
            Some(key) if self.by_key => hash_of_key(key),
            _ => murmur2(record.topic.as_bytes()).wrapping_add(record.partition as u32),
        };
        let lane = &self.lanes[lane as usize % self.lanes.len()];
        if lane.send(job).await.is_err() {
            // The lane has ended with an error, which its task returns.
            while let Some(done) = self.next_done().await {
                done?;
            }
        }
        Ok(())
    }

    /// The next task that ended; `None` when there are none.
    async fn next_done(&mut self) -> Option<Done<E>> {
        match self.tasks.join_next().await? {
            Ok(done) => Some(done),
            Err(_) => Some(Err(RunError::Panicked)),
        }
    }

    /// Waits for all running handlers, and returns the first failure.
    async fn drain(&mut self) -> Done<E> {
        self.lanes.clear();
        let mut outcome = Ok(());
        while let Some(done) = self.next_done().await {
            outcome = outcome.and(done);
        }
        outcome
    }
}

/// The hash that chooses the lane of a key. Partitioners use murmur2, so the keys of one partition agree in some of its
/// bits. The finalizer of MurmurHash3 mixes them with the others.
fn hash_of_key(key: &[u8]) -> u32 {
    let mut hash = murmur2(key);
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

async fn run_lane<F, Fut, E>(
    mut jobs: mpsc::Receiver<Job>,
    shared: Arc<ConsumerInner>,
    handler: Arc<F>,
) -> Done<E>
where
    F: Fn(ConsumerRecord) -> Fut,
    Fut: Future<Output = Result<(), E>>,
{
    while let Some(job) = jobs.recv().await {
        process(&shared, &*handler, job).await?;
    }
    Ok(())
}

async fn process<F, Fut, E>(shared: &ConsumerInner, handler: &F, job: Job) -> Done<E>
where
    F: Fn(ConsumerRecord) -> Fut,
    Fut: Future<Output = Result<(), E>>,
{
    let Job { record, returned } = job;
    let Some(running) = RunningHandler::begin(shared, returned).await else { return Ok(()) };
    let topic = Arc::clone(&record.topic);
    let partition = record.partition;
    let offset = record.offset;
    let handled = handler(record).await;
    running.end(handled.is_ok());
    handled.map_err(|source| RunError::Handler { topic, partition, offset, source })
}

/// Delays the revocation of a partition until it is dropped, also by a panic of the handler.
struct RunningHandler<'a> {
    shared: &'a ConsumerInner,
    record: ReturnedRecord,
    is_processed: bool,
}

impl<'a> RunningHandler<'a> {
    /// Returns `None` if the record is left to the next owner of its partition.
    async fn begin(shared: &'a ConsumerInner, record: ReturnedRecord) -> Option<Self> {
        let mut changes = shared.changes.subscribe();
        loop {
            let admission = shared.state.lock().begin_handler(record, clock::now());
            match admission {
                Admission::Begin => return Some(Self { shared, record, is_processed: false }),
                Admission::Skip => return None,
                Admission::Wait => {
                    let _ = changes.changed().await;
                }
            }
        }
    }

    fn end(mut self, is_processed: bool) {
        self.is_processed = is_processed;
    }
}

impl Drop for RunningHandler<'_> {
    fn drop(&mut self) {
        let is_awaited = self.shared.state.lock().end_handler(self.record, self.is_processed);
        if is_awaited {
            self.shared.bump();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_keys_of_one_partition_use_all_lanes() {
        let keys = (0..20_000).map(|number| format!("key-{number}"));
        let in_partition = keys.filter(|key| (murmur2(key.as_bytes()) & 0x7fff_ffff) % 64 == 5);
        let lanes: BTreeSet<u32> =
            in_partition.map(|key| hash_of_key(key.as_bytes()) % 64).collect();
        assert!(lanes.len() >= 48, "{} of 64", lanes.len());
    }
}
