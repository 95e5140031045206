//! Replays the journal's entries into a log's segments.

use std::collections::BTreeSet;
use std::io;

use super::expected::Expected;
use super::files::{HeaderlessFile, SegmentFile, SegmentFiles};
use crate::disk::{Disk, DiskFile, OpenMode, with_reserve};
use crate::format::segment_header::{FIRST_POSITION, SegmentHeader};
use crate::journal::{EntryTarget, ReplayEntry};
use crate::recovery::evidence::payload_below;
use crate::segment::create_segment_file;

/// Writes the entries that are not void to their segments. Returns the number of bytes that the
/// segments lacked.
pub(super) fn replay_journal<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    entries: &[ReplayEntry],
) -> io::Result<u64> {
    // Segments that cannot be written again. Each attempt can cost a new file and a sync.
    let mut lost = BTreeSet::new();
    let mut replayed_bytes = 0;
    for ReplayEntry { target, payload, .. } in entries {
        let (len, _) = payload_below(payload, expected.void(target.generation));
        let segment = (target.base_offset, target.generation);
        if len == 0 || lost.contains(&segment) {
            continue;
        }
        let Some(number) = find_or_create(files, expected, target)? else {
            lost.insert(segment);
            continue;
        };
        if files.write_journalled(number, target.position, &payload[..len])? {
            replayed_bytes += len as u64;
        }
    }
    Ok(replayed_bytes)
}

/// Finds the segment of an entry. Creates it if a power failure has removed it.
fn find_or_create<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    target: &EntryTarget,
) -> io::Result<Option<usize>> {
    let EntryTarget { base_offset, generation, resets, .. } = *target;
    if let Some(number) = files.find(base_offset) {
        let header = files.segments()[number].header();
        return Ok((header.generation == generation && header.rewrite == 0).then_some(number));
    }
    let headerless = files.headerless().iter().find(|file| file.base_offset() == base_offset);
    let is_foreign = headerless.is_some_and(HeaderlessFile::is_foreign);
    let has_file = headerless.is_some() && !is_foreign;
    let is_older = expected.intact_record().is_some_and(|record| {
        // The active segment of the checkpoint had batches, but it is missing.
        let is_lost =
            !has_file && base_offset == record.active_base && record.position > FIRST_POSITION;
        base_offset < record.active_base || is_lost
    });
    if is_older
        || (expected.is_checkpoint_lost() && is_obsolete(files.segments(), expected, base_offset))
    {
        // Older segments than the checkpoint's are completely synced, or were rewritten, deleted or
        // lost since. A new file would start with a gap.
        return Ok(None);
    }
    // All segments of a generation have the flag `resets`. A reset syncs its first segment, so a
    // power failure can only remove one at the start of a new log.
    let is_rolled = resets && base_offset > expected.lowest_start();
    let dir = files.dir();
    let header = SegmentHeader { resets, is_rolled, ..dir.header(base_offset, generation) };
    let disk = dir.disk();
    let path = dir.segment_path(base_offset);
    files.close()?;
    files.forget_headerless(base_offset);
    if is_foreign {
        // With a new header, the batches of another log would count as those of this one.
        dir.set_aside(&path)?;
    }
    if has_file {
        // The header was never synced, or is corrupt. The scan checks the data after it.
        let file = disk.open(&path, OpenMode::Write)?;
        with_reserve(disk, || file.allocate(FIRST_POSITION))?;
        file.write_at(0, &[&header.encode()])?;
        file.sync()?;
    } else {
        with_reserve(disk, || create_segment_file(disk, &path, &header))?.sync()?;
    }
    files.require_dir_sync();
    files.add(base_offset)?;
    Ok(files.find(base_offset))
}

/// Whether retention or compaction has removed the segment with this base offset.
fn is_obsolete(segments: &[SegmentFile], expected: &Expected, base_offset: i64) -> bool {
    segments.iter().map(SegmentFile::header).any(|other| {
        (other.base_offset..other.covers_end).contains(&base_offset)
            || (base_offset < other.base_offset && other.base_offset <= expected.lowest_start())
    })
}
