//! The first 4096 bytes of a segment: its identity, and the seal of a closed segment.
//!
//! Sector 0 (bytes 0–511) contains the identity. It is written once, before the first batch. Sector
//! 1 (bytes 512–1023) contains the seal. It is written when the segment is closed. Sector 2
//! contains the [`Jumps`]. Each has its own CRC and fits into one sector, so after a power failure
//! it is either complete or missing. Readers never receive slices of this page.

use varve_protocol::vocabulary::TopicIdPartition;
use varve_sabotage::{self as sabotage, Sabotage};

use varve_protocol::records::BatchHeader;

use crate::format::fields::{FieldReader, FieldWriter};
use crate::format::max_timestamp::MaxTimestamp;
use crate::format::scan::{ScannedBatch, headers_crc_append};

/// The size of the header page. The first batch follows it.
pub(crate) const HEADER_PAGE_BYTES: u32 = 4096;
pub(crate) const SEAL_POSITION: u64 = 512;

/// The position of the first batch.
pub(crate) const FIRST_POSITION: u64 = HEADER_PAGE_BYTES as u64;

pub(crate) const JUMP_POSITION: u64 = 1024;

const JUMP_MAGIC: [u8; 8] = *b"VRVJUMP\0";
const JUMP_VERSION: u32 = 3;
/// The number of jumps that fit into their sector.
const JUMPS_MAX: usize = 20;
const JUMP_CRC_AT: usize = 8 + 4 + JUMPS_MAX * (8 + 4 + 8 + 4);
const HEADER_MAGIC: [u8; 8] = *b"VRVSEGMT";
const SEAL_MAGIC: [u8; 8] = *b"VRVSEAL\0";
const HEADER_VERSION: u32 = 2;
const SEAL_VERSION: u32 = 2;
const HEADER_CRC_AT: usize = 8 + 4 + 4 + 16 + 16 + 4 + 8 + 4 + 4 + 8 + 8 + 8;
const SEAL_CRC_AT: usize = 8 + 4 + 4 + 8 + 8 + 8 + 8 + 4 + 8;
/// The size of the identity and of the seal, including padding.
pub(crate) const SECTOR: usize = 512;

const FLAG_RESETS: u32 = 1;
const FLAG_ROLLED: u32 = 2;
const FLAG_PARTLY_COMPACTED: u32 = 4;

/// The identity of a segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The cluster id, or zeros if it is unknown.
    pub(crate) cluster_id: [u8; 16],
    pub(crate) tp: TopicIdPartition,
    /// The lowest offset that the segment can contain.
    pub(crate) base_offset: i64,
    /// Increases with every truncation of the log. A segment makes all data of lower generations at
    /// or past its base offset void.
    pub(crate) generation: u32,
    /// The number of times that compaction has rewritten the segment.
    pub(crate) rewrite: u32,
    /// The end (exclusive) of the base offsets that this segment replaces, if compaction merged
    /// several segments into it. Otherwise the base offset.
    pub(crate) covers_end: i64,
    /// Compaction has read only the keys below `covers_end`, and the next round continues there.
    /// Such a segment replaces only one segment.
    pub(crate) is_partly_compacted: bool,
    /// Compaction may have removed tombstones and markers of this segment below this offset. A
    /// state file with a lower cleaned end does not list the segments that they applied to.
    pub(crate) cleaned_end: i64,
    /// The time of creation in milliseconds since 1970.
    pub(crate) created_ms: i64,
    /// The segment makes all data of lower generations void, whatever its offsets are.
    pub(crate) resets: bool,
    /// There is an earlier segment in the log, unless the state file has a log start at or after
    /// this segment.
    pub(crate) is_rolled: bool,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SECTOR] {
        let mut writer = FieldWriter::with_capacity(SECTOR);
        writer.raw(&HEADER_MAGIC).u32(HEADER_VERSION);
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        writer.u32(
            flag(self.resets, FLAG_RESETS)
                | flag(self.is_rolled, FLAG_ROLLED)
                | flag(self.is_partly_compacted, FLAG_PARTLY_COMPACTED),
        );
        writer.raw(&self.cluster_id).partition(&self.tp).i64(self.base_offset);
        writer.u32(self.generation).u32(self.rewrite).i64(self.covers_end).i64(self.created_ms);
        writer.i64(self.cleaned_end);
        finish(writer, HEADER_CRC_AT)
    }

    /// Returns `None` if the bytes are not a valid header.
    pub(crate) fn decode(sector: &[u8]) -> Option<Self> {
        let mut reader = checked(sector, HEADER_MAGIC, HEADER_VERSION, HEADER_CRC_AT)?;
        let flags = reader.u32().ok()?;
        let mut cluster_id = [0; 16];
        cluster_id.copy_from_slice(reader.raw(16).ok()?);
        Some(Self {
            cluster_id,
            tp: reader.partition().ok()?,
            base_offset: reader.i64().ok()?,
            generation: reader.generation().ok()?,
            rewrite: reader.generation().ok()?,
            covers_end: reader.i64().ok()?,
            created_ms: reader.i64().ok()?,
            cleaned_end: reader.i64().ok()?,
            resets: flags & FLAG_RESETS != 0,
            is_rolled: flags & FLAG_ROLLED != 0,
            is_partly_compacted: flags & FLAG_PARTLY_COMPACTED != 0,
        })
    }

    /// The first offset whose key compaction has not read. `None` if it has read all of them.
    pub(crate) fn dirty_from(&self) -> Option<i64> {
        if self.rewrite == 0 {
            return Some(self.base_offset);
        }
        self.is_partly_compacted.then_some(self.covers_end)
    }
}

/// The end of a closed segment, and a checksum of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seal {
    /// The end of the last batch.
    pub(crate) end_position: u64,
    /// The offset after the last record.
    pub(crate) next_offset: i64,
    pub(crate) max_timestamp: MaxTimestamp,
    /// The broker's time when the first batch was appended. `None` without a batch.
    pub(crate) first_append_ms: Option<i64>,
    /// The CRC-32C of the first 21 bytes of all batches, in order. These include each batch's own
    /// CRC, so the checksum covers every byte of the segment, including those that a batch's CRC
    /// does not cover.
    pub(crate) headers_crc: u32,
    /// The time of the newest batch, see [`written_ms`]. `None` without a batch, and in a seal that
    /// recovery has taken from an index.
    pub(crate) newest_ms: Option<i64>,
}

/// The time of a batch for retention and compaction. This is its latest timestamp, or the time of
/// the append if its records have no timestamp. Source: Kafka's `LogSegment.largestTimestamp`,
/// which uses the file's modification time for a segment without timestamps.
pub(crate) fn written_ms(header: &BatchHeader, appended_ms: i64) -> i64 {
    let first = header.base_timestamp.0;
    let latest = header.max_timestamp.0;
    let is_missing = first < 0 || latest < 0;
    if is_missing && !sabotage::is_on(Sabotage::MissingTimestampIsZero) {
        latest.max(appended_ms)
    } else {
        latest
    }
}

impl Seal {
    /// The seal of a segment without batches.
    pub(crate) fn empty(base_offset: i64) -> Self {
        Self {
            end_position: u64::from(HEADER_PAGE_BYTES),
            next_offset: base_offset,
            max_timestamp: MaxTimestamp::NONE,
            first_append_ms: None,
            headers_crc: 0,
            newest_ms: None,
        }
    }

    /// [`Self::newest_ms`], with a fallback for seals that do not have it. `appended_ms` is the
    /// latest possible time of the last append.
    pub(crate) fn newest_or(&self, appended_ms: i64) -> Option<i64> {
        let is_empty = self.end_position == HEADER_PAGE_BYTES.into();
        if self.newest_ms.is_some() || is_empty {
            return self.newest_ms;
        }
        Some(self.max_timestamp.get().filter(|timestamp| *timestamp >= 0).unwrap_or(appended_ms))
    }

    /// Adds the next batch. `appended_ms` is the latest possible time of its append.
    pub(crate) fn extend(&mut self, batch: &ScannedBatch, appended_ms: i64) {
        let header = &batch.header;
        let written_ms = written_ms(header, appended_ms);
        self.first_append_ms.get_or_insert(written_ms.min(appended_ms));
        self.newest_ms = self.newest_ms.max(Some(written_ms));
        self.end_position = batch.end_position();
        self.next_offset = header.next_offset().0;
        self.max_timestamp.include(header.max_timestamp.0);
        self.headers_crc = headers_crc_append(self.headers_crc, &header.encode());
    }

    /// The seal of the segment that has this partition and base offset.
    pub(crate) fn encode(&self, tp: &TopicIdPartition, base_offset: i64) -> [u8; SECTOR] {
        let mut writer = FieldWriter::with_capacity(SECTOR);
        writer.raw(&SEAL_MAGIC).u32(SEAL_VERSION).u32(segment_crc(tp, base_offset));
        writer.u64(self.end_position).i64(self.next_offset);
        writer
            .i64(self.max_timestamp.stored())
            .optional_i64(self.first_append_ms)
            .u32(self.headers_crc);
        writer.optional_i64(self.newest_ms);
        finish(writer, SEAL_CRC_AT)
    }

    /// Returns `None` if the bytes are not a valid seal, or the seal of another segment.
    pub(crate) fn decode(sector: &[u8], tp: &TopicIdPartition, base_offset: i64) -> Option<Self> {
        let mut reader = checked(sector, SEAL_MAGIC, SEAL_VERSION, SEAL_CRC_AT)?;
        reader.u32().ok().filter(|crc| *crc == segment_crc(tp, base_offset))?;
        Some(Self {
            end_position: reader.u64().ok()?,
            next_offset: reader.i64().ok()?,
            max_timestamp: MaxTimestamp::from_stored(reader.i64().ok()?),
            first_append_ms: reader.optional_i64().ok()?,
            headers_crc: reader.u32().ok()?,
            newest_ms: reader.optional_i64().ok()?,
        })
    }
}

/// A batch that starts a segment or a leader epoch, follows a gap in the offsets, or is the first
/// that a process appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Jump {
    base_offset: i64,
    epoch: i32,
    position: u64,
    /// The checksum of the headers before `position`. The first batch of a segment has its own CRC
    /// here, or 0 if that is unknown.
    checksum: u32,
}

/// The latest jumps of a segment, in the order of their positions.
///
/// The CRC of a batch covers neither its base offset nor its epoch. Until a checkpoint has the
/// checksum of the headers, only this sector tells a jump from a flipped bit. It is written before
/// the batches, so their sync covers it. It gives the offset and epoch of each batch from its first
/// jump on. The checksum in that jump covers the earlier batches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Jumps(Vec<Jump>);

impl Jumps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a batch at `position`. `headers_crc` is the checksum of the headers before it.
    pub(crate) fn push(&mut self, header: &BatchHeader, position: u64, headers_crc: u32) {
        let base_offset = header.base_offset.0;
        let epoch = header.partition_leader_epoch.0;
        if self.0.len() == JUMPS_MAX {
            self.0.remove(0);
        }
        let checksum = if position == FIRST_POSITION { header.crc } else { headers_crc };
        self.0.push(Jump { base_offset, epoch, position, checksum });
    }

    /// Removes the jumps of a failed write at `position`. Returns whether there were any.
    pub(crate) fn truncate(&mut self, position: u64) -> bool {
        let count = self.0.len();
        self.0.retain(|jump| jump.position < position);
        self.0.len() < count
    }

    /// Whether a batch has the offset and epoch that it was written with. The previous batch ends
    /// at `next_offset`. Returns `None` if only [`Self::first_checksum`] can tell.
    pub(crate) fn confirms(&self, batch: &ScannedBatch, next_offset: i64) -> Option<bool> {
        let offset = batch.header.base_offset.0;
        let epoch = batch.header.partition_leader_epoch.0;
        let first = self.0.first()?;
        let Some(jump) = self.0.iter().rfind(|jump| jump.position <= batch.position) else {
            return (offset >= first.base_offset || epoch > first.epoch).then_some(false);
        };
        let expected = if jump.position == batch.position { jump.base_offset } else { next_offset };
        Some((offset, epoch) == (expected, jump.epoch) && !self.is_foreign(batch))
    }

    /// Whether `batch` has replaced the first batch of the segment.
    ///
    /// All segments have their first batch in the same sector, often with the same offset and epoch.
    /// A misdirected write can therefore leave a valid batch of another log there.
    pub(crate) fn is_foreign(&self, batch: &ScannedBatch) -> bool {
        batch.position == FIRST_POSITION
            && self.0.first().is_some_and(|first| {
                first.position == FIRST_POSITION && ![0, batch.header.crc].contains(&first.checksum)
            })
    }

    /// The position of the first jump, and the checksum of the headers before it, if there are any.
    pub(crate) fn first_checksum(&self) -> Option<(u64, u32)> {
        let first = self.0.first().filter(|first| first.position > FIRST_POSITION)?;
        Some((first.position, first.checksum))
    }

    pub(crate) fn encode(&self) -> [u8; SECTOR] {
        let mut writer = FieldWriter::with_capacity(SECTOR);
        writer.raw(&JUMP_MAGIC).u32(JUMP_VERSION);
        for jump in &self.0 {
            writer.i64(jump.base_offset).i32(jump.epoch).u64(jump.position).u32(jump.checksum);
        }
        writer.bytes.resize(JUMP_CRC_AT, 0);
        finish(writer, JUMP_CRC_AT)
    }

    /// An invalid sector has no jumps.
    pub(crate) fn decode(sector: &[u8]) -> Self {
        let mut reader = checked(sector, JUMP_MAGIC, JUMP_VERSION, JUMP_CRC_AT);
        let next = || {
            let reader = reader.as_mut()?;
            Some(Jump {
                base_offset: reader.i64().ok()?,
                epoch: reader.i32().ok()?,
                position: reader.u64().ok().filter(|position| *position > 0)?,
                checksum: reader.u32().ok()?,
            })
        };
        Self(std::iter::from_fn(next).collect())
    }
}

fn segment_crc(tp: &TopicIdPartition, base_offset: i64) -> u32 {
    let mut writer = FieldWriter::default();
    writer.partition(tp).i64(base_offset);
    crc32c::crc32c(&writer.bytes)
}

fn finish(mut writer: FieldWriter, crc_at: usize) -> [u8; SECTOR] {
    assert!(writer.bytes.len() == crc_at, "the fields end where the CRC is");
    let crc = crc32c::crc32c(&writer.bytes);
    writer.u32(crc);
    let mut sector = [0; SECTOR];
    sector[..writer.bytes.len()].copy_from_slice(&writer.bytes);
    sector
}

fn checked(sector: &[u8], magic: [u8; 8], version: u32, crc_at: usize) -> Option<FieldReader<'_>> {
    let covered = sector.get(..crc_at)?;
    let mut tail = FieldReader::new(sector.get(crc_at..)?);
    if tail.u32().ok()? != crc32c::crc32c(covered) {
        return None;
    }
    let mut reader = FieldReader::new(covered);
    let is_known = reader.raw(8).ok()? == magic && reader.u32().ok()? == version;
    is_known.then_some(reader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_as_it_was_written() {
        let mut writer = FieldWriter::default();
        writer.raw(&HEADER_MAGIC).u32(2).u32(FLAG_ROLLED).raw(&[0; 16]);
        writer.partition(&TopicIdPartition::default()).i64(70).u32(2).u32(3).i64(90).i64(5).i64(80);
        let sector = finish(writer, HEADER_CRC_AT);
        let header = SegmentHeader::decode(&sector).unwrap();
        let SegmentHeader { base_offset, rewrite, created_ms, cleaned_end, .. } = header;
        assert_eq!((base_offset, rewrite, created_ms, cleaned_end), (70, 3, 5, 80));
        assert_eq!(header.encode(), sector);
    }

    #[test]
    fn a_seal_is_valid_only_for_its_segment() {
        let tp = TopicIdPartition::default();
        let seal = Seal { end_position: 9_000, newest_ms: Some(4_000), ..Seal::empty(70) };
        assert_eq!(Seal::decode(&seal.encode(&tp, 60), &tp, 60), Some(seal));
        assert_eq!(Seal::decode(&seal.encode(&tp, 60), &tp, 50), None);
    }

    #[test]
    fn the_age_of_a_segment_falls_back_to_its_timestamps_and_then_to_the_append() {
        let seal = Seal { end_position: 9_000, ..Seal::empty(70) };
        assert_eq!(seal.newest_or(5_000), Some(5_000));
        let seal = Seal { max_timestamp: MaxTimestamp::from_stored(800), ..seal };
        assert_eq!(seal.newest_or(5_000), Some(800));
        assert_eq!(Seal { newest_ms: Some(4_000), ..seal }.newest_or(5_000), Some(4_000));
    }
}
