//! The sparse index of one segment. It maps offsets and timestamps to positions.
//!
//! The index has about one entry per `index.interval.bytes`. It is derived from the batches. While
//! the segment grows, the index is in memory. When the segment is closed, it is written to a file
//! with a CRC. If the file is missing or invalid, the index is rebuilt from the batch headers. An
//! entry is only the start of a search: the batches that are found are checked against the
//! requested offset or timestamp.
//!
//! Each entry also contains the checksum of all earlier batch headers, as they were when they were
//! appended. Readers compare the headers between two entries ([`HeaderMark`]) with it.

use crate::format::fields::{
    EnvelopeError, FieldReader, FieldWriter, open_envelope, seal_envelope,
};
use crate::format::max_timestamp::MaxTimestamp;
use crate::format::segment_header::HEADER_PAGE_BYTES;

const MAGIC: [u8; 8] = *b"VRVINDEX";
const VERSION: u32 = 2;
/// Larger index files are not read.
pub(crate) const INDEX_FILE_BYTES_MAX: u64 = 256 << 20;
/// The size of an entry on disk.
pub(crate) const ENTRY_BYTES: usize = 20;
/// The interval of a rebuilt index: Kafka's default.
pub(crate) const REBUILD_INTERVAL_BYTES: u32 = 4096;

/// A batch in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// The batch's base offset minus the segment's.
    pub(crate) relative_offset: u32,
    /// The position of the batch in the file.
    pub(crate) position: u32,
    /// The latest timestamp of all earlier batches of the segment.
    pub(crate) max_timestamp_before: MaxTimestamp,
    /// The checksum of all earlier batches: see [`crate::format::segment_header::Seal::headers_crc`].
    pub(crate) headers_crc_before: u32,
}

/// A position in a segment for which the checksum of all earlier headers is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeaderMark {
    pub(crate) position: u64,
    /// The base offset of the batch at this position, minus the segment's. `None` at the end of the
    /// segment.
    pub(crate) relative_offset: Option<u32>,
    /// The checksum of all earlier batches: see [`crate::format::segment_header::Seal::headers_crc`].
    pub(crate) headers_crc: u32,
}

/// The entries, ordered by position.
///
/// Invariant: positions and offsets strictly increase, timestamps do not decrease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    entries: Vec<IndexEntry>,
    bytes_since_entry: u32,
    max_timestamp: MaxTimestamp,
    /// The end of the last batch.
    end_position: u64,
    /// The checksum of all headers before `end_position`.
    headers_crc: u32,
}

impl SegmentIndex {
    /// Creates an index of the batches from `position` on. `headers_crc` is the checksum of the
    /// headers before it.
    pub(crate) fn beginning_at(position: u64, headers_crc: u32) -> Self {
        Self {
            entries: Vec::new(),
            bytes_since_entry: 0,
            max_timestamp: MaxTimestamp::NONE,
            end_position: position,
            headers_crc,
        }
    }

    /// Adds a batch. It must follow the last one.
    pub(crate) fn push(&mut self, batch: IndexedBatch, interval_bytes: u32) {
        if self.entries.is_empty() || self.bytes_since_entry >= interval_bytes {
            self.entries.push(IndexEntry {
                relative_offset: batch.relative_offset,
                position: batch.position,
                max_timestamp_before: self.max_timestamp,
                headers_crc_before: self.headers_crc,
            });
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry = self.bytes_since_entry.saturating_add(batch.len);
        self.end_position = u64::from(batch.position) + u64::from(batch.len);
        self.headers_crc = batch.headers_crc;
        self.max_timestamp.include(batch.max_timestamp);
    }

    /// Inserts the index of all earlier batches before this one.
    pub(crate) fn prepend(&mut self, mut earlier: Self) {
        let before = earlier.max_timestamp;
        earlier.entries.extend(self.entries.iter().map(|entry| IndexEntry {
            max_timestamp_before: entry.max_timestamp_before.max(before),
            ..*entry
        }));
        self.entries = earlier.entries;
        self.max_timestamp = self.max_timestamp.max(before);
    }

    /// The position at which to start the search for an offset.
    pub(crate) fn position_for_offset(&self, relative_offset: u32) -> u32 {
        let after = self.entries.partition_point(|entry| entry.relative_offset <= relative_offset);
        after.checked_sub(1).map_or(HEADER_PAGE_BYTES, |index| self.entries[index].position)
    }

    /// The last indexed batch that starts at or before an offset.
    pub(crate) fn entry_for_offset(&self, relative_offset: u32) -> Option<IndexEntry> {
        let after = self.entries.partition_point(|entry| entry.relative_offset <= relative_offset);
        after.checked_sub(1).map(|index| self.entries[index])
    }

    /// The checksum of all headers before the first indexed batch.
    pub(crate) fn headers_crc_before(&self) -> u32 {
        self.entries.first().map_or(self.headers_crc, |first| first.headers_crc_before)
    }

    /// The end of the last batch, and the checksum of all headers before it.
    pub(crate) fn end(&self) -> (u64, u32) {
        (self.end_position, self.headers_crc)
    }

    /// The marks around `from..to`: from the last one at or before `from` to the first one at or
    /// after `to`, or the last one of the segment. Returns at least one.
    pub(crate) fn marks(&self, from: u64, to: u64) -> Vec<HeaderMark> {
        let before = self.entries.partition_point(|entry| u64::from(entry.position) <= from);
        let behind = self.entries.partition_point(|entry| u64::from(entry.position) < to);
        let first = u64::from(HEADER_PAGE_BYTES);
        let start = HeaderMark { position: first, relative_offset: Some(0), headers_crc: 0 };
        let end = HeaderMark {
            position: self.end_position,
            relative_offset: None,
            headers_crc: self.headers_crc,
        };
        let last = (behind + 1).clamp(before, self.entries.len());
        let known = &self.entries[before.saturating_sub(1)..last];
        let is_start =
            before == 0 && known.first().is_none_or(|entry| entry.position > HEADER_PAGE_BYTES);
        let mut marks = Vec::with_capacity(known.len() + 2);
        marks.extend(is_start.then_some(start));
        marks.extend(known.iter().map(|entry| HeaderMark {
            position: u64::from(entry.position),
            relative_offset: Some(entry.relative_offset),
            headers_crc: entry.headers_crc_before,
        }));
        let is_open =
            marks.last().is_some_and(|last| last.position < to && last.position < end.position);
        marks.extend(is_open.then_some(end));
        marks
    }

    /// Truncates the index at a position, for a segment that accepts no more batches. `headers_crc`
    /// is the checksum of the headers before the position.
    pub(crate) fn cut(&mut self, end_position: u64, headers_crc: u32, max_timestamp: MaxTimestamp) {
        self.entries.retain(|entry| u64::from(entry.position) < end_position);
        self.max_timestamp = max_timestamp;
        self.end_position = end_position;
        self.headers_crc = headers_crc;
    }

    /// Removes the entries after a position. The batches themselves stay.
    pub(crate) fn forget_behind(&mut self, position: u64) {
        self.entries.retain(|entry| u64::from(entry.position) <= position);
    }

    /// Where the search for the first batch with this timestamp or a later one starts. `None` for the
    /// start of the segment.
    pub(crate) fn entry_for_timestamp(&self, timestamp: i64) -> Option<IndexEntry> {
        let after =
            self.entries.partition_point(|entry| entry.max_timestamp_before.is_before(timestamp));
        after.checked_sub(1).map(|index| self.entries[index])
    }

    pub(crate) fn max_timestamp(&self) -> MaxTimestamp {
        self.max_timestamp
    }

    /// The size of the entries in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<IndexEntry>()
    }

    pub(crate) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = FieldWriter::with_capacity(24 + self.size_bytes());
        body.u64(self.end_position).i64(self.max_timestamp.stored()).u32(self.headers_crc);
        body.count(self.entries.len());
        for entry in &self.entries {
            body.u32(entry.relative_offset)
                .u32(entry.position)
                .i64(entry.max_timestamp_before.stored());
            body.u32(entry.headers_crc_before);
        }
        seal_envelope(MAGIC, VERSION, &body.bytes)
    }

    pub(crate) fn entries(&self) -> &[IndexEntry] {
        &self.entries
    }

    /// The end of the segment that an index file was written for.
    pub(crate) fn end_position(file: &[u8]) -> Result<u64, EnvelopeError> {
        Ok(FieldReader::new(open_envelope(MAGIC, VERSION, file)?).u64()?)
    }

    /// Decodes an index file for a segment that ends at `end_position`.
    pub(crate) fn decode(file: &[u8], end_position: u64) -> Result<Self, EnvelopeError> {
        let mut reader = FieldReader::new(open_envelope(MAGIC, VERSION, file)?);
        if reader.u64()? != end_position {
            return Err(reader.error().into());
        }
        let mut index = Self::beginning_at(end_position, 0);
        index.max_timestamp = MaxTimestamp::from_stored(reader.i64()?);
        index.headers_crc = reader.u32()?;
        let count = reader.count(ENTRY_BYTES)?;
        index.entries.reserve_exact(count);
        for _ in 0..count {
            let entry = IndexEntry {
                relative_offset: reader.u32()?,
                position: reader.u32()?,
                max_timestamp_before: MaxTimestamp::from_stored(reader.i64()?),
                headers_crc_before: reader.u32()?,
            };
            let follows = index.entries.last().is_none_or(|last| {
                last.position < entry.position && last.relative_offset < entry.relative_offset
            });
            if !follows || u64::from(entry.position) >= end_position {
                return Err(reader.error().into());
            }
            index.entries.push(entry);
        }
        reader.end()?;
        Ok(index)
    }
}

/// The fields of a batch that the index needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexedBatch {
    pub(crate) relative_offset: u32,
    pub(crate) position: u32,
    pub(crate) len: u32,
    pub(crate) max_timestamp: i64,
    /// The checksum of the segment's headers up to and including this one.
    pub(crate) headers_crc: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> SegmentIndex {
        let mut index = SegmentIndex::beginning_at(u64::from(HEADER_PAGE_BYTES), 0);
        for number in 0..10_u32 {
            let batch = IndexedBatch {
                relative_offset: number * 5,
                position: HEADER_PAGE_BYTES + number * 100,
                len: 100,
                max_timestamp: i64::from(number) * 10,
                headers_crc: number + 1,
            };
            index.push(batch, 200);
        }
        index
    }

    #[test]
    fn floors_by_offset_and_timestamp() {
        let index = sample();
        assert_eq!(index.position_for_offset(0), 4096);
        assert_eq!(index.position_for_offset(9), 4096);
        assert_eq!(index.position_for_offset(10), 4296);
        assert_eq!(index.position_for_offset(1000), 4896);
        // The batch at 4296 is the first one with timestamp 20. All earlier ones have at most 10.
        assert_eq!(index.entry_for_timestamp(20).unwrap().position, 4296);
        assert_eq!(index.entry_for_timestamp(10).unwrap().position, 4096);
        assert_eq!(index.entry_for_offset(10).unwrap().position, 4296);
        assert_eq!(
            SegmentIndex::beginning_at(u64::from(HEADER_PAGE_BYTES), 0).entry_for_offset(10),
            None
        );
    }

    #[test]
    fn marks_enclose_the_requested_range() {
        let marks = |index: &SegmentIndex, from, to| -> Vec<(u64, u32)> {
            index.marks(from, to).iter().map(|mark| (mark.position, mark.headers_crc)).collect()
        };
        let index = sample();
        assert_eq!(marks(&index, 4096, 4096), [(4096, 0)]);
        assert_eq!(marks(&index, 4100, 4200), [(4096, 0), (4296, 2)]);
        assert_eq!(marks(&index, 4296, 4297), [(4296, 2), (4496, 4)]);
        assert_eq!(marks(&index, 4890, u64::MAX), [(4696, 6), (4896, 8), (5096, 10)]);
        assert_eq!(marks(&index, 4896, 5096), [(4896, 8), (5096, 10)]);
        let mut cut = index.clone();
        cut.cut(4496, 4, MaxTimestamp::from_stored(30));
        assert_eq!(marks(&cut, 4300, 9000), [(4296, 2), (4496, 4)]);
        // The index does not contain the batches of an earlier process yet.
        let mut late = SegmentIndex::beginning_at(4296, 2);
        assert_eq!(marks(&late, 4096, 4200), [(4096, 0), (4296, 2)]);
        late.push(
            IndexedBatch {
                relative_offset: 10,
                position: 4296,
                len: 100,
                max_timestamp: 0,
                headers_crc: 3,
            },
            200,
        );
        assert_eq!(marks(&late, 4096, 4200), [(4096, 0), (4296, 2)]);
        assert_eq!(marks(&late, 4096, 4396), [(4096, 0), (4296, 2), (4396, 3)]);
        let mut earlier = index.clone();
        earlier.cut(4296, 2, MaxTimestamp::from_stored(10));
        late.prepend(earlier);
        assert_eq!(late.entries()[..1], index.entries()[..1]);
        assert_eq!(marks(&late, 4100, 4396), [(4096, 0), (4296, 2), (4396, 3)]);
    }

    #[test]
    fn survives_the_disk_and_rejects_corruption() {
        let index = sample();
        let mut file = index.encode();
        let decoded = SegmentIndex::decode(&file, 5096).unwrap();
        assert_eq!(decoded.entries, index.entries);
        assert_eq!(decoded.headers_crc, 10);
        assert!(SegmentIndex::decode(&file, 6000).is_err());
        file[40] ^= 1;
        assert!(SegmentIndex::decode(&file, 5096).is_err());
    }
}
