//! Encodes producer states: as a snapshot file, and as a part of the checkpoint.

use std::num::NonZeroU64;

use varve_protocol::vocabulary::{Offset, ProducerId, TopicIdPartition};

use super::{
    BATCHES_RETAINED, BatchMetadata, LastMarker, ProducerEntry, ProducerStates, ProducerTable,
    unstable_transactions,
};
use crate::format::fields::{
    EnvelopeError, FieldError, FieldReader, FieldWriter, open_envelope, seal_envelope,
};
use crate::producers::transactions::AbortedTransaction;

const MAGIC: [u8; 8] = *b"VRVPRODS";
const VERSION: u32 = 4;
/// The marker offset of a producer without a marker.
const NO_MARKER: i64 = -1;
/// Is added to the count of batches if the number of the last marker follows.
const HAS_MARKER_NUMBER: u8 = 0x80;

impl ProducerStates {
    pub(crate) fn encode_body(&self, writer: &mut FieldWriter) {
        writer.count(self.producers.len());
        for (producer, entry) in self.producers.iter() {
            writer.i64(producer).i16(entry.epoch).i64(entry.last_write_ms);
            writer.i64(entry.open_transaction);
            let no_marker = LastMarker {
                offset: NO_MARKER,
                coordinator_epoch: -1,
                number: None,
                first_offset: -1,
            };
            let last_marker = entry.last_marker.unwrap_or(no_marker);
            writer.i64(last_marker.offset).i32(last_marker.coordinator_epoch);
            writer.i64(last_marker.first_offset);
            match last_marker.number {
                Some(number) => writer.u8(entry.count | HAS_MARKER_NUMBER).u64(number.get()),
                None => writer.u8(entry.count),
            };
            for batch in entry.batches() {
                writer.i32(batch.base_sequence).i32(batch.last_sequence);
                writer.i64(batch.base_offset).i64(batch.last_offset).i64(batch.timestamp);
            }
            writer.i64(entry.last_timestamp);
        }
        writer.i64(self.aborted_from).count(self.aborted.len());
        for aborted in &self.aborted {
            writer.i64(aborted.producer_id.0);
            writer.i64(aborted.first_offset.0).i64(aborted.last_offset.0);
        }
        writer.i64(self.complete_end);
    }

    pub(crate) fn decode_body(reader: &mut FieldReader<'_>) -> Result<Self, FieldError> {
        let count = reader.count(8 + 2 + 8 + 8 + 1)?;
        let mut producers = ProducerTable::default();
        for _ in 0..count {
            let producer = reader.i64()?;
            producers.insert(producer, decode_entry(reader)?);
        }
        let unstable = unstable_transactions(&producers);
        let aborted_from = reader.i64()?;
        let aborted = decode_aborted(reader)?;
        let complete_end = reader.i64()?;
        Ok(Self { producers, complete_end, unstable, aborted_from, aborted, unknown: None })
    }

    /// Encodes the snapshot file for the state at `offset`.
    pub(crate) fn encode_snapshot(
        &self,
        tp: &TopicIdPartition,
        offset: i64,
        generation: u32,
    ) -> Vec<u8> {
        let size = 64 + self.producers.len() * 120 + self.aborted.len() * 24;
        let mut body = FieldWriter::with_capacity(size);
        body.i64(offset).u32(generation);
        self.encode_body(&mut body);
        body.partition(tp);
        seal_envelope(MAGIC, VERSION, &body.bytes)
    }

    /// Decodes the snapshot file for `offset`. Also returns the log's generation: the snapshot is
    /// void if a later generation has truncated the log below `offset`.
    pub(crate) fn decode_snapshot(
        file: &[u8],
        owner: Option<TopicIdPartition>,
        offset: i64,
    ) -> Result<(Self, u32), EnvelopeError> {
        let mut reader = FieldReader::new(open_envelope(MAGIC, VERSION, file)?);
        if reader.i64()? != offset {
            return Err(reader.error().into());
        }
        let generation = reader.generation()?;
        let states = Self::decode_body(&mut reader)?;
        reader.owner(owner)?;
        reader.end()?;
        Ok((states, generation))
    }
}

fn decode_entry(reader: &mut FieldReader<'_>) -> Result<ProducerEntry, FieldError> {
    let mut entry = ProducerEntry {
        epoch: reader.i16()?,
        batches: [BatchMetadata::default(); BATCHES_RETAINED],
        count: 0,
        last_write_ms: reader.i64()?,
        last_timestamp: -1,
        open_transaction: reader.i64()?,
        last_marker: None,
    };

    let mut last_marker = LastMarker {
        offset: reader.i64()?,
        coordinator_epoch: reader.i32()?,
        number: None,
        first_offset: reader.i64()?,
    };
    let count = reader.u8()?;
    if count & HAS_MARKER_NUMBER != 0 {
        last_marker.number = NonZeroU64::new(reader.u64()?);
    }
    entry.last_marker = Some(last_marker).filter(|last| last.offset != NO_MARKER);
    let batches = count & !HAS_MARKER_NUMBER;
    if usize::from(batches) > BATCHES_RETAINED {
        return Err(reader.error());
    }
    for _ in 0..batches {
        entry.add_batch(BatchMetadata {
            base_sequence: reader.i32()?,
            last_sequence: reader.i32()?,
            base_offset: reader.i64()?,
            last_offset: reader.i64()?,
            timestamp: reader.i64()?,
        });
    }
    entry.last_timestamp = reader.i64()?;
    Ok(entry)
}

fn decode_aborted(reader: &mut FieldReader<'_>) -> Result<Vec<AbortedTransaction>, FieldError> {
    let count = reader.count(24)?;
    let mut transactions: Vec<AbortedTransaction> = Vec::with_capacity(count);
    for _ in 0..count {
        let aborted = AbortedTransaction {
            producer_id: ProducerId(reader.i64()?),
            first_offset: Offset(reader.i64()?),
            last_offset: Offset(reader.i64()?),
        };
        if transactions.last().is_some_and(|last| last.last_offset >= aborted.last_offset) {
            return Err(reader.error());
        }
        transactions.push(aborted);
    }
    Ok(transactions)
}
