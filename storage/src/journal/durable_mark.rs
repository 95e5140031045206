//! Marks in the journal: what is durable about a log without its records being in the journal.

use varve_protocol::vocabulary::TopicIdPartition;

use crate::format::fields::{FieldError, FieldReader, FieldWriter};
use crate::journal::{EntryKind, EntryTarget, OutgoingEntry};

/// Bytes of one mark in the journal, without its batches.
pub(crate) const MARK_BYTES: usize = 20 + 4 + 8 + 4;
const BATCH_BYTES: usize = 8 + 4;

/// A durable end offset or a confirmed epoch. The kind of the journal entry shows which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DurableMark {
    pub(crate) tp: TopicIdPartition,
    pub(crate) generation: u32,
    pub(crate) value: i64,
    /// The batches that the flush has synced.
    pub(crate) batches: Vec<MarkedBatch>,
}

impl DurableMark {
    pub(crate) fn size_bytes(&self) -> usize {
        MARK_BYTES + self.batches.len() * BATCH_BYTES
    }
}

/// Identifies a batch, so that recovery detects a batch of another log in its place.
///
/// One checksum for a whole flush would not do: it confirms no batch if a later one is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MarkedBatch {
    pub(crate) base_offset: i64,
    pub(crate) crc: u32,
}

/// Encodes marks as a journal entry.
pub(crate) fn encode_durable_marks(kind: EntryKind, marks: &[DurableMark]) -> OutgoingEntry {
    let mut payload = FieldWriter::with_capacity(marks.iter().map(DurableMark::size_bytes).sum());
    for mark in marks {
        payload.partition(&mark.tp).u32(mark.generation).i64(mark.value).count(mark.batches.len());
        for batch in &mark.batches {
            payload.i64(batch.base_offset).u32(batch.crc);
        }
    }
    let tp = TopicIdPartition::default();
    let target =
        EntryTarget { kind, tp, generation: 0, resets: false, base_offset: 0, position: 0 };
    OutgoingEntry { target, len: payload.bytes.len(), pieces: vec![payload.bytes.into()] }
}

/// Decodes the payload of a marks entry.
pub(crate) fn decode_durable_marks(payload: &[u8]) -> Vec<DurableMark> {
    let mut reader = FieldReader::new(payload);
    std::iter::from_fn(|| decode_mark(&mut reader).ok()).collect()
}

fn decode_mark(reader: &mut FieldReader<'_>) -> Result<DurableMark, FieldError> {
    let tp = reader.partition()?;
    let generation = reader.generation()?;
    let value = reader.i64()?;
    let mut batches = Vec::new();
    for _ in 0..reader.count(BATCH_BYTES)? {
        batches.push(MarkedBatch { base_offset: reader.i64()?, crc: reader.u32()? });
    }
    Ok(DurableMark { tp, generation, value, batches })
}
