//! A batch, from its first record to its acknowledgement, with all retries.

mod split;

use super::delivery::{Completion, Delivery};
use crate::clock::Instant;
use crate::error::ErrorContext;
use crate::record::ProducerRecord;
use bytes::Bytes;
use std::sync::Arc;
use varve_protocol::records::{
    BatchBuilder, BatchHeader, BuildError, Compression, NewRecord, patch_producer,
};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};

/// The number of IDs that are reserved for a new batch and its parts.
pub(super) const ID_SPAN: u64 = 1 << 24;

/// The identity of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducerIdAndEpoch {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

/// The number of a batch's first record in its partition, under an identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sequence {
    pub(super) identity: ProducerIdAndEpoch,
    pub(super) first: i32,
}

/// The sequence `count` records after `first`; wraps from 2^31 - 1 to 0 as brokers expect.
pub(super) fn sequence_after(first: i32, count: u32) -> i32 {
    (first as u32).wrapping_add(count) as i32 & i32::MAX
}

/// A batch that waits or is in flight.
#[derive(Debug)]
pub(super) struct Batch {
    /// Increases with each new batch. The parts of a split batch use the IDs that are reserved for it.
    pub(super) id: u64,
    /// The number of IDs, from `id` on, that are reserved for this batch and its parts.
    id_span: u64,
    pub(super) completion: Arc<Completion>,
    body: Body,
    pub(super) record_count: u32,
    /// Bytes of buffer memory that its records occupy.
    pub(super) memory_bytes: usize,
    pub(super) created: Instant,
    /// When its records fail if there is no acknowledgement.
    pub(super) deadline: Instant,
    /// Set at the first attempt. Invariant: stays until the result of that attempt is known.
    pub(super) sequence: Option<Sequence>,
    pub(super) attempts: u32,
    /// The broker that it was sent to last.
    pub(super) sent_to: Option<i32>,
    /// Whether some attempt may have been written.
    pub(super) possibly_written: bool,
    /// The last error.
    pub(super) error: Option<String>,
}

#[derive(Debug)]
enum Body {
    /// Records can be added.
    Open(Box<BatchBuilder>),
    /// Encoded. The producer's fields are those of the sequence at that time.
    Built(Bytes),
    /// The sender has the bytes, and returns them for a retry.
    InFlight,
}

/// The body of a batch, for one attempt to send it.
#[derive(Debug)]
pub(super) struct OutgoingBatch {
    body: OutgoingBody,
    sequence: Option<Sequence>,
}

#[derive(Debug)]
enum OutgoingBody {
    Open(Box<BatchBuilder>),
    Built(Bytes),
}

impl OutgoingBatch {
    /// The batch's bytes: compressed and checksummed here, outside of the accumulator's lock.
    pub(super) fn build(self) -> Result<Bytes, BuildError> {
        let producer = self.sequence.map(|sequence| {
            let identity = sequence.identity;
            (ProducerId(identity.id), ProducerEpoch(identity.epoch), sequence.first)
        });
        match self.body {
            OutgoingBody::Open(mut builder) => {
                if let Some((id, epoch, first)) = producer {
                    builder.set_producer(id, epoch, first);
                }
                builder.build()
            }
            OutgoingBody::Built(bytes) => {
                let Some((id, epoch, first)) = producer else { return Ok(bytes) };
                let header =
                    BatchHeader::parse(&bytes).expect("a batch that was built here has a header");
                if (header.producer_id, header.producer_epoch, header.base_sequence)
                    == (id, epoch, first)
                {
                    return Ok(bytes);
                }
                // The batch was sent under another identity. This is rare enough for a copy.
                let mut patched = bytes.to_vec();
                patch_producer(&mut patched, id, epoch, first).expect("the header was just parsed");
                Ok(patched.into())
            }
        }
    }
}

/// The settings of a new batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchOptions {
    pub(super) compression: Compression,
    pub(super) compression_level: Option<i32>,
    /// Bytes before compression at which a batch is full.
    pub(super) batch_size: usize,
    pub(super) delivery_timeout: std::time::Duration,
    /// Its records belong to a transaction.
    pub(super) is_transactional: bool,
}

impl Batch {
    /// An empty batch with memory for `records_bytes`. It grows if it needs more.
    pub(super) fn open(
        id: u64,
        completion: Arc<Completion>,
        options: BatchOptions,
        records_bytes: usize,
        now: Instant,
    ) -> Self {
        let mut builder = BatchBuilder::new(options.compression)
            .with_level(options.compression_level)
            .with_capacity(records_bytes);
        builder.set_transactional(options.is_transactional);
        Batch {
            id,
            id_span: ID_SPAN,
            completion,
            body: Body::Open(Box::new(builder)),
            record_count: 0,
            memory_bytes: 0,
            created: now,
            deadline: now + options.delivery_timeout,
            sequence: None,
            attempts: 0,
            sent_to: None,
            possibly_written: false,
            error: None,
        }
    }

    /// Whether a record of this size still fits. After the first attempt, and in the parts of a split batch, none
    /// does: the sequence numbers of later batches depend on the number of records.
    pub(super) fn fits(&self, record_bytes: usize, batch_size: usize) -> bool {
        match &self.body {
            _ if self.attempts > 0 => false,
            Body::Open(builder) => {
                self.record_count == 0 || builder.size() + record_bytes <= batch_size
            }
            Body::Built(_) | Body::InFlight => false,
        }
    }

    /// Whether the batch has reached `batch_size`, or is closed.
    pub(super) fn is_full(&self, batch_size: usize) -> bool {
        match &self.body {
            Body::Open(builder) => builder.size() >= batch_size,
            Body::Built(_) | Body::InFlight => true,
        }
    }

    /// Adds a record, which takes `record_bytes` of buffer memory.
    pub(super) fn push(
        &mut self,
        record: &ProducerRecord,
        timestamp_ms: i64,
        record_bytes: usize,
    ) -> Result<Delivery, BuildError> {
        let Body::Open(builder) = &mut self.body else {
            unreachable!("only batches that fit the record are pushed to, and closed ones fit none")
        };
        builder.push(NewRecord {
            timestamp: TimestampMs(timestamp_ms),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
        })?;
        let index = self.record_count;
        self.record_count += 1;
        self.memory_bytes += record_bytes;
        Ok(Delivery::new(Arc::clone(&self.completion), index, timestamp_ms))
    }

    /// The maximum number of bytes that it occupies in a request.
    pub(super) fn size(&self) -> usize {
        match &self.body {
            Body::Open(builder) => builder.size(),
            Body::Built(bytes) => bytes.len(),
            Body::InFlight => 0,
        }
    }

    /// Moves the body out for an attempt to send it.
    pub(super) fn begin_attempt(&mut self) -> OutgoingBatch {
        self.attempts += 1;
        self.completion.on_sent();
        let body = match std::mem::replace(&mut self.body, Body::InFlight) {
            Body::Open(builder) => OutgoingBody::Open(builder),
            Body::Built(bytes) => OutgoingBody::Built(bytes),
            Body::InFlight => unreachable!("a batch is in flight once at a time"),
        };
        OutgoingBatch { body, sequence: self.sequence }
    }

    /// Restores the body after an attempt.
    pub(super) fn restore_body(&mut self, bytes: Bytes) {
        self.body = Body::Built(bytes);
    }

    /// The context of an error.
    pub(super) fn context(&self, topic: &str, partition: i32, now: Instant) -> Box<ErrorContext> {
        let mut context = ErrorContext::partition(topic, partition);
        context.attempts = self.attempts;
        context.elapsed = now.saturating_duration_since(self.created);
        Box::new(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::producer::delivery::Signal;
    use std::time::Duration;
    use varve_protocol::records::{DecompressLimits, RecordBatch};

    fn options() -> BatchOptions {
        BatchOptions {
            compression: Compression::None,
            compression_level: None,
            batch_size: 200,
            delivery_timeout: Duration::from_secs(1),
            is_transactional: false,
        }
    }

    fn batch(records: u32) -> Batch {
        let signal = Arc::new(Signal::default());
        let completion = Completion::new("t".into(), 0, signal);
        let mut batch = Batch::open(1, completion, options(), 10, clock::now());
        for index in 0..records {
            let record = ProducerRecord::new("t", format!("value {index}"));
            drop(batch.push(&record, 1000 + i64::from(index), 33).unwrap());
        }
        batch
    }

    #[test]
    fn sequences_wrap_to_zero() {
        assert_eq!(sequence_after(0, 5), 5);
        assert_eq!(sequence_after(i32::MAX, 1), 0);
        assert_eq!(sequence_after(i32::MAX - 1, 5), 3);
    }

    #[test]
    fn an_identity_is_patched_into_a_built_batch() {
        let mut batch = batch(3);
        let old = ProducerIdAndEpoch { id: 7, epoch: 0 };
        batch.sequence = Some(Sequence { identity: old, first: 11 });
        let bytes = batch.begin_attempt().build().unwrap();
        batch.restore_body(bytes.clone());
        assert_eq!(batch.begin_attempt().build().unwrap(), bytes);
        batch.restore_body(bytes);
        batch.sequence =
            Some(Sequence { identity: ProducerIdAndEpoch { id: 7, epoch: 1 }, first: 0 });
        let parsed = RecordBatch::parse(&batch.begin_attempt().build().unwrap()).unwrap();
        parsed.check_crc().unwrap();
        assert_eq!((parsed.header().producer_epoch.0, parsed.header().base_sequence), (1, 0));
    }

    #[test]
    fn a_split_keeps_records_order_sequences_and_memory() {
        let mut whole = batch(5);
        let identity = ProducerIdAndEpoch { id: 7, epoch: 0 };
        whole.sequence = Some(Sequence { identity, first: i32::MAX });
        let memory = whole.memory_bytes;
        let bytes = whole.begin_attempt().build().unwrap();
        whole.restore_body(bytes);
        let signal = Arc::new(Signal::default());
        let parts = whole.split(&"t".into(), 0, options(), &signal, clock::now());
        let [mut low, mut high] = parts.map_err(|(_, error)| error).unwrap();
        assert_eq!(low.record_count + high.record_count, 5);
        assert_eq!(low.memory_bytes + high.memory_bytes, memory);
        assert_eq!(low.sequence.unwrap().first, i32::MAX);
        assert_eq!(high.sequence.unwrap().first, low.record_count as i32 - 1);
        let mut values = Vec::new();
        for part in [&mut low, &mut high] {
            let parsed = RecordBatch::parse(&part.begin_attempt().build().unwrap()).unwrap();
            for record in parsed.records(&DecompressLimits::default()).unwrap() {
                let record = record.unwrap();
                values.push((parsed.timestamp_of(&record).0, record.value.unwrap()));
            }
        }
        let expected: Vec<_> =
            (0..5).map(|i| (1000 + i, Bytes::from(format!("value {i}")))).collect();
        assert_eq!(values, expected);
    }
}
