//! The handle of a consumer. `state` and `partition` contain the fetched and processed records.
//! `driver`, `metadata`, `fetcher`, `positions`, `committer` and `membership` do the I/O.

mod assignor;
mod builder;
mod chunk;
mod committer;
mod driver;
mod events;
mod fetcher;
mod handle;
mod marks;
mod membership;
mod metadata;
mod page;
mod partition;
mod partition_index;
mod positions;
mod progress;
mod reading;
mod run;
mod session;
mod share;
mod shared;
mod state;
mod sticky_data;
mod stream;
mod transaction;

pub use builder::ConsumerBuilder;
pub use committer::CommitReport;
pub use events::{Event, Events};
pub use handle::ConsumerHandle;
pub use page::RecordPage;
pub use run::{Concurrency, RunError};
pub use share::{Acknowledgement, ShareConsumer, ShareConsumerBuilder, ShareRecord};
pub(crate) use transaction::TransactionOffsets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::admin::OffsetSpec;
use crate::client::Client;
use crate::clock;
use crate::config::ConsumerConfig;
use crate::error::{CommitError, ConnectError, ConsumeError, ErrorContext};
use crate::record::{ConsumerRecord, TopicPartition};
use crate::spawn::spawn;
use crate::watch;
use chunk::Reading;
use events::EventSource;
use shared::ConsumerInner;
use state::{Committable, State};

/// Receives records. Made by [`Client::consumer`](crate::Client::consumer); fetches ahead, sends
/// heartbeats and commits in the background.
///
/// Dropping it never blocks: it commits and leaves its group in the background, while the runtime
/// exists. [`close`](Self::close) waits for that.
#[derive(Debug)]
pub struct Consumer {
    shared: Arc<ConsumerInner>,
    reading: Option<Reading>,
    /// The current call of `recv` was counted.
    is_begun: bool,
    /// The stream has ended.
    has_ended: bool,
    driver: Option<JoinHandle<()>>,
}

impl Consumer {
    pub(crate) async fn start(
        client: Client,
        group: Option<String>,
        topics: BTreeSet<Arc<str>>,
        partitions: BTreeSet<TopicPartition>,
        config: ConsumerConfig,
    ) -> Result<Self, ConnectError> {
        let cluster = Arc::clone(client.cluster());
        let now = clock::now();
        let mut state = State::new(&config, group.is_some(), now);
        if !partitions.is_empty() {
            let partitions: Vec<TopicPartition> = partitions.into_iter().collect();
            let names: BTreeSet<&str> = partitions.iter().map(|at| &*at.topic).collect();
            cluster.refresh(Some(&names), config.allow_auto_create_topics).await.map_err(
                |error| ConnectError::Setup {
                    what: "fetching topic metadata",
                    source: Arc::new(error),
                },
            )?;
            state.add(&partitions, now);
        }
        let shared = Arc::new(ConsumerInner {
            lane: cluster.new_lane(),
            client,
            cluster,
            config,
            group,
            subscription: Mutex::new(topics),
            state: Mutex::new(state),
            changes: watch::Sender::new(0),
            committing: tokio::sync::Mutex::new(()),
            events: EventSource::new(),
            closing_at: Mutex::new(None),
            last_commit: Mutex::new(None),
        });
        let running = driver::run(Arc::clone(&shared));
        #[cfg(feature = "metrics")]
        let running = {
            let client_id = shared.cluster.config().client_id.clone();
            let group = shared.group.clone().unwrap_or_default();
            let shared = Arc::clone(&shared);
            let stats = move || shared.state.lock().stats();
            crate::metrics::export_consumer(running, client_id, group, stats)
        };
        let driver = spawn(running);
        Ok(Consumer {
            shared,
            reading: None,
            is_begun: false,
            has_ended: false,
            driver: Some(driver),
        })
    }

    /// Returns the next record, or `None` after [`stop`](ConsumerHandle::stop). Waits until there is one.
    ///
    /// Cancel-safe: no record is lost if the future is dropped.
    ///
    /// # Errors
    /// [`ConsumeError`] if the application has to change something, for example a position or a
    /// permission, or if a log is corrupt. Unless the error [is fatal](ConsumeError::is_fatal),
    /// the next call returns the records of the other partitions.
    ///
    /// What the consumer recovers from by itself is an [`Event`] and no error: a network outage,
    /// the loss of its partitions to other members, a topic that does not exist yet.
    pub async fn recv(&mut self) -> Result<Option<ConsumerRecord>, ConsumeError> {
        let polling = Polling { consumer: self };
        std::future::poll_fn(|context| polling.consumer.poll_recv(context)).await
    }

    /// Returns up to `max` records. Waits at most `max_wait` for the first one, and does not wait
    /// for more. Empty if no record arrived in time; `None` after [`stop`](ConsumerHandle::stop).
    ///
    /// # Errors
    /// As [`recv`](Self::recv). If an error follows some records, the next call returns
    /// it.
    pub async fn recv_batch(
        &mut self,
        max: usize,
        max_wait: Duration,
    ) -> Result<Option<Vec<ConsumerRecord>>, ConsumeError> {
        let first = match tokio::time::timeout(max_wait, self.recv()).await {
            Err(_) => return Ok(Some(Vec::new())),
            Ok(Ok(Some(first))) => first,
            Ok(Ok(None)) => return Ok(None),
            Ok(Err(error)) => return Err(error),
        };
        let mut batch = vec![first];
        while batch.len() < max {
            match self.next_ready() {
                Some(record) => batch.push(record),
                None => break,
            }
        }
        Ok(Some(batch))
    }

    /// As [`recv`](Self::recv), for hand-written futures.
    pub fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<ConsumerRecord>, ConsumeError>> {
        if !self.is_begun {
            self.is_begun = true;
            let must_notify = self.shared.state.lock().begin_poll(clock::now());
            if must_notify {
                self.shared.bump();
            } else if let Some(record) = self.next_ready() {
                self.is_begun = false;
                return Poll::Ready(Ok(Some(record)));
            }
        }
        let polled = self.poll_begun(context);
        if polled.is_ready() {
            self.is_begun = false;
            let mut state = self.shared.state.lock();
            state.is_polling = false;
            state.last_poll = clock::now();
        }
        polled
    }

    fn poll_begun(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<ConsumerRecord>, ConsumeError>> {
        if let Some(reason) = self.shared.interruption() {
            return Poll::Ready(reason.map(|()| None));
        }
        if let Some(record) = self.next_ready() {
            return Poll::Ready(Ok(Some(record)));
        }
        self.shared.state.lock().set_waker(context.waker());
        // Records may have arrived before the waker was set.
        if let Some(record) = self.next_ready() {
            return Poll::Ready(Ok(Some(record)));
        }
        match self.shared.interruption() {
            Some(reason) => Poll::Ready(reason.map(|()| None)),
            None => Poll::Pending,
        }
    }

    /// Returns a record that was fetched already.
    fn next_ready(&mut self) -> Option<ConsumerRecord> {
        let Self { shared, reading, .. } = self;
        reading::next(reading, &shared.state, shared.config.check_crcs, || shared.bump())
    }

    /// Marks a record as processed, in any order. The consumer commits the offset of the first
    /// record of a partition that is not marked.
    pub fn mark(&self, record: &ConsumerRecord) {
        self.shared.mark(&record.topic, record.partition, record.offset);
    }

    /// Commits now. With [`CommitPolicy::Marked`](crate::CommitPolicy::Marked), and in partitions
    /// where marks were used, it commits marked records; otherwise all records returned so far.
    /// It also sends offsets that have not changed, which restarts their retention time.
    ///
    /// # Errors
    /// [`CommitError`] if nothing was committed. The report contains errors of single
    /// partitions.
    pub async fn commit(&self) -> Result<CommitReport, CommitError> {
        committer::commit_now(&self.shared).await
    }

    /// Commits these offsets: for each partition the next record to read. The records before it count
    /// as processed.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    pub async fn commit_offsets(
        &self,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<CommitReport, CommitError> {
        let offsets = offsets
            .iter()
            .map(|(at, offset)| Committable { at: at.clone(), offset: *offset, leader_epoch: -1 })
            .collect();
        committer::commit(&self.shared, |_| offsets).await
    }

    /// Continues at `offset` in an assigned partition.
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn seek(&mut self, partition: &TopicPartition, offset: i64) -> Result<(), ConsumeError> {
        self.seek_to(partition, Ok(offset))
    }

    /// Continues at the first record, the end, or a timestamp in an assigned partition.
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn seek_to_spec(
        &mut self,
        partition: &TopicPartition,
        to: OffsetSpec,
    ) -> Result<(), ConsumeError> {
        self.seek_to(partition, Err(to))
    }

    fn seek_to(
        &mut self,
        at: &TopicPartition,
        to: Result<i64, OffsetSpec>,
    ) -> Result<(), ConsumeError> {
        let is_assigned = self.shared.state.lock().seek(at, to, clock::now());
        self.shared.bump();
        self.assigned_or(is_assigned, at)
    }

    /// Returns no records of an assigned partition, and fetches none, until [`resume`](Self::resume).
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn pause(&mut self, partition: &TopicPartition) -> Result<(), ConsumeError> {
        let is_assigned = self.shared.state.lock().set_paused(partition, true, clock::now());
        self.assigned_or(is_assigned, partition)
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn resume(&mut self, partition: &TopicPartition) -> Result<(), ConsumeError> {
        let is_assigned = self.shared.state.lock().set_paused(partition, false, clock::now());
        self.shared.bump();
        self.shared.wake();
        self.assigned_or(is_assigned, partition)
    }

    fn assigned_or(&self, is_assigned: bool, at: &TopicPartition) -> Result<(), ConsumeError> {
        if is_assigned {
            return Ok(());
        }
        let context = Box::new(ErrorContext::partition(&at.topic, at.partition));
        Err(ConsumeError::NotAssigned { context })
    }

    pub(crate) fn config(&self) -> &ConsumerConfig {
        &self.shared.config
    }

    /// Returns a listener for events from now on.
    pub fn events(&self) -> Events {
        self.shared.events.listen()
    }

    /// Returns a handle that can stop this consumer and mark its records from any task.
    pub fn handle(&self) -> ConsumerHandle {
        ConsumerHandle { shared: Arc::clone(&self.shared) }
    }

    /// Commits according to the policy, leaves the group, and stops. Takes at most
    /// [`close_timeout`](ConsumerConfig::close_timeout).
    ///
    /// # Errors
    /// [`CommitError`] if the last commit failed or timed out. Records since the previous commit
    /// will be delivered again.
    pub async fn close(mut self) -> Result<(), CommitError> {
        {
            let mut state = self.shared.state.lock();
            // The application has processed the records that it received last.
            state.begin_poll(clock::now());
            state.is_stopped = true;
        }
        self.shared.end();
        if let Some(driver) = self.driver.take() {
            // It ends at `close_deadline` at the latest; a panic in it has been reported.
            let _ = driver.await;
        }
        self.shared.last_commit.lock().take().unwrap_or(Ok(()))
    }
}

/// Lets `recv` be dropped at any point: the time since then counts against `max_poll_interval`.
struct Polling<'a> {
    consumer: &'a mut Consumer,
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        // A call that has returned does not wait any more.
        if !std::mem::take(&mut self.consumer.is_begun) {
            return;
        }
        let mut state = self.consumer.shared.state.lock();
        if state.is_polling {
            state.is_polling = false;
            state.last_poll = clock::now();
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // The background task commits and leaves the group.
        self.shared.end();
    }
}
