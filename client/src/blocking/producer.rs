//! The blocking version of the producer.

use super::runtime::Runtime;
use crate::error::ProduceError;
use crate::producer::Delivery;
use crate::record::{ProducerRecord, RecordMetadata};

/// Sends records. Cheap to clone; clones share batches and connections. See [`crate::Producer`].
///
/// Call [`close`](Self::close) at the end. Records in the buffer are lost when the program ends,
/// and when the client and all that was made from it are dropped.
#[derive(Debug, Clone)]
pub struct Producer {
    producer: crate::Producer,
    runtime: Runtime,
}

impl Producer {
    pub(super) fn new(producer: crate::Producer, runtime: Runtime) -> Self {
        Producer { producer, runtime }
    }

    /// Sends a record and waits for its acknowledgement. In a loop this is slow, since each batch
    /// has one record: use [`enqueue`](Self::enqueue).
    ///
    /// # Errors
    /// As [`crate::Producer::send`].
    pub fn send(&self, record: ProducerRecord) -> Result<RecordMetadata, ProduceError> {
        self.runtime.block_on(self.producer.send(record))
    }

    /// Puts a record into the buffer, waiting for room and for the topic's partitions at most
    /// `max_block`. [`wait`](Self::wait) returns the outcome.
    ///
    /// # Errors
    /// As [`crate::Producer::enqueue`].
    pub fn enqueue(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        self.runtime.block_on(self.producer.enqueue(record))
    }

    /// Waits for the acknowledgement of an enqueued record.
    ///
    /// # Errors
    /// As [`crate::Producer::send`].
    pub fn wait(&self, delivery: Delivery) -> Result<RecordMetadata, ProduceError> {
        self.runtime.block_on(delivery)
    }

    /// Sends everything that is in the buffer at once, and waits until all of it has its outcome.
    ///
    /// # Errors
    /// The first failure among the records that were in the buffer.
    pub fn flush(&self) -> Result<(), ProduceError> {
        self.runtime.block_on(self.producer.flush())
    }

    /// Accepts no more records, sends the buffered ones, and stops, within `delivery_timeout`.
    ///
    /// # Errors
    /// The first failure among the records that were in the buffer.
    pub fn close(self) -> Result<(), ProduceError> {
        self.runtime.block_on(self.producer.close())
    }

    /// Runs any call of [`crate::Producer`], and returns its result.
    pub fn call<T>(&self, call: impl AsyncFnOnce(&crate::Producer) -> T) -> T {
        self.runtime.block_on(call(&self.producer))
    }
}
