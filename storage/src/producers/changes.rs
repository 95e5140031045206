//! What has changed in large producer states since a snapshot. A checkpoint writes that instead of
//! another snapshot.
//!
//! The file only saves time: the snapshot and the later batches remain, and recovery replays them if
//! it cannot use the file. It uses the file only if the result has the checksum of the whole states.
//!
//! Nothing tracks changes while a log appends. A changed entry has an offset after the snapshot.
//! Expiry and eviction remove the oldest entries, so the oldest remaining ones show which are gone.

use varve_protocol::vocabulary::TopicIdPartition;
use varve_sabotage::{self as sabotage, Sabotage};

use super::{ProducerEntry, ProducerStates, unstable_transactions};
use crate::format::fields::{
    EnvelopeError, FieldReader, FieldWriter, open_envelope, seal_envelope,
};

const MAGIC: [u8; 8] = *b"VRVPRCHG";
const VERSION: u32 = 1;
/// A smaller snapshot costs little more than the sync of any file.
const LARGE_SNAPSHOT_BYTES_MIN: usize = 64 << 10;

/// The batches whose changes a file contains.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangedRange {
    pub(crate) tp: TopicIdPartition,
    pub(crate) generation: u32,
    /// The offset of the snapshot. It is in the same segment as the end, after its first batch.
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The checksum of the segment's headers up to the end.
    pub(crate) headers_crc: u32,
}

impl ChangedRange {
    fn encode(&self) -> FieldWriter {
        let mut writer = FieldWriter::with_capacity(256);
        writer.partition(&self.tp).u32(self.generation);
        writer.i64(self.start).i64(self.end).u32(self.headers_crc);
        writer
    }
}

impl ProducerStates {
    /// About the size of a snapshot, if each producer has one batch.
    pub(crate) fn snapshot_bytes(&self) -> usize {
        self.producers.len() * 80 + self.aborted.len() * 24
    }

    /// Whether a snapshot of these states can be followed by changes.
    pub(crate) fn is_large(&self) -> bool {
        self.snapshot_bytes() >= LARGE_SNAPSHOT_BYTES_MIN
    }

    /// The file that turns the snapshot at the start of the range into these states.
    pub(crate) fn encode_changes(&self, range: &ChangedRange) -> Vec<u8> {
        let aborted = self.aborted.iter().filter(|aborted| aborted.last_offset.0 >= range.start);
        let mut changed = Self {
            complete_end: self.complete_end,
            aborted_from: self.aborted_from,
            aborted: aborted.copied().collect(),
            ..Self::default()
        };
        let mut oldest = Oldest::NONE;
        for (producer, entry) in self.producers.iter() {
            oldest.include(&entry);
            if entry.last_offset().is_none_or(|offset| offset >= range.start) {
                changed.producers.insert(producer, entry.into_owned());
            }
        }
        let mut body = range.encode();
        body.i64(oldest.write_ms).i64(oldest.offset).i64(oldest.open_transaction);
        body.u32(self.checksum());
        changed.encode_body(&mut body);
        seal_envelope(MAGIC, VERSION, &body.bytes)
    }

    /// The states at the end of the range, if these are the ones at its start.
    ///
    /// # Errors
    /// If the file is corrupt, is for another range, or does not restore the states of its writer.
    pub(crate) fn with_changes(
        &self,
        file: &[u8],
        range: &ChangedRange,
    ) -> Result<Self, EnvelopeError> {
        let mut reader = FieldReader::new(open_envelope(MAGIC, VERSION, file)?);
        let expected = range.encode().bytes;
        if reader.raw(expected.len())? != expected.as_slice() {
            return Err(reader.error().into());
        }
        if sabotage::is_on(Sabotage::IgnoreProducerChanges) {
            return Ok(self.clone());
        }
        let oldest = Oldest {
            write_ms: reader.i64()?,
            offset: reader.i64()?,
            open_transaction: reader.i64()?,
        };
        let checksum = reader.u32()?;
        let mut states = Self::decode_body(&mut reader)?;
        reader.end()?;
        let is_sabotaged = sabotage::is_on(Sabotage::RestoreRemovedProducers);
        for (producer, entry) in self.producers.iter() {
            if (oldest.covers(&entry) || is_sabotaged) && !states.producers.contains(producer) {
                states.producers.insert(producer, entry.into_owned());
            }
        }
        states.aborted = [self.aborted.as_slice(), states.aborted.as_slice()].concat();
        states.unstable = unstable_transactions(&states.producers);
        if states.checksum() == checksum || is_sabotaged {
            Ok(states)
        } else {
            Err(reader.error().into())
        }
    }

    fn checksum(&self) -> u32 {
        let mut body = FieldWriter::with_capacity(self.snapshot_bytes());
        self.encode_body(&mut body);
        crc32c::crc32c(&body.bytes)
    }
}

/// Lower bounds for the entries of some states.
struct Oldest {
    /// The last write of the entries without an open transaction.
    write_ms: i64,
    /// The last offset of these entries.
    offset: i64,
    /// The first offset of the open transactions.
    open_transaction: i64,
}

impl Oldest {
    const NONE: Self = Self { write_ms: i64::MAX, offset: i64::MAX, open_transaction: i64::MAX };

    fn include(&mut self, entry: &ProducerEntry) {
        if entry.open_transaction >= 0 {
            self.open_transaction = self.open_transaction.min(entry.open_transaction);
        } else {
            self.write_ms = self.write_ms.min(entry.last_write_ms);
            self.offset = self.offset.min(entry.last_offset().unwrap_or(i64::MAX));
        }
    }

    fn covers(&self, entry: &ProducerEntry) -> bool {
        if entry.open_transaction >= 0 {
            entry.open_transaction >= self.open_transaction
        } else {
            entry.last_write_ms >= self.write_ms && entry.last_offset() >= Some(self.offset)
        }
    }
}
