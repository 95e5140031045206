//! Replaces corrupt batches with copies from another replica, and keeps the rest of the log.
//!
//! The later batches may be the last good copies: other replicas can be corrupt in other places.
//! A truncation would destroy them.
//!
//! Batches with the same offset and leader epoch are identical on all replicas, unless compaction
//! has changed them. So the copies must have the epochs of this log, and must end exactly where an
//! intact batch of this log begins. In a topic without compaction, they may also end earlier. The
//! write restores the bytes that were published there.

use std::io;

use varve_protocol::records::{BatchHeader, HEADER_BYTES};
use varve_protocol::vocabulary::Offset;

use super::replicate::check_batch;
use super::{AppendBatchesError, Log};
use crate::corruption::{Corruption, CorruptionKind};
use crate::file::{Disk, DiskFile, is_full};
use crate::scan::ScanSource;
use crate::segment::Segment;

/// The result of [`Log::replace_corrupt_batches`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// The batches before this offset are replaced. The batch there may be corrupt too.
    Complete(Offset),
    /// The copies end within the corrupt range. The rest of it starts here.
    Partial {
        /// The first offset that is not replaced.
        offset: Offset,
        /// Its position in the segment file.
        position: u64,
    },
    /// Nothing has changed, because the copies do not fit: the logs have diverged, or compaction may
    /// have changed one of them.
    Mismatch,
}

impl<D: Disk> Log<D> {
    /// Overwrites corrupt batches with the first batches of `records`, which another replica has
    /// returned for `corruption.offset`. Durable on return.
    ///
    /// # Errors
    /// [`AppendBatchesError::Batch`] if a necessary copy is corrupt too.
    /// [`AppendBatchesError::DiskFull`], [`AppendBatchesError::DirectoryFailed`].
    pub fn replace_corrupt_batches(
        &mut self,
        corruption: &Corruption,
        records: &[u8],
    ) -> Result<Replacement, AppendBatchesError> {
        self.context.disk.latch().check()?;
        let segments = self.segments();
        let Some(segment) = segments.iter().find(|one| one.base_offset == corruption.segment.0)
        else {
            return Ok(Replacement::Mismatch);
        };
        let file = segment.file().map_err(|error| self.failed("open", &error))?;
        let (len, replacement) = self.find_replacement(corruption, (segment, &file), records)?;
        if replacement == Replacement::Mismatch {
            return Ok(replacement);
        }
        self.save_corrupt_bytes(corruption, &*file, segment.end_position());
        // The file may have lost its end.
        let written = file
            .allocate(corruption.position + len as u64)
            .and_then(|()| file.write_at(corruption.position, &[&records[..len]]));
        match written.and_then(|()| file.sync()) {
            Ok(()) => Ok(replacement),
            Err(error) if is_full(&error) => Err(AppendBatchesError::DiskFull),
            Err(error) => Err(self.failed("repair", &error).into()),
        }
    }

    /// The number of bytes to write from the start of `records`, and the result of that.
    fn find_replacement(
        &self,
        corruption: &Corruption,
        (segment, file): (&Segment<D>, &D::File),
        records: &[u8],
    ) -> Result<(usize, Replacement), AppendBatchesError> {
        let end_min = match corruption.kind {
            CorruptionKind::Headers { end } => end,
            _ => corruption.position,
        };
        let (segment_end, segment_next) = segment.end();
        let stored_at = |position| {
            stored_header(file, position, segment_end).map_err(|error| self.failed("read", &error))
        };
        let reader = self.reader();
        let (mut len, mut expected) = (0, corruption.offset);
        let mut has_gaps = false;
        while len < records.len() {
            let copy = check_batch(&records[len..])
                .map_err(|source| AppendBatchesError::Batch { position: len, source })?;
            let position = corruption.position + len as u64;
            let end = position + copy.size() as u64;
            // The log start may be within the first batch.
            let epoch = reader.epoch_at(copy.base_offset.max(expected));
            if end > segment_end
                || copy.next_offset() <= expected
                || epoch != Some(copy.partition_leader_epoch)
            {
                return Ok((0, Replacement::Mismatch));
            }
            has_gaps |= copy.base_offset > expected;
            (len, expected) = (len + copy.size(), copy.next_offset());
            let next_stored = match stored_at(end)? {
                _ if end == segment_end => Some(Offset(segment_next)),
                header => header.map(|header| header.base_offset),
            };
            // In a compacted log, offsets may be missing after the batch.
            let is_same_batch = len == copy.size() && stored_at(position)? == Some(copy);
            if end >= end_min && (next_stored == Some(expected) || is_same_batch) {
                return Ok((len, Replacement::Complete(expected)));
            }
        }
        let is_uncompacted = !has_gaps
            && segment.rewrite == 0
            && self.config().is_some_and(|it| !it.cleanup.compact);
        // At the log start, the position may belong to an earlier batch that is deleted.
        let is_position_known =
            corruption.offset > self.log_start() || corruption.offset == corruption.segment;
        if len > 0 && is_uncompacted && is_position_known {
            let position = corruption.position + len as u64;
            return Ok((len, Replacement::Partial { offset: expected, position }));
        }
        Ok((0, Replacement::Mismatch))
    }
}

/// The batch header at a position of a segment. `None` if these bytes are not a header.
fn stored_header(
    file: &impl DiskFile,
    position: u64,
    segment_end: u64,
) -> io::Result<Option<BatchHeader>> {
    if position + HEADER_BYTES as u64 > segment_end {
        return Ok(None);
    }
    let mut head = [0; HEADER_BYTES];
    file.fill(position, &mut head)?;
    Ok(BatchHeader::parse(&head).ok())
}
