//! Rebuilds the headers and seals of segments that the checkpoint covers.
//!
//! Without them, the log would end at such a segment. With them, only the batches that are really
//! corrupt cannot be read, and another replica can supply those.

use std::io;

use varve_protocol::records::HEADER_BYTES;

use super::expected::Expected;
use super::files::{HeaderlessFile, SegmentFile, SegmentFiles};
use super::header_check::HeaderCheck;
use crate::disk::{Disk, DiskFile, OpenMode, is_full, read_file};
use crate::format::index::{INDEX_FILE_BYTES_MAX, SegmentIndex};
use crate::format::layout::index_path;
use crate::format::scan::{
    HeaderScan, MISPLACED_WRITE_BYTES_MAX, ScanError, ScannedBatch, is_damage,
};
use crate::format::segment_header::{FIRST_POSITION, Seal, SegmentHeader};
use crate::journal::checkpoint::LogRecord;
use crate::recovery::evidence::LogEvidence;

/// Replaces corrupt headers of files that fill a gap in the log. Returns the paths of these files.
pub(super) fn rebuild_headers<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    evidence: &LogEvidence,
) -> io::Result<Vec<String>> {
    let mut rebuilt = Vec::new();
    let Some(record) = expected.intact_record() else { return Ok(rebuilt) };
    // A lost header may be the only trace of a truncation after the checkpoint.
    if evidence.marks().iter().any(|mark| mark.generation > record.generation) {
        return Ok(rebuilt);
    }
    let ours = files.headerless().iter().filter(|file| !file.is_foreign());
    let bases = ours.map(HeaderlessFile::base_offset).filter(|base| *base <= record.active_base);
    for base_offset in bases.collect::<Vec<_>>() {
        if !fills_gap(files, expected, base_offset)? {
            continue;
        }
        let header = infer_header(files, expected, record, base_offset);
        if write_header(files, &header)? {
            rebuilt.push(files.dir().segment_path(base_offset));
        }
    }
    Ok(rebuilt)
}

/// Whether the log needs a segment at this offset. If not, the file is a leftover of a truncation,
/// a compaction or a deletion.
fn fills_gap<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    base_offset: i64,
) -> io::Result<bool> {
    let number = files.count_before(base_offset);
    let is_deleted =
        |next: &SegmentFile| next.begins_log() || next.base_offset() <= expected.lowest_start();
    if files.segments().get(number).is_some_and(is_deleted) {
        return Ok(false);
    }
    let Some(previous) = number.checked_sub(1) else { return Ok(true) };
    // The previous segment may have any length, so the limit must not hide its real end.
    Ok(find_seal(files, expected, previous, i64::MAX)?.next_offset == base_offset)
}

/// A header that invalidates no other segment. The segment counts as not compacted.
fn infer_header<D: Disk>(
    files: &SegmentFiles<'_, D>,
    expected: &Expected,
    record: &LogRecord,
    base_offset: i64,
) -> SegmentHeader {
    let number = files.count_before(base_offset);
    let previous = number.checked_sub(1).map(|previous| &files.segments()[previous]);
    let next = files.segments().get(number).filter(|next| next.base_offset() <= record.active_base);
    let earlier = previous.map(SegmentFile::generation);
    let earlier = earlier.or(expected.state().map(|state| state.generation));
    let later = next.map_or(record.generation, SegmentFile::generation);
    // Only a truncation changes the generation, and it does not create a rolled segment.
    let is_truncated = next.is_some_and(|next| !next.header().is_rolled);
    let generation = earlier.filter(|_| is_truncated).unwrap_or(later).min(later);
    let is_first = previous.is_none() && base_offset <= expected.lowest_start();
    // All segments of a generation have the same flag.
    let resets =
        |segment: &SegmentFile| segment.generation() == generation && segment.header().resets;
    let rewrite = expected.rewrite_min(base_offset, generation);
    SegmentHeader {
        rewrite,
        // The file may be an old copy. No state file matches it until it is rewritten.
        cleaned_end: if rewrite > 0 && base_offset < expected.cleaned_end() { i64::MAX } else { 0 },
        is_partly_compacted: rewrite > 0,
        resets: files.segments().iter().any(resets) || (is_first && expected.state().is_none()),
        is_rolled: !is_first,
        ..files.dir().header(base_offset, generation)
    }
}

/// Writes a header, and adds its segment to the log. Returns false if the disk is full.
fn write_header<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    header: &SegmentHeader,
) -> io::Result<bool> {
    files.close()?;
    let path = files.dir().segment_path(header.base_offset);
    let file = files.dir().disk().open(&path, OpenMode::Write)?;
    match file.allocate(FIRST_POSITION).and_then(|()| file.write_at(0, &[&header.encode()])) {
        Err(error) if is_full(&error) => return Ok(false),
        written => written?,
    }
    file.sync()?;
    files.forget_headerless(header.base_offset);
    files.add(header.base_offset)?;
    Ok(true)
}

/// The seal of a closed segment: the stored one, or one from its batches or its index. `limit`
/// is the offset at which the next segment starts.
pub(super) fn find_seal<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    number: usize,
    limit: i64,
) -> io::Result<Seal> {
    // The file may be shorter, but no segment is longer than its index can address.
    let is_sound =
        |seal: &Seal| seal.next_offset <= limit && u32::try_from(seal.end_position).is_ok();
    if let Some(seal) = files.segments()[number].seal().filter(is_sound) {
        return Ok(seal);
    }
    let next_base = next_file_base(files, number, limit);
    let (end, confirmed) =
        scan_to(files, expected, number, |batch| batch.header.next_offset().0 <= limit)?;
    let scanned = if [limit, next_base].contains(&end.next_offset) {
        end
    } else if has_corrupt_header_after(files, number, &end, limit)? {
        let trusted_end = end.end_position.saturating_sub(MISPLACED_WRITE_BYTES_MAX);
        scan_to(files, expected, number, |batch| batch.end_position() <= trusted_end)?.1
    } else {
        confirmed
    };
    // The index has the checksum that the headers had when they were written. After a truncation, it may be a leftover.
    let is_rolled = files.segments().get(number + 1).is_some_and(|next| next.header().is_rolled);
    let is_better = |indexed: &Seal| {
        (indexed.end_position == scanned.end_position && is_rolled)
            || (indexed.end_position > scanned.end_position && scanned.next_offset != limit)
    };
    Ok(seal_from_index(files, number, limit)?.filter(is_sound).filter(is_better).unwrap_or(scanned))
}

/// Whether the file continues after `seal`, but not with a later batch or a part of one. No batch
/// crosses `limit`, where the next segment starts.
fn has_corrupt_header_after<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    number: usize,
    seal: &Seal,
    limit: i64,
) -> io::Result<bool> {
    if files.segments()[number].len() < seal.end_position + HEADER_BYTES as u64 {
        return Ok(false);
    }
    let file = files.open(number)?;
    match HeaderScan::new(&*file, seal.end_position, u64::MAX).next_batch() {
        Ok(batch) => Ok(batch.is_some_and(|ScannedBatch { header, .. }| {
            let crosses_limit = header.base_offset.0 < limit && limit < header.next_offset().0;
            header.base_offset.0 < seal.next_offset || crosses_limit
        })),
        Err(ScanError::Corrupt { position }) => match file.has_data_from(position) {
            Err(error) if is_damage(&error) => Ok(true),
            has_data => has_data,
        },
        Err(ScanError::Io(error)) => Err(error),
    }
}

/// Seals the first batches of a segment, while they are wanted. Returns the seal of all of them, and
/// that of the confirmed ones, which may lack the last batch.
///
/// If nothing else confirms the offset of a batch, its neighbours can: it must have no gap on either side.
fn scan_to<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    number: usize,
    is_wanted: impl Fn(&ScannedBatch) -> bool,
) -> io::Result<(Seal, Seal)> {
    let file = files.open(number)?;
    let segment = &files.segments()[number];
    let mut check = HeaderCheck::new(&*file, segment, expected);
    let mut scan = HeaderScan::new(&*file, FIRST_POSITION, segment.len());
    let mut seal = Seal::empty(segment.base_offset());
    let mut confirmed = seal;
    while let Some(batch) = scan.next_intact()?.filter(&is_wanted) {
        let base_offset = batch.header.base_offset.0;
        let is_confirmed = check.confirms(&seal, &batch)?;
        let is_foreign = segment.jumps().is_foreign(&batch) || expected.is_foreign(segment, &batch);
        if !is_confirmed && is_foreign {
            break;
        }
        let is_confirmed_gap = base_offset > seal.next_offset && is_confirmed && confirmed == seal;
        if base_offset != seal.next_offset && !is_confirmed_gap {
            break;
        }
        let before = seal;
        seal.extend(&batch, files.appended_ms(number));
        confirmed = if is_confirmed { seal } else { before };
    }
    Ok((seal, confirmed))
}

/// The index contains everything that a seal needs, except for the end offset.
fn seal_from_index<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    number: usize,
    limit: i64,
) -> io::Result<Option<Seal>> {
    let segment = &files.segments()[number];
    let base_offset = segment.base_offset();
    let file =
        read_file(files.dir().disk(), &index_path(segment.path()), INDEX_FILE_BYTES_MAX).ok();
    let index = file
        .and_then(|file| SegmentIndex::decode(&file, SegmentIndex::end_position(&file).ok()?).ok());
    let Some(index) = index else { return Ok(None) };
    let Some(last) = index.entries().last() else { return Ok(None) };
    let at_last = Seal {
        end_position: last.position.into(),
        headers_crc: last.headers_crc_before,
        ..Seal::empty(base_offset.saturating_add(last.relative_offset.into()))
    };
    let (end_position, headers_crc) = index.end();
    let file = files.open(number)?;
    let mut scan = HeaderScan::new(
        &*file,
        at_last.end_position,
        end_position.min(files.segments()[number].len()),
    );
    let mut scanned = at_last;
    while let Some(batch) = scan.next_intact()? {
        scanned.extend(&batch, files.appended_ms(number));
    }

    // If the last batches are corrupt, so are all reads from there up to the next segment.
    let next_offset = if (scanned.end_position, scanned.headers_crc) == index.end() {
        scanned.next_offset
    } else {
        next_file_base(files, number, limit)
    };
    let max_timestamp = index.max_timestamp();
    let seal = Seal { end_position, max_timestamp, headers_crc, ..Seal::empty(next_offset) };
    Ok((at_last.next_offset < next_offset && next_offset < i64::MAX).then_some(seal))
}

/// The base offset of the next segment file, whether its header is valid or not.
fn next_file_base<D: Disk>(files: &SegmentFiles<'_, D>, number: usize, limit: i64) -> i64 {
    let base_offset = files.segments()[number].base_offset();
    let later = files.found_bases().filter(|base| *base > base_offset);
    later.min().map_or(limit, |base| limit.min(base))
}
