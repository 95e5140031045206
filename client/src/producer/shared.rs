//! The state that a producer's handle and its sender share. Adds records to the buffer.

use super::accumulator::Accumulator;
use super::delivery::{Delivery, Signal};
use super::memory::{BufferMemory, BufferPermit};
use super::transaction::Transactions;
use crate::clock::{self, Instant};
use crate::config::ProducerConfig;
use crate::error::{ErrorContext, ProduceError};
use crate::net::Cluster;
use crate::record::ProducerRecord;
use crate::spawn::spawn;
use crate::stats::ProducerStats;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::{HEADER_BYTES, record_size_max};

/// How long a task in the background tries to fetch the metadata of a topic.
const BACKGROUND_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of these tasks. While all wait for missing topics, other topics have to wait, too.
const BACKGROUND_FETCHES_MAX: usize = 64;

/// The state that the handle and the sender share.
#[derive(Debug)]
pub(super) struct ProducerInner {
    pub(super) cluster: Arc<Cluster>,
    pub(super) config: ProducerConfig,
    /// Guards the batches. Held for one record, one drain or one response.
    pub(super) accumulator: Mutex<Accumulator>,
    pub(super) memory: Arc<BufferMemory>,
    pub(super) signal: Arc<Signal>,
    /// The producer accepts no records. The sender ends when all batches have completed.
    pub(super) is_closing: AtomicBool,
    /// The topics whose metadata is being fetched in the background.
    pub(super) fetching_topics: Mutex<BTreeSet<String>>,
    pub(super) lane: u32,
    /// Only with a transactional ID.
    pub(super) transactions: Option<Transactions>,
}

/// The clock readings for one record. They are taken before the accumulator is locked.
#[derive(Debug, Clone, Copy)]
struct AppendTimes {
    timestamp_ms: i64,
    now: Instant,
}

/// The result of an attempt to add a record without waiting.
#[derive(Debug)]
pub(super) enum TryAppend {
    Appended(Delivery),
    /// The topic is not known, or not the partition that the record names.
    TopicPending,
    /// There is no room in the buffer.
    Full,
}

impl ProducerInner {
    /// Bytes of buffer memory that a record takes.
    pub(super) fn record_bytes(&self, record: &ProducerRecord) -> Result<usize, ProduceError> {
        if self.is_closing.load(Ordering::Acquire) {
            return Err(ProduceError::Closed { possibly_written: false });
        }
        let size = record_size_max(record.key.as_deref(), record.value.as_deref(), &record.headers);
        let size_max = self.config.max_request_size;
        if size + HEADER_BYTES > size_max {
            let context = Box::new(ErrorContext::topic(record.topic()));
            return Err(ProduceError::RecordTooLarge {
                size: size + HEADER_BYTES,
                size_max,
                context,
            });
        }
        let size_max = self.memory.size();
        if size > size_max {
            return Err(ProduceError::BufferTooSmall { size, size_max });
        }
        Ok(size)
    }

    /// Adds a record to its batch if that needs no waiting.
    pub(super) fn try_append(
        &self,
        record: &ProducerRecord,
        bytes: usize,
    ) -> Result<TryAppend, ProduceError> {
        let times = self.times(record);
        let mut accumulator = self.accumulator.lock();
        if !knows_partition(&mut accumulator, record) {
            return Ok(TryAppend::TopicPending);
        }
        if !self.memory.try_claim(bytes) {
            return Ok(TryAppend::Full);
        }
        let appended = self.append_locked(accumulator, record, bytes, times);
        if appended.is_err() {
            self.memory.give_back(bytes);
        }
        appended.map(TryAppend::Appended)
    }

    /// Adds a record to its batch. Waits at most `max_block` for the topic's metadata and for room in the buffer.
    pub(super) async fn append_when_possible(
        self: &Arc<Self>,
        record: &ProducerRecord,
        bytes: usize,
    ) -> Result<Delivery, ProduceError> {
        let start = clock::now();
        if !self.knows(record) {
            let fetched = self.fetch_topic_metadata(record, start + self.config.max_block).await;
            if fetched.is_err() && self.config.max_block < BACKGROUND_FETCH_TIMEOUT {
                // A later call succeeds, even if none waits long enough for the metadata.
                self.fetch_topic_metadata_in_background(record);
            }
            fetched?;
        }
        let taken = self.take_memory(bytes, start).await?;
        self.append(record, bytes, taken)
    }

    /// Takes buffer memory. Waits for it until `max_block` after `start`.
    pub(super) async fn take_memory(
        &self,
        bytes: usize,
        start: Instant,
    ) -> Result<BufferPermit, ProduceError> {
        let taking = self.memory.take(bytes, || self.signal.wake.notify_one());
        match tokio::time::timeout_at(start + self.config.max_block, taking).await {
            Ok(Some(taken)) => Ok(taken),
            Ok(None) => Err(ProduceError::Closed { possibly_written: false }),
            Err(_) => Err(ProduceError::BufferFull { waited: clock::now() - start }),
        }
    }

    /// Whether the record's partition can be chosen.
    pub(super) fn knows(&self, record: &ProducerRecord) -> bool {
        knows_partition(&mut self.accumulator.lock(), record)
    }

    /// Adds a record to its batch, with buffer memory that was taken for it.
    pub(super) fn append(
        &self,
        record: &ProducerRecord,
        bytes: usize,
        taken: BufferPermit,
    ) -> Result<Delivery, ProduceError> {
        let times = self.times(record);
        let delivery = self.append_locked(self.accumulator.lock(), record, bytes, times)?;
        taken.keep(bytes);
        Ok(delivery)
    }

    fn times(&self, record: &ProducerRecord) -> AppendTimes {
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| self.cluster.wall_ms());
        AppendTimes { timestamp_ms, now: clock::now() }
    }

    fn append_locked(
        &self,
        mut accumulator: MutexGuard<'_, Accumulator>,
        record: &ProducerRecord,
        bytes: usize,
        times: AppendTimes,
    ) -> Result<Delivery, ProduceError> {
        if self.is_closing.load(Ordering::Acquire) {
            // Checked under the lock: a record that is in before the flag is set is part of the last flush.
            return Err(ProduceError::Closed { possibly_written: false });
        }
        let appended = accumulator.append(record, bytes, times.timestamp_ms, times.now)?;
        drop(accumulator);
        if appended.must_wake {
            self.signal.wake.notify_one();
        }
        Ok(appended.delivery)
    }

    /// Fetches the metadata of a topic until its partitions are known, or until `deadline`.
    pub(super) async fn fetch_topic_metadata(
        &self,
        record: &ProducerRecord,
        deadline: Instant,
    ) -> Result<(), ProduceError> {
        let name = record.topic();
        let config = self.cluster.config();
        let start = clock::now();
        let mut backoff = config.backoff();
        let mut is_asked = false;
        loop {
            let known = self.cluster.metadata();
            if let Some(topic) = known.topic(name)
                && topic.is_ready()
            {
                let count = topic.partition_count();
                self.accumulator.lock().set_topic(topic);
                match record.partition {
                    // Partitions may have been added since the topic was last asked for.
                    Some(partition) if partition >= count && is_asked => {
                        let topic = name.to_owned();
                        return Err(ProduceError::NoSuchPartition { topic, partition, count });
                    }
                    Some(partition) if partition >= count => {}
                    _ => return Ok(()),
                }
            }
            let topics = BTreeSet::from([name]);
            let asking = self.cluster.refresh(Some(&topics), true);
            let (reason, code) = match tokio::time::timeout_at(deadline, asking).await {
                Ok(Ok(metadata)) => match metadata.topic(name) {
                    Some(topic) if topic.is_ready() => {
                        is_asked = true;
                        continue;
                    }
                    Some(topic) => {
                        let code = topic.error.unwrap_or(ErrorCode::LeaderNotAvailable);
                        (code.to_string(), Some(code))
                    }
                    None => ("the broker returned no metadata for the topic".to_owned(), None),
                },
                Ok(Err(error)) if error.is_refused() => {
                    let source = Arc::new(error);
                    let context = Box::new(ErrorContext::topic(name));
                    return Err(ProduceError::Transport {
                        source,
                        possibly_written: false,
                        context,
                    });
                }
                Ok(Err(error)) => (error.to_string(), error.code()),
                Err(_) => ("no broker responded".to_owned(), None),
            };
            let wait = backoff.next(self.cluster.jitter());
            let is_final = code.is_some_and(|code| !code.is_retriable());
            if is_final || clock::now() + wait >= deadline {
                let waited = clock::now() - start;
                return Err(ProduceError::TopicUnavailable {
                    topic: name.to_owned(),
                    waited,
                    reason,
                    code,
                });
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Fetches the metadata of a record's topic, unless another task already does.
    pub(super) fn fetch_topic_metadata_in_background(self: &Arc<Self>, record: &ProducerRecord) {
        {
            let mut fetching = self.fetching_topics.lock();
            if fetching.len() >= BACKGROUND_FETCHES_MAX
                || !fetching.insert(record.topic().to_owned())
            {
                return;
            }
        }
        let shared = Arc::clone(self);
        let mut asked = ProducerRecord::new(record.topic.clone(), "");
        asked.partition = record.partition;
        spawn(async move {
            let deadline = clock::now() + BACKGROUND_FETCH_TIMEOUT;
            if let Err(error) = shared.fetch_topic_metadata(&asked, deadline).await {
                tracing::debug!(%error, "failed to fetch topic metadata");
            }
            shared.fetching_topics.lock().remove(asked.topic());
        });
    }

    pub(super) fn stats(&self) -> ProducerStats {
        ProducerStats {
            records_outstanding: self.signal.outstanding.load(Ordering::Relaxed) as u64,
            buffer_bytes: self.memory.used(),
            ..self.accumulator.lock().stats
        }
    }

    /// Lets the sender finish and end.
    pub(super) fn end(&self) {
        self.is_closing.store(true, Ordering::Release);
        self.memory.close();
        self.signal.wake.notify_one();
    }
}

fn knows_partition(accumulator: &mut Accumulator, record: &ProducerRecord) -> bool {
    match accumulator.partition_count(record.topic()) {
        None => false,
        Some(count) => record.partition.is_none_or(|partition| partition < count),
    }
}
