//! The counters of producers and consumers.

/// Statistics of a producer, counted since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Records added to the buffer.
    pub records_enqueued: u64,
    /// Records that were acknowledged.
    pub records_acknowledged: u64,
    /// Records that failed.
    pub records_failed: u64,
    /// Records that are neither acknowledged nor failed.
    pub records_outstanding: u64,
    /// Bytes of the buffer in use; at most [`buffer_memory`](crate::ProducerConfig::buffer_memory).
    pub buffer_bytes: usize,
    /// Batches that brokers have acknowledged.
    pub batches_acknowledged: u64,
    /// Batches sent again.
    pub batches_retried: u64,
    /// Batches divided because they were too large for the broker.
    pub batches_split: u64,
    /// Bytes of acknowledged batches, as sent.
    pub bytes_acknowledged: u64,
    /// Produce requests sent.
    pub requests_sent: u64,
    /// Produce requests in flight.
    pub requests_in_flight: u64,
    /// How often the idempotent producer raised its epoch, which restarts the sequence numbers of partitions.
    pub epoch_bumps: u64,
}

/// A snapshot of a consumer's counters, which start at 0 with the consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Records that `recv` returned.
    pub records_received: u64,
    /// Bytes of fetched batches, as received.
    pub bytes_fetched: u64,
    /// Bytes fetched ahead of `recv`.
    pub buffer_bytes: usize,
    /// Partitions assigned at present.
    pub partitions: usize,
    /// Records between the positions and the high watermarks of all partitions, as of the last responses.
    pub lag: u64,
    /// Offsets committed: one for each partition in each commit.
    pub offsets_committed: u64,
    /// Times that this consumer joined a generation of its group.
    pub rebalances: u64,
}
