//! The start of the scan, and the state of the log there.

use std::io;

use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::damaged_end::{DamagedEnd, RecoverError};
use super::expected::Expected;
use super::files::{SegmentFile, SegmentFiles};
use super::header_check::HeaderCheck;
use super::rebuild::find_seal;
use crate::disk::{Disk, is_unreadable};
use crate::format::epochs::EpochCache;
use crate::format::scan::{HeaderScan, ScanError, ScannedBatch, headers_crc_append};
use crate::format::segment_header::{FIRST_POSITION, Seal};
use crate::journal::checkpoint::{LogRecord, RecordedProducers};
use crate::producers::ProducerStates;
use crate::segment::{Replay, newest_snapshot};

/// The end of the part of a log that needs no check.
pub(super) struct ScanStart {
    number: usize,
    seal: Seal,
    /// The calculated seals that are complete and confirmed, with the numbers of their segments.
    new_seals: Vec<(usize, Seal)>,
    /// The other segments without a stored seal. Each start calculates their seals again.
    unsealed: Vec<usize>,
}

impl ScanStart {
    /// Chooses the start of the scan, and finds the seals of the segments before it.
    pub(super) fn choose<D: Disk>(
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
    ) -> Result<Self, RecoverError> {
        let record = usable_record(files.segments(), expected);
        let mut start = match record {
            Some(record) => match Self::at_checkpoint(files, expected, record) {
                Some(start) => start,
                None => return Err(end_of_short_segment(files, expected, record)?.into()),
            },
            None => Self::after_truncation(files.segments(), expected),
        };
        for number in 0..start.number {
            let limit = files.segments()[number + 1].base_offset();
            let seal = find_seal(files, expected, number, limit)?;
            if files.segments()[number].seal() != Some(seal) {
                let file = files.open(number)?;
                let check = HeaderCheck::new(&*file, &files.segments()[number], expected);
                if seal.next_offset == limit && check.confirms_all(seal.end_position)? {
                    start.new_seals.push((number, seal));
                } else {
                    start.unsealed.push(number);
                }
            }
            files.set_seal(number, seal);
        }
        // The checkpoint covers its active segment and those before it. Of the others, not even the
        // header is known to be on the disk.
        let start_base = files.segments()[start.number].base_offset();
        let is_recorded = record.is_some_and(|record| record.active_base == start_base);
        for number in start.number + usize::from(is_recorded)..files.segments().len() {
            files.require_sync(number);
            files.require_dir_sync();
        }
        Ok(start)
    }

    /// `None` if records that were appended after the checkpoint may be lost with the segment's end.
    fn at_checkpoint<D: Disk>(
        files: &SegmentFiles<'_, D>,
        expected: &Expected,
        record: &LogRecord,
    ) -> Option<Self> {
        let segments = files.segments();
        let active = files.find(record.active_base);
        if let Some(number) = active.filter(|number| segments[*number].len() >= record.position) {
            let seal = Seal {
                end_position: record.position,
                next_offset: record.end_offset,
                max_timestamp: record.max_timestamp,
                first_append_ms: record.first_append_ms,
                headers_crc: record.headers_crc,
                newest_ms: record.newest_ms,
            };
            return Some(Self { seal, ..Self::of_segment(segments, number) });
        }
        let next = files.count_before(record.end_offset);
        let needed = expected.lowest_start().max(record.end_offset);
        (segments.get(next)?.base_offset() <= needed).then(|| Self::of_segment(segments, next))
    }

    /// After a truncation, everything from the cut on is unknown.
    fn after_truncation(segments: &[SegmentFile], expected: &Expected) -> Self {
        let number = expected.record().and_then(|record| {
            let void = expected.void(record.generation);
            segments.iter().position(|segment| void.contains(segment.base_offset()))
        });
        // A power failure can bring back some of the segments that retention has removed.
        let is_deleted = |next: &&SegmentFile| {
            expected.is_checkpoint_lost() && next.base_offset() <= expected.lowest_start()
        };
        let deleted = segments.iter().skip(1).take_while(is_deleted).count();
        Self::of_segment(segments, number.unwrap_or(deleted))
    }

    fn of_segment(segments: &[SegmentFile], number: usize) -> Self {
        Self {
            number,
            seal: Seal::empty(segments[number].base_offset()),
            new_seals: Vec::new(),
            unsealed: Vec::new(),
        }
    }

    /// The segment in which the scan begins.
    pub(super) fn number(&self) -> usize {
        self.number
    }

    /// Describes the batches of that segment that come before the scan.
    pub(super) fn seal(&self) -> Seal {
        self.seal
    }

    /// The seals to store, with the numbers of their segments.
    pub(super) fn new_seals(&self) -> &[(usize, Seal)] {
        &self.new_seals
    }

    /// The producer states at the start.
    pub(super) fn read_producers<D: Disk>(
        &self,
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
    ) -> io::Result<ProducerStates> {
        let dir = files.dir();
        let end = self.seal.next_offset;
        let record = expected.intact_record().filter(|record| record.end_offset == end);
        if let Some(LogRecord { producers: RecordedProducers::Inline(producers), .. }) = record {
            return Ok(producers.clone());
        }
        let is_valid = |generation, offset| expected.void(generation).keeps_all_below(offset);
        let snapshot = newest_snapshot(dir.disk(), dir.path(), end, is_valid);
        if let Some(record) = record
            && let Some(snapshot) = &snapshot
            && is_valid(record.generation, end)
            && let Some(producers) = snapshot.with_changes(dir.disk(), dir.path(), record)
        {
            return Ok(producers);
        }
        let dirty = files
            .segments()
            .iter()
            .map(|segment| (segment.base_offset(), segment.header().dirty_from()));
        let offsets = expected.log_start(files.segments())..end;
        let mut replay = Replay::new(snapshot, dirty, offsets, dir.now_ms());
        for (number, base_offset, seal) in self.earlier_parts(files.segments()) {
            if replay.needs(base_offset..seal.next_offset) {
                replay.add(files.open(number), base_offset, &seal)?;
            }
        }
        Ok(replay.finish())
    }

    /// Reads the epochs before the start from the batches. If an epoch may start in an unreadable
    /// range, no copy could be verified, so the log ends before that range.
    pub(super) fn read_epochs<D: Disk>(
        &self,
        files: &mut SegmentFiles<'_, D>,
        expected: &Expected,
    ) -> Result<EpochCache, RecoverError> {
        let dir = files.dir().path();
        let log_start = expected.log_start(files.segments());
        let lost_from = |offset| {
            let reason =
                format!("{dir}: records from offset {offset} on and their epochs are lost");
            Err(DamagedEnd::at(offset, reason).into())
        };
        let mut found = EpochCache::default();
        // The end of the last batch, and the offset to cut at if unreadable offsets follow it.
        let mut end = log_start;
        let mut cut = None;
        for (number, base_offset, seal) in self.earlier_parts(files.segments()) {
            cut = cut.or((end < base_offset).then_some(end));
            let segment =
                SegmentEpochs::read(files, number, &seal, !self.unsealed.contains(&number))?;
            for (epoch, start_offset) in segment.starts {
                // As in `EpochCache::assign_batch`.
                let is_first = found.latest().or(expected.epochs().latest()).is_none();
                let start =
                    if is_first { start_offset.min(Offset(log_start)) } else { start_offset };
                let is_new = found.assign(epoch, start);
                if let Some(offset) = cut.take().filter(|_| is_new) {
                    return lost_from(offset);
                }
            }
            cut = cut.or((!segment.is_complete).then_some(base_offset));
            end = seal.next_offset;
        }
        let mut starts = expected.epochs().starts().to_vec();
        let is_known =
            |offset: &i64| starts.first().is_some_and(|start| start.start_offset.0 <= *offset);
        if let Some(offset) = cut.filter(|offset| !is_known(offset)) {
            return lost_from(offset);
        }
        starts.extend_from_slice(found.starts());
        starts.sort();
        let mut epochs = EpochCache::default();
        for known in starts {
            epochs.assign(known.epoch, known.start_offset);
        }
        epochs.truncate_from_start(Offset(log_start));
        Ok(epochs)
    }

    /// The number, the base offset and the end of each segment, up to the start.
    fn earlier_parts(&self, segments: &[SegmentFile]) -> Vec<(usize, i64, Seal)> {
        let closed = segments[..self.number]
            .iter()
            .map(|segment| segment.seal().expect("`choose` has set it"));
        let seals = closed.chain([self.seal]).enumerate();
        seals.map(|(number, seal)| (number, segments[number].base_offset(), seal)).collect()
    }
}

/// The epochs that the batches of a segment show for certain.
struct SegmentEpochs {
    starts: Vec<(LeaderEpoch, Offset)>,
    is_complete: bool,
}

impl SegmentEpochs {
    /// Only the checksum in the seal covers epochs. If it is wrong, an epoch counts only if a jump or several batches have it,
    /// and no batch has another one.
    fn read<D: Disk>(
        files: &mut SegmentFiles<'_, D>,
        number: usize,
        seal: &Seal,
        is_stored: bool,
    ) -> io::Result<Self> {
        let base_offset = Offset(files.segments()[number].base_offset());
        let file = files.open(number)?;
        let mut scan = HeaderScan::new(&*file, FIRST_POSITION, seal.end_position);
        let mut starts: Vec<(LeaderEpoch, Offset)> = Vec::new();
        let mut headers_crc = 0;
        let jumps = files.segments()[number].jumps();
        // Whether a jump or a second batch has the last epoch.
        let mut is_last_confirmed = true;
        let is_complete = loop {
            match scan.next_batch() {
                Ok(Some(batch @ ScannedBatch { header, .. })) => {
                    headers_crc = headers_crc_append(headers_crc, &header.encode());
                    if starts.last().is_none_or(|(last, _)| *last != header.partition_leader_epoch)
                    {
                        starts.push((header.partition_leader_epoch, header.base_offset));
                        is_last_confirmed =
                            jumps.confirms(&batch, header.base_offset.0) == Some(true);
                    } else {
                        is_last_confirmed = true;
                    }
                }
                Err(ScanError::Io(error)) if !is_unreadable(&error) => return Err(error),
                Err(_) => break false,
                // A seal that was calculated from these batches has their checksum. Only a later batch can contradict them.
                Ok(None) if !is_stored => {
                    break headers_crc == seal.headers_crc
                        && starts.is_sorted()
                        && is_last_confirmed;
                }
                Ok(None) => break headers_crc == seal.headers_crc,
            }
        };
        let starts = match starts[..] {
            _ if is_complete => starts,
            [(epoch, _)] if is_last_confirmed => vec![(epoch, base_offset)],
            _ => Vec::new(),
        };
        Ok(Self { starts, is_complete })
    }
}

/// Where a log ends whose active segment is missing, or shorter than the checkpoint records.
fn end_of_short_segment<D: Disk>(
    files: &mut SegmentFiles<'_, D>,
    expected: &Expected,
    record: &LogRecord,
) -> io::Result<DamagedEnd> {
    let reason =
        format!("{} is missing or too short", files.dir().segment_path(record.active_base));
    let seal = files
        .find(record.active_base)
        .map(|number| find_seal(files, expected, number, record.end_offset))
        .transpose()?;
    // Batches that reach the recorded offset too early are not the recorded ones.
    let has_other_batches = seal.is_some_and(|seal| {
        seal.next_offset == record.end_offset && seal.end_position < record.position
    });
    let offset = if has_other_batches { record.active_base } else { record.end_offset };
    Ok(DamagedEnd::at(offset, reason).with_durable_end(record.end_offset))
}

/// The log's record in the checkpoint. `None` if the log was truncated before its end, or if the
/// state file has the epochs up to a later truncation.
fn usable_record<'a>(segments: &[SegmentFile], expected: &'a Expected) -> Option<&'a LogRecord> {
    let record = expected.intact_record()?;
    let saved = record.generation + 1..=expected.state().map_or(0, |state| state.generation);
    segments.iter().all(|segment| !saved.contains(&segment.generation())).then_some(record)
}
