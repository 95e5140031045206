//! Producing: the handle. Batching is in `accumulator` and `queue`, IO in `sender`.

mod accumulator;
mod batch;
mod builder;
mod delivery;
mod flush;
mod identity;
mod key_hash;
mod memory;
mod partitioner;
mod queue;
mod request;
mod schedule;
mod sender;
mod shared;
mod transaction;

pub use builder::ProducerBuilder;
pub use delivery::Delivery;
pub use transaction::Transaction;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::client::Client;
use crate::clock;
use crate::config::{ProducerConfig, Transport};
use crate::error::{ConnectError, ProduceError, TryEnqueueError};
use crate::record::{ProducerRecord, RecordMetadata};
use crate::spawn::spawn;
use crate::stats::ProducerStats;
use accumulator::Accumulator;
use delivery::Signal;
use flush::Flush;
use memory::{BufferMemory, BufferPermit};
use shared::{ProducerInner, TryAppend};
use transaction::Transactions;

/// The number of QUIC streams to one broker. A lost packet delays only the partitions of its stream.
const LANES: u32 = 4;

/// Sends records. Cheap to clone; clones share batches and connections. Made by
/// [`Client::producer`](crate::Client::producer).
///
/// There are three ways to send a record:
/// - [`send`](Self::send) waits for the acknowledgement. In a loop, it sends one batch for each record. To fill batches,
///   run many calls at once, or use `enqueue`.
/// - [`enqueue`](Self::enqueue) waits for room in the buffer only, and returns a [`Delivery`] to
///   await later.
/// - [`try_enqueue`](Self::try_enqueue) never waits, and returns the record if the buffer is full.
///
/// When the last clone is dropped, what is in the buffer is still sent in the background; [`close`](Self::close)
/// waits for it.
///
/// A producer with a [transactional ID](ProducerBuilder::transactional_id) sends records only within transactions: see
/// [`begin`](Self::begin).
#[derive(Debug, Clone)]
pub struct Producer {
    handle: Arc<Handle>,
}

/// Ends the sender when the last producer is dropped.
#[derive(Debug)]
struct Handle {
    shared: Arc<ProducerInner>,
}

impl Producer {
    /// Starts a producer with a valid configuration.
    pub(crate) async fn start(
        client: &Client,
        config: ProducerConfig,
    ) -> Result<Self, ConnectError> {
        let cluster = Arc::clone(client.cluster());
        let signal =
            Arc::new(Signal { is_linger_zero: config.linger.is_zero(), ..Signal::default() });
        let backoff = cluster.config().backoff();
        // Over QUIC, a lane is a stream. Over TCP, each lane would need its own connection.
        let lanes = if cluster.transport() == Transport::Quic { LANES } else { 1 };
        let mut accumulator =
            Accumulator::new(&config, backoff, lanes, Arc::clone(&signal), cluster.random());
        let transactions = config.transactional_id.clone().map(Transactions::new);
        if let Some(transactions) = &transactions {
            accumulator.set_identity(transactions.initialize(&cluster, &config, None).await?);
        } else if config.idempotence {
            let deadline = clock::now() + cluster.config().api_timeout;
            accumulator.set_identity(identity::init_producer_id(&cluster, deadline).await?);
        }
        let shared = Arc::new(ProducerInner {
            lane: cluster.new_lane(),
            memory: BufferMemory::new(config.buffer_memory),
            accumulator: Mutex::new(accumulator),
            signal,
            is_closing: AtomicBool::new(false),
            fetching_topics: Mutex::default(),
            cluster,
            config,
            transactions,
        });
        let sending = sender::run(Arc::clone(&shared));
        #[cfg(feature = "metrics")]
        let sending = {
            let client_id = shared.cluster.config().client_id.clone();
            let shared = Arc::clone(&shared);
            crate::metrics::export_producer(sending, client_id, move || shared.stats())
        };
        spawn(sending);
        Ok(Producer { handle: Arc::new(Handle { shared }) })
    }

    /// Sends a record and waits for its acknowledgement: at most `max_block` until it is in the buffer, and
    /// `delivery_timeout` from then on.
    ///
    /// Not cancel-safe: if the future is dropped, the record may be written or not.
    ///
    /// # Errors
    /// [`ProduceError`]; its [`possibly_written`](ProduceError::possibly_written) returns whether sending the record
    /// again may duplicate it.
    pub async fn send(&self, record: ProducerRecord) -> Result<RecordMetadata, ProduceError> {
        self.enqueue(record).await?.await
    }

    /// Puts a record into the buffer. Waits at most `max_block` for room in the buffer and for the topic's partitions,
    /// but for no acknowledgement.
    ///
    /// Cancel-safe: a dropped future has not taken the record.
    ///
    /// # Errors
    /// [`ProduceError`] if the record can never be sent, or not in time. It was not written.
    pub async fn enqueue(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        let shared = &self.handle.shared;
        let bytes = shared.record_bytes(&record)?;
        match shared.try_append(&record, bytes)? {
            TryAppend::Appended(delivery) => Ok(delivery),
            // Boxed, because it waits rarely, and would make every future large.
            TryAppend::TopicPending | TryAppend::Full => {
                Box::pin(shared.append_when_possible(&record, bytes)).await
            }
        }
    }

    /// Puts a record into the buffer if that needs no waiting. Never waits.
    ///
    /// # Errors
    /// [`TryEnqueueError`] with the record. The first record of a topic is
    /// [`TryEnqueueError::TopicPending`] while the topic's partitions are being fetched in the
    /// background.
    #[expect(clippy::result_large_err, reason = "the error is the record itself, given back")]
    pub fn try_enqueue(&self, record: ProducerRecord) -> Result<Delivery, TryEnqueueError> {
        let shared = &self.handle.shared;
        let appended =
            shared.record_bytes(&record).and_then(|bytes| shared.try_append(&record, bytes));
        match appended {
            Ok(TryAppend::Appended(delivery)) => Ok(delivery),
            Ok(TryAppend::TopicPending) => {
                shared.fetch_topic_metadata_in_background(&record);
                Err(TryEnqueueError::TopicPending(record))
            }
            Ok(TryAppend::Full) => {
                shared.signal.skip_linger();
                Err(TryEnqueueError::Full(record))
            }
            Err(error) => Err(TryEnqueueError::Rejected { record, error }),
        }
    }

    /// Reserves `bytes` of the buffer for a record. Waits at most `max_block` for room. In `select!` loops, use this and
    /// then [`Reservation::enqueue`], which does not wait.
    ///
    /// Cancel-safe: a dropped future has reserved nothing.
    ///
    /// # Errors
    /// [`ProduceError::BufferFull`], [`ProduceError::BufferTooSmall`], [`ProduceError::Closed`].
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation, ProduceError> {
        let shared = &self.handle.shared;
        let size_max = shared.memory.size();
        if bytes > size_max {
            return Err(ProduceError::BufferTooSmall { size: bytes, size_max });
        }
        let taken = shared.take_memory(bytes, clock::now()).await?;
        Ok(Reservation { producer: self.clone(), taken })
    }

    /// Sends all buffered records at once, and waits until each is acknowledged or has failed. This takes at most
    /// `delivery_timeout`, also while brokers do not respond. Does not wait for records that are enqueued later.
    ///
    /// # Errors
    /// The first failure among the records that were in the buffer.
    pub async fn flush(&self) -> Result<(), ProduceError> {
        let shared = &self.handle.shared;
        let (_flush, completions) = Flush::begin(shared);
        let mut first_failure = Ok(());
        for completion in completions {
            let outcome = completion.wait().await;
            if first_failure.is_ok() {
                first_failure = outcome;
            }
        }
        first_failure
    }

    /// Accepts no more records, sends the buffered ones, and stops. Waits for their acknowledgements, at most
    /// `delivery_timeout`. When a broker does not respond, its batches are sent to the new leaders as soon as there are
    /// any; records without an acknowledgement by then fail. Commit or abort an open transaction before.
    ///
    /// # Errors
    /// The first failure among the records that were in the buffer.
    pub async fn close(self) -> Result<(), ProduceError> {
        self.handle.shared.is_closing.store(true, Ordering::Release);
        let flushed = self.flush().await;
        self.handle.shared.end();
        flushed
    }

    pub(crate) fn config(&self) -> &ProducerConfig {
        &self.handle.shared.config
    }

    /// Returns the counters of this producer.
    pub fn stats(&self) -> ProducerStats {
        self.handle.shared.stats()
    }

    /// Returns the number of partitions of a topic. Fetches the metadata if necessary, which may
    /// create the topic.
    ///
    /// # Errors
    /// [`ProduceError::TopicUnavailable`].
    pub async fn partition_count(&self, topic: &str) -> Result<i32, ProduceError> {
        let shared = &self.handle.shared;
        if let Some(count) = shared.accumulator.lock().partition_count(topic) {
            return Ok(count);
        }
        let record = ProducerRecord::new(topic.to_owned(), "");
        shared.fetch_topic_metadata(&record, clock::now() + shared.config.max_block).await?;
        Ok(shared.accumulator.lock().partition_count(topic).unwrap_or(0))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let outstanding = self.shared.signal.outstanding.load(Ordering::Relaxed);
        if outstanding > 0 && !self.shared.is_closing.load(Ordering::Acquire) {
            tracing::warn!(
                records = outstanding,
                "producer dropped with unsent records, which are lost if the runtime stops first; \
                 call close().await"
            );
        }
        self.shared.end();
    }
}

/// Room in the buffer for one record; given back when dropped.
#[derive(Debug)]
#[must_use = "the room is given back when this is dropped"]
pub struct Reservation {
    producer: Producer,
    taken: BufferPermit,
}

impl Reservation {
    /// The reserved buffer memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.taken.bytes()
    }

    /// Puts a record into the buffer without waiting. A record larger than what was reserved takes the rest from the
    /// buffer if there is room.
    ///
    /// # Errors
    /// [`TryEnqueueError`] with the record; the reservation is given back.
    #[expect(clippy::result_large_err, reason = "the error is the record itself, given back")]
    pub fn enqueue(mut self, record: ProducerRecord) -> Result<Delivery, TryEnqueueError> {
        let shared = &self.producer.handle.shared;
        let bytes = match shared.record_bytes(&record) {
            Ok(bytes) => bytes,
            Err(error) => return Err(TryEnqueueError::Rejected { record, error }),
        };
        if !shared.knows(&record) {
            shared.fetch_topic_metadata_in_background(&record);
            return Err(TryEnqueueError::TopicPending(record));
        }
        let missing = bytes.saturating_sub(self.taken.bytes());
        if missing > 0 && !self.taken.try_grow(missing) {
            shared.signal.skip_linger();
            return Err(TryEnqueueError::Full(record));
        }
        shared
            .append(&record, bytes, self.taken)
            .map_err(|error| TryEnqueueError::Rejected { record, error })
    }
}
