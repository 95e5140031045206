//! Divides a batch that is too large for the broker.

use super::{Batch, BatchOptions, Body, Sequence, sequence_after};
use crate::clock::Instant;
use crate::error::ProduceError;
use crate::producer::delivery::{Completion, Outcome, Signal};
use std::sync::Arc;
use varve_protocol::records::{DecompressLimits, NewRecord, Record, RecordBatch, record_size_max};

impl Batch {
    /// Divides a built batch of several records into two of about half the bytes each, in order. The completion
    /// of the batch refers to those of its parts.
    ///
    /// # Errors
    /// [`ProduceError::Encode`] if the batch cannot be read back, which is a bug.
    pub(in crate::producer) fn split(
        mut self,
        topic: &Arc<str>,
        partition: i32,
        options: BatchOptions,
        signal: &Arc<Signal>,
        now: Instant,
    ) -> Result<[Batch; 2], (Box<Batch>, ProduceError)> {
        match self.split_parts(topic, partition, options, signal) {
            Ok(parts) => {
                let [low, high] = &parts;
                self.completion.complete(Outcome::Split(vec![
                    (0, Arc::clone(&low.completion)),
                    (low.record_count, Arc::clone(&high.completion)),
                ]));
                Ok(parts)
            }
            Err(reason) => {
                let context = self.context(topic, partition, now);
                self.body = Body::InFlight;
                Err((Box::new(self), ProduceError::Encode { reason, context }))
            }
        }
    }

    fn split_parts(
        &self,
        topic: &Arc<str>,
        partition: i32,
        options: BatchOptions,
        signal: &Arc<Signal>,
    ) -> Result<[Batch; 2], String> {
        assert!(self.record_count > 1, "one record cannot be divided");
        let Body::Built(bytes) = &self.body else {
            return Err("the batch is not built".to_owned());
        };
        let batch = RecordBatch::parse(bytes).map_err(|error| error.to_string())?;
        let limits = DecompressLimits { output_max: usize::MAX, ..DecompressLimits::default() };
        let records = batch.records(&limits).map_err(|error| error.to_string())?;
        let records: Vec<_> =
            records.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let size = |record: &Record| {
            record_size_max(record.key.as_deref(), record.value.as_deref(), &record.headers)
        };
        let half = records.iter().map(size).sum::<usize>() / 2;
        let mut low_bytes = 0;
        let mut low_count = records.iter().take_while(|record| {
            let fits = low_bytes < half;
            low_bytes += size(record);
            fits
        });
        let low_count = low_count.by_ref().count().clamp(1, records.len() - 1);
        let mut first = 0u32;
        let mut parts: Vec<Batch> = Vec::with_capacity(2);
        let id_span = self.id_span / 2;
        if id_span == 0 {
            return Err("the batch was split too often".to_owned());
        }
        let memory_each = self.memory_bytes / records.len();
        for part in [&records[..low_count], &records[low_count..]] {
            let completion = Completion::new(Arc::clone(topic), partition, Arc::clone(signal));
            let part_bytes = part.iter().map(size).sum();
            let id = self.id + id_span * parts.len() as u64;
            let mut next = Batch::open(id, completion, options, part_bytes, self.created);
            next.id_span = id_span;
            next.deadline = self.deadline;
            next.attempts = self.attempts;
            for record in part {
                let Body::Open(builder) = &mut next.body else {
                    return Err("a new batch is open".to_owned());
                };
                builder
                    .push(NewRecord {
                        timestamp: batch.timestamp_of(record),
                        key: record.key.as_deref(),
                        value: record.value.as_deref(),
                        headers: &record.headers,
                    })
                    .map_err(|error| error.to_string())?;
                next.record_count += 1;
            }
            next.memory_bytes = memory_each * part.len();
            next.sequence = self.sequence.map(|sequence| Sequence {
                first: sequence_after(sequence.first, first),
                ..sequence
            });
            first += next.record_count;
            parts.push(next);
        }
        // The second part also gets the remainder of the division, so that all memory is released.
        let kept: usize = parts.iter().map(|part| part.memory_bytes).sum();
        parts[1].memory_bytes += self.memory_bytes - kept;
        parts.try_into().map_err(|_| "two halves make two parts".to_owned())
    }
}
