//! Marks in the journal: what is durable about a log without its records being in the journal.

use varve_protocol::vocabulary::TopicIdPartition;

use crate::format::fields::{FieldReader, FieldWriter};
use crate::journal::{EntryKind, EntryTarget, OutgoingEntry};

/// Bytes of one mark in the journal.
pub(crate) const MARK_BYTES: usize = 20 + 4 + 8;

/// A durable end offset or a confirmed epoch. The kind of the journal entry shows which.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DurableMark {
    pub(crate) tp: TopicIdPartition,
    pub(crate) generation: u32,
    pub(crate) value: i64,
}

/// Encodes marks as a journal entry.
pub(crate) fn encode_durable_marks(kind: EntryKind, marks: &[DurableMark]) -> OutgoingEntry {
    let mut payload = FieldWriter::with_capacity(marks.len() * MARK_BYTES);
    for mark in marks {
        payload.partition(&mark.tp).u32(mark.generation).i64(mark.value);
    }
    let tp = TopicIdPartition::default();
    let target =
        EntryTarget { kind, tp, generation: 0, resets: false, base_offset: 0, position: 0 };
    OutgoingEntry { target, len: payload.bytes.len(), pieces: vec![payload.bytes.into()] }
}

/// Decodes the payload of a marks entry.
pub(crate) fn decode_durable_marks(payload: &[u8]) -> Vec<DurableMark> {
    let mut reader = FieldReader::new(payload);
    let mut marks = Vec::new();
    while reader.remaining() >= MARK_BYTES {
        let (Ok(tp), Ok(generation), Ok(value)) =
            (reader.partition(), reader.generation(), reader.i64())
        else {
            break;
        };
        marks.push(DurableMark { tp, generation, value });
    }
    marks
}
