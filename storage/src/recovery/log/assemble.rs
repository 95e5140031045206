//! Creates the parts of a log from its checked files. Does not use the disk.

use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;

use super::expected::Expected;
use super::files::SegmentFiles;
use super::scan::ScannedLog;
use super::start::ScanStart;
use crate::disk::Disk;
use crate::format::segment_header::Seal;
use crate::log::{LogParts, RolledSegment};
use crate::segment::{Segment, SegmentStart};

pub(super) fn assemble<D: Disk>(
    files: &SegmentFiles<'_, D>,
    expected: &Expected,
    start: &ScanStart,
    scanned: ScannedLog,
) -> LogParts<D> {
    let end = scanned.end();
    let last = files.segments().len() - 1;
    let segments: Vec<_> = (0..=last)
        .map(|number| segment_of_file(files, number, (number == last).then_some(end)))
        .collect();
    let (producers, epochs, mut rolled) = scanned.finish(&segments);
    // The next checkpoint stores these seals. It replaces the record that may have confirmed them.
    rolled.extend(start.new_seals().iter().map(|&(number, seal)| {
        let segment = Arc::clone(&segments[number]);
        RolledSegment { segment, seal, snapshot: None, is_truncated: true }
    }));
    // The gap after a file without any readable batch replaces that file.
    let is_empty = |segment: &Arc<Segment<D>>| {
        segment.is_sealed() && segment.next_offset() == segment.base_offset
    };
    rolled.retain(|rolled| !is_empty(&rolled.segment));
    let with_gap = |(number, segment): (usize, Arc<Segment<D>>)| {
        let is_kept =
            !is_empty(&segment) || expected.gap_before(files.segments(), number + 1).is_none();
        segment_of_gap(files, expected, number).into_iter().chain(is_kept.then_some(segment))
    };
    let active = &files.segments()[last];
    let saved_epoch = expected.state().and_then(|state| state.epochs.last());
    LogParts {
        segments: segments.into_iter().enumerate().flat_map(with_gap).collect(),
        is_reset: active.header().resets,
        allocated: active.len(),
        log_start: expected.log_start(files.segments()).min(end.next_offset),
        cleaned_end: expected.cleaned_end(),
        lost_end: None,
        epochs,
        epochs_saved: saved_epoch.map_or(LeaderEpoch(-1), |start| start.epoch),
        producers,
        // Retention and compaction need a checkpoint that matches the current log.
        is_checkpointed: expected.intact_record().is_some_and(|record| {
            record.generation == active.generation()
                && record.active_base == active.base_offset()
                && start.number() == last
                && rolled.is_empty()
        }),
        rolled,
        high_watermark: expected.high_watermark(),
    }
}

/// The segment for the gap before the file `number`, if there is a gap.
fn segment_of_gap<D: Disk>(
    files: &SegmentFiles<'_, D>,
    expected: &Expected,
    number: usize,
) -> Option<Arc<Segment<D>>> {
    let dir = files.dir();
    let segments = files.segments();
    let offsets = expected.gap_before(segments, number)?;
    // The file that repairs the gap must neither be void nor make anything void.
    let earlier =
        segments.iter().enumerate().filter(|(at, segment)| *at < number || segment.header().resets);
    let generation = earlier.map(|(_, segment)| segment.generation()).max().unwrap_or(0);
    let newest_ms = Some(segments[number].header().created_ms.min(dir.now_ms()));
    let start = SegmentStart::missing(dir.partition(), offsets, generation, newest_ms);
    // Nor may it look older than the segments that it replaces.
    let rewrites = expected.state().into_iter().flat_map(|state| &state.rewrites);
    let rewrite = rewrites.map(|(_, rewrite)| *rewrite).max().unwrap_or(0);
    Some(Segment::missing(
        dir.context().open_files(),
        dir.path(),
        SegmentStart { rewrite, ..start },
    ))
}

/// The segment for the file `number`. `active_end` is its end if it is the active one.
fn segment_of_file<D: Disk>(
    files: &SegmentFiles<'_, D>,
    number: usize,
    active_end: Option<Seal>,
) -> Arc<Segment<D>> {
    let file = &files.segments()[number];
    let header = file.header();
    let seal = active_end.or(file.seal()).unwrap_or_else(|| Seal::empty(header.base_offset));
    let start = SegmentStart {
        tp: header.tp,
        base_offset: header.base_offset,
        generation: header.generation,
        rewrite: header.rewrite,
        dirty_from: header.dirty_from(),
        end_position: seal.end_position,
        next_offset: seal.next_offset,
        max_timestamp: seal.max_timestamp,
        headers_crc: seal.headers_crc,
        newest_ms: seal.newest_or(files.appended_ms(number)),
    };
    let open_files = files.dir().context().open_files();
    let path = file.path().to_owned();
    let segment = match active_end {
        Some(_) => Segment::active(open_files, path, start),
        None => Segment::sealed(open_files, path, start),
    };
    segment.set_first_append_ms(seal.first_append_ms);
    segment.note_synced(seal.end_position);
    segment.note_name_synced();
    segment
}
