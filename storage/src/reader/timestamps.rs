//! Finds records by timestamp, with the segments' latest timestamps, the index and the batches.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use varve_protocol::records::{BatchError, Batches, DecompressLimits, RecordBatch};
use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::{LogReader, ReadError, ReadRequest, TimestampOffset};
use crate::disk::Disk;
use crate::format::max_timestamp::MaxTimestamp;
use crate::segment::Segment;

/// What a search reads at once. Its result is mostly within one interval of the index.
const STEP_BYTES: usize = 32 << 10;

impl<D: Disk> LogReader<D> {
    /// The first record within `offsets` whose timestamp is `timestamp` or later.
    ///
    /// # Errors
    /// As for [`Self::read`], and [`ReadError::Batch`].
    pub fn offset_for_timestamp(
        &self,
        timestamp: TimestampMs,
        offsets: Range<Offset>,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        const ATTEMPTS_MAX: usize = 8;
        for _ in 1..ATTEMPTS_MAX {
            match self.look_up_timestamp(timestamp, offsets.clone()) {
                // The segment was removed or replaced during the search. The next attempt uses the
                // new list of segments.
                Err(ReadError::OutOfRange { .. }) => {}
                other => return other,
            }
        }
        self.look_up_timestamp(timestamp, offsets)
    }

    fn look_up_timestamp(
        &self,
        timestamp: TimestampMs,
        offsets: Range<Offset>,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let upper = offsets.end.0.min(self.log_end().0);
        let log_start = self.log_start().max(offsets.start);
        for segment in self.shared.segments().iter() {
            if segment.base_offset >= upper {
                break;
            }
            if segment.max_timestamp().is_before(timestamp.0)
                || segment.next_offset() <= log_start.0
            {
                continue;
            }
            let found = self.timestamp_in(segment, timestamp, log_start, upper)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn timestamp_in(
        &self,
        segment: &Arc<Segment<D>>,
        timestamp: TimestampMs,
        log_start: Offset,
        upper: i64,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let start = segment.offset_before_timestamp(timestamp.0);
        let start = start.map_err(|error| self.explain(segment, log_start, error.into()))?;
        self.find_in_batches(segment, start.max(log_start.0)..upper, |batch| {
            if batch.header().max_timestamp < timestamp {
                return Ok(None);
            }
            first_record_at(batch, timestamp, log_start, upper)
        })
    }

    /// The first result of `visit` for the batches of a segment that overlap a range. They are checked as in any
    /// read, because a corrupt header would hide its records.
    fn find_in_batches<T>(
        &self,
        segment: &Segment<D>,
        offsets: Range<i64>,
        mut visit: impl FnMut(&RecordBatch) -> Result<Option<T>, BatchError>,
    ) -> Result<Option<T>, ReadError> {
        let mut from = Offset(offsets.start);
        let end = offsets.end.min(segment.next_offset());
        let upper = Offset(segment.next_offset());
        let request =
            ReadRequest { max_bytes: STEP_BYTES, upper, at_least_one: true, is_for_replica: false };
        while from.0 < end {
            let read = self.read_with_retries(from, request)?;
            let invalid = |source| ReadError::Batch { offset: from, source };
            for slice in &read.slices {
                let mut bytes = vec![0; slice.len_bytes()];
                let copied = slice.read_into(&mut bytes);
                copied.map_err(|source| ReadError::Io { partition: self.partition(), source })?;
                for batch in Batches::new(Bytes::from(bytes)) {
                    let batch = batch.map_err(invalid)?;
                    if batch.header().base_offset.0 >= end {
                        return Ok(None);
                    }
                    if let Some(found) = visit(&batch).map_err(invalid)? {
                        return Ok(Some(found));
                    }
                }
            }
            from = if read.len == 0 { upper } else { read.next_offset };
        }
        Ok(None)
    }

    /// The record with the latest timestamp within `offsets`. If there are several, the first one.
    ///
    /// # Errors
    /// As for [`Self::offset_for_timestamp`].
    pub fn max_timestamp(
        &self,
        offsets: Range<Offset>,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        for source in [TimestampSource::Summaries, TimestampSource::Batches] {
            let offsets = self.log_start().max(offsets.start)..offsets.end;
            let mut segments = self.shared.segments().to_vec();
            segments.retain(|segment| {
                segment.base_offset < offsets.end.0 && offsets.start.0 < segment.next_offset()
            });
            segments.sort_by_cached_key(|segment| Reverse(segment.max_timestamp()));
            let mut max = MaxTimestamp::NONE;
            for segment in &segments {
                if segment.max_timestamp() > max {
                    max = max.max(self.max_timestamp_in(segment, offsets.clone(), source)?);
                }
            }
            let Some(max) = max.get() else { break };
            if let Some(found) = self.offset_for_timestamp(TimestampMs(max), offsets)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The latest timestamp that a segment has within a range.
    fn max_timestamp_in(
        &self,
        segment: &Arc<Segment<D>>,
        offsets: Range<Offset>,
        source: TimestampSource,
    ) -> Result<MaxTimestamp, ReadError> {
        let (start, mut max) = if source == TimestampSource::Batches {
            (offsets.start.0.max(segment.base_offset), MaxTimestamp::NONE)
        } else if segment.next_offset() <= offsets.end.0 {
            return Ok(segment.max_timestamp());
        } else {
            let known = segment.max_timestamp_before(offsets.end.0);
            known.map_err(|error| self.explain(segment, offsets.start, error.into()))?
        };
        self.find_in_batches(segment, start.max(offsets.start.0)..offsets.end.0, |batch| {
            if let Some(timestamp) = max_timestamp_of(batch, offsets.clone())? {
                max.include(timestamp.0);
            }
            Ok(None::<()>)
        })?;
        Ok(max)
    }
}

/// What a search for the latest timestamp reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimestampSource {
    /// The latest timestamps that segments and indexes store. They can include deleted records, so they are upper bounds.
    Summaries,
    Batches,
}

/// The latest timestamp of a batch's records within a range. Decompresses only a batch that crosses its bounds.
///
/// # Errors
/// If the batch is corrupt.
pub fn max_timestamp_of(
    batch: &RecordBatch,
    offsets: Range<Offset>,
) -> Result<Option<TimestampMs>, BatchError> {
    let header = batch.header();
    if offsets.start <= header.base_offset && header.next_offset() <= offsets.end {
        return Ok((header.record_count > 0).then_some(header.max_timestamp));
    }
    let mut max = None;
    for record in batch.records(&DecompressLimits::STORED)?.headers_max(0) {
        let record = record?;
        if offsets.contains(&batch.offset_of(&record)) {
            max = max.max(Some(batch.timestamp_of(&record)));
        }
    }
    Ok(max)
}

/// The first record of a batch within `log_start..upper` whose timestamp is `timestamp` or later.
///
/// # Errors
/// If the batch is corrupt.
pub fn first_record_at(
    batch: &RecordBatch,
    timestamp: TimestampMs,
    log_start: Offset,
    upper: i64,
) -> Result<Option<TimestampOffset>, BatchError> {
    batch.check_crc()?;
    let leader_epoch = batch.header().partition_leader_epoch;
    for record in batch.records(&DecompressLimits::STORED)?.headers_max(0) {
        let record = record?;
        let offset = batch.offset_of(&record);
        let found = batch.timestamp_of(&record);
        if offset.0 < upper && offset >= log_start && found >= timestamp {
            return Ok(Some(TimestampOffset { timestamp: found, offset, leader_epoch }));
        }
    }
    Ok(None)
}
