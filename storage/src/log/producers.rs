//! The producer states at an offset, from the snapshots and the batches of a log.

use std::sync::Arc;

use crate::file::Disk;
use crate::layout::{parse_offset_name, snapshot_name};
use crate::producer_state::ProducerStates;
use crate::scan::{HeaderScan, ScanError};
use crate::segment::Segment;
use crate::segment_header::HEADER_PAGE_BYTES;
use crate::small_file::read_file;

/// The producer states at an offset, from the newest snapshot before it and the batches after
/// that. `log` is the log's directory and its segments.
///
/// # Errors
/// [`ScanError`] if a batch after the snapshot cannot be read.
pub(crate) fn producers_at<D: Disk>(
    disk: &D,
    (dir, segments): (&str, &[Arc<Segment<D>>]),
    end_offset: i64,
    now_ms: i64,
) -> Result<ProducerStates, ScanError> {
    let is_valid = |generation: u32, offset: i64| {
        let mut later = segments.iter().filter(|segment| segment.generation > generation);
        later.all(|segment| offset <= segment.base_offset)
    };
    let (mut producers, from) = newest_snapshot(disk, dir, end_offset, is_valid);
    if let Some(from) = from.filter(|from| *from < end_offset) {
        let segments = segments.iter().map(|segment| (segment.base_offset, segment.dirty_from));
        producers.forget_compacted_transactions(from, segments);
    }
    let is_after_snapshot = |end_offset| from.is_none_or(|from| end_offset > from);
    for segment in segments {
        if !is_after_snapshot(segment.next_offset()) || segment.base_offset >= end_offset {
            continue;
        }
        let file = segment.file()?;
        let first = u64::from(HEADER_PAGE_BYTES);
        let mut scan = HeaderScan::new(&*file, first, segment.end_position());
        let mut reached = segment.base_offset;
        // The header at `end_offset` is not read, because it may be corrupt.
        while reached < end_offset
            && let Some(batch) = scan.next_batch()?
        {
            reached = batch.header.next_offset().0;
            if reached > end_offset {
                break;
            }
            if is_after_snapshot(reached) {
                producers.apply_stored((&*file, segment.base_offset), &batch, now_ms)?;
            }
        }
    }
    Ok(producers)
}

/// The newest valid snapshot at or before an offset, and the snapshot's offset. If there is none,
/// returns no producers and no offset. `is_valid` receives the generation and the offset of a
/// snapshot, and returns false if a truncation has made it obsolete.
pub(crate) fn newest_snapshot<D: Disk>(
    disk: &D,
    dir: &str,
    end_offset: i64,
    is_valid: impl Fn(u32, i64) -> bool,
) -> (ProducerStates, Option<i64>) {
    const SNAPSHOT_BYTES_MAX: u64 = 256 << 20;
    let entries = disk.list(dir).unwrap_or_default();
    let mut offsets: Vec<i64> =
        entries.iter().filter_map(|entry| parse_offset_name(&entry.name, "snapshot")).collect();
    offsets.retain(|offset| *offset <= end_offset);
    offsets.sort_unstable();
    for offset in offsets.into_iter().rev() {
        let path = format!("{dir}/{}", snapshot_name(offset));
        let decoded = read_file(disk, &path, SNAPSHOT_BYTES_MAX)
            .ok()
            .and_then(|file| ProducerStates::decode_snapshot(&file, offset).ok());
        if let Some((producers, generation)) = decoded
            && is_valid(generation, offset)
        {
            return (producers, Some(offset));
        }
    }
    (ProducerStates::default(), None)
}
