//! Converts the batches of a source into batches that can continue the log of its mirror.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use varve_protocol::records::{
    BatchBuilder, BatchError, BatchOrigin, Batches, Compression, DecompressLimits,
    EndTransactionMarker, RawRecord, RecordBatch, TimestampType, ValidationLimits,
    patch_base_offset_and_epoch, validate_batch,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};

/// No honest log reaches this offset, and sums of lower ones cannot overflow.
pub(crate) const OFFSET_MAX: Offset = Offset(1 << 62);
/// A log takes a batch only if it ends within this many offsets.
const REACH_MAX: i64 = i32::MAX as i64;
/// The offsets from the start of a mirror to its end. Each [`REACH_MAX`] of them cost a segment, even without records.
const SPAN_MAX: i64 = REACH_MAX << 7;

/// The next batches of a log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Converted {
    pub(crate) bytes: Bytes,
    pub(crate) end: Offset,
    /// The newest epoch that they had at the source.
    pub(crate) source_epoch: Option<LeaderEpoch>,
    /// Whether some of their offsets have no record.
    pub(crate) has_gap: bool,
    /// Why they end before the response does.
    pub(crate) fault: Option<BatchFault>,
}

/// Why a batch of a source cannot be copied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchFault {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(
        "a batch at offset {found} cannot continue a log that ends at {expected}, or the log would span too many offsets"
    )]
    Offset { found: Offset, expected: Offset },
    #[error("the control batch at offset {0} is not a transaction marker")]
    Control(Offset),
}

/// Converts the records that continue `log`, for a leader of `epoch`.
pub(crate) fn convert(
    records: Bytes,
    log: Range<Offset>,
    epoch: LeaderEpoch,
    limits: &DecompressLimits,
) -> Converted {
    let mut bytes = BytesMut::with_capacity(records.len());
    let mut converted = Converted { end: log.end, ..Converted::default() };
    let result = Batches::new(records)
        .try_for_each(|batch| converted.add(&batch?, &mut bytes, log.start, epoch, limits));
    Converted { bytes: bytes.freeze(), fault: result.err(), ..converted }
}

impl Converted {
    fn add(
        &mut self,
        batch: &RecordBatch,
        out: &mut BytesMut,
        log_start: Offset,
        epoch: LeaderEpoch,
        limits: &DecompressLimits,
    ) -> Result<(), BatchFault> {
        let header = batch.header();
        let is_first = out.is_empty();
        if is_first && header.next_offset() <= self.end {
            return Ok(batch.check_crc()?);
        }
        let validation = ValidationLimits { decompress: *limits, origin: BatchOrigin::Leader };
        validate_batch(batch.bytes().clone(), &validation)?;
        if header.attributes.is_control() && !has_only_markers(batch, limits)? {
            return Err(BatchFault::Control(header.base_offset));
        }
        let gap = header.base_offset.0.saturating_sub(self.end.0);
        if !(Offset(0)..OFFSET_MAX).contains(&header.base_offset)
            || (gap < 0 && !is_first)
            || header.next_offset() - log_start > SPAN_MAX
            || i64::from(header.last_offset_delta) >= REACH_MAX
        {
            return Err(BatchFault::Offset { found: header.base_offset, expected: self.end });
        }
        let mut push = |batch: &[u8], base_offset| {
            let position = out.len();
            out.extend_from_slice(batch);
            patch_base_offset_and_epoch(&mut out[position..], base_offset, epoch)
                .expect("the batch is valid");
        };
        // Replicas take the start of an epoch from its first batch, so no append begins with a gap.
        if is_first || header.next_offset() - self.end > REACH_MAX {
            let mut start = self.end;
            while start < header.base_offset {
                let count = (header.base_offset - start).min(REACH_MAX);
                push(&empty_batch(count, header.max_timestamp), start);
                start = start + count;
            }
        }
        match gap < 0 {
            true => push(&without_prefix(batch, self.end, limits)?, self.end),
            false => push(batch.bytes(), header.base_offset),
        }
        self.has_gap |= gap > 0 || header.record_count <= header.last_offset_delta;
        self.source_epoch = self.source_epoch.max(Some(header.partition_leader_epoch));
        self.end = header.next_offset();
        Ok(())
    }
}

/// Some consumers never pass another control record.
fn has_only_markers(batch: &RecordBatch, limits: &DecompressLimits) -> Result<bool, BatchError> {
    let mut records = batch.records(limits)?;
    Ok(records
        .all(|record| record.is_ok_and(|record| EndTransactionMarker::parse(&record).is_ok())))
}

/// A batch that covers `count` offsets, and has no records.
fn empty_batch(count: i64, timestamp: TimestampMs) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_last_offset_delta(i32::try_from(count - 1).expect("the reach is bounded"));
    builder.set_append_time(timestamp);
    builder.build().expect("an empty batch is small")
}

/// The records of a valid batch from `start` on, which is within it.
fn without_prefix(
    batch: &RecordBatch,
    start: Offset,
    limits: &DecompressLimits,
) -> Result<Bytes, BatchError> {
    let header = batch.header();
    let skipped = i32::try_from(start - header.base_offset).expect("the batch contains the start");
    let sequence = match header.base_sequence {
        ..0 => -1,
        first => first.wrapping_add(skipped) & i32::MAX,
    };
    let mut builder = BatchBuilder::new(batch.compression()?);
    builder
        .set_producer(header.producer_id, header.producer_epoch, sequence)
        .set_transactional(header.attributes.is_transactional())
        .set_control(header.attributes.is_control())
        .set_last_offset_delta(header.last_offset_delta - skipped);
    if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        builder.set_append_time(header.max_timestamp);
    }
    for raw in batch.records(limits)?.raw() {
        let raw = raw?;
        let offset_delta = raw.without_headers().offset_delta - skipped;
        if offset_delta >= 0 {
            let timestamp = batch.timestamp_of(raw.without_headers());
            let moved = raw.with_deltas(offset_delta, 0);
            builder.push_raw(&moved, timestamp).map_err(|_| BatchError::TooLarge)?;
        }
    }
    builder.build().map_err(|_| BatchError::TooLarge)
}

/// A record as a consumer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub(crate) offset: Offset,
    timestamp: TimestampMs,
    /// Without its deltas.
    pub(crate) content: RawRecord,
}

/// Decompresses a batch, and decodes its records one at a time.
pub(crate) fn read_records(
    batch: RecordBatch,
    limits: &DecompressLimits,
) -> Result<impl Iterator<Item = Result<ReadRecord, BatchError>> + use<>, BatchError> {
    batch.check_crc()?;
    Ok(batch.records(limits)?.raw().map(move |raw| {
        let raw = raw?;
        Ok(ReadRecord {
            offset: batch.offset_of(raw.without_headers()),
            timestamp: batch.timestamp_of(raw.without_headers()),
            content: raw.with_deltas(0, 0),
        })
    }))
}

/// Whether `records` differ from `own` at an offset where both have a record.
pub(crate) fn contradicts(
    records: Bytes,
    own: &RecordBatch,
    limits: &DecompressLimits,
) -> Result<bool, BatchError> {
    let mut own_records = read_records(own.clone(), &DecompressLimits::STORED)?.peekable();
    for batch in Batches::new(records) {
        let batch = batch?;
        if batch.header().base_offset >= own.header().next_offset() {
            break;
        }
        for record in read_records(batch, limits)? {
            let record = record?;
            let is_due = |own: &Result<ReadRecord, _>| {
                own.as_ref().map_or(true, |own| own.offset <= record.offset)
            };
            while let Some(own) = own_records.next_if(is_due).transpose()? {
                if own.offset == record.offset && own != record {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_batches::{batch, batches, builder, print};

    #[track_caller]
    fn check(source: &str, log_end: i64, expected: &str) {
        let found = convert(
            batches(source),
            Offset(0)..Offset(log_end),
            LeaderEpoch(9),
            &DecompressLimits::default(),
        );
        for batch in Batches::new(found.bytes.clone()) {
            let limits = ValidationLimits { origin: BatchOrigin::Leader, ..Default::default() };
            let valid = validate_batch(batch.unwrap().bytes().clone(), &limits).unwrap();
            assert_eq!(valid.header.partition_leader_epoch, LeaderEpoch(9));
        }
        let gap = if found.has_gap { " +gap" } else { "" };
        let fault = if found.fault.is_some() { " +fault" } else { "" };
        assert_eq!(format!("{}{gap}{fault}", print(found.bytes)), expected);
    }

    #[test]
    fn only_the_epoch_of_a_batch_changes() {
        let source = batch("0:a,b");
        let found = convert(
            source.clone(),
            Offset(0)..Offset(0),
            LeaderEpoch(9),
            &DecompressLimits::default(),
        );
        assert_eq!((&found.bytes[..12], &found.bytes[16..]), (&source[..12], &source[16..]));
        assert_eq!((found.source_epoch, found.end), (Some(LeaderEpoch(1)), Offset(2)));
    }

    #[test]
    fn known_records_are_left_out() {
        check("0:a,b 2:c,d 4:e", 2, "2:c,d 4:e");
        check("0:a,b 2:c,d 4:e", 3, "3:d 4:e");
        check("0:a,b", 2, "");
    }

    #[test]
    fn gaps_are_kept_and_noticed() {
        check("0:a 5:b", 0, "0:a 5:b +gap");
        check("0:a,_,c", 0, "0:a,_,c +gap");
        check("3:d", 1, "1:_,_ 3:d +gap");
    }

    /// Redpanda's pull request 31363.
    #[test]
    fn a_batch_keeps_its_last_offset() {
        check("0:a,b,_ 3:d", 1, "1:b,_ 3:d +gap");
        check("0:a,_,_", 1, "1:_,_ +gap");
    }

    #[test]
    fn a_gap_that_no_segment_can_have_is_bridged() {
        let found = convert(
            batches("0:a 5000000000:b"),
            Offset(0)..Offset(0),
            LeaderEpoch(9),
            &DecompressLimits::default(),
        );
        let mut end = Offset(0);
        for batch in Batches::new(found.bytes) {
            let header = *batch.unwrap().header();
            assert_eq!(header.base_offset, end);
            assert!(header.next_offset() - end <= REACH_MAX);
            end = header.next_offset();
        }
        assert_eq!(end, Offset(5_000_000_001));
    }

    #[test]
    fn many_large_gaps_end_the_batches() {
        let source = batches("0:a 100000000000:b 200000000000:c 300000000000:d");
        let limits = DecompressLimits::default();
        let found = convert(source, Offset(0)..Offset(0), LeaderEpoch(9), &limits);
        assert_eq!(found.end, Offset(200_000_000_001));
        assert!(found.fault.is_some());
    }

    #[test]
    fn impossible_offsets_end_the_batches() {
        check("0:a,b 1:c", 0, "0:a,b +fault");
        check("0:a 9223372036854775807:b", 0, "0:a +fault");
        check("4000000000000000:a", 0, " +fault");
        check("-1:a,b,c", 0, " +fault");
    }

    #[test]
    fn a_control_batch_must_have_a_marker() {
        let mut control = builder("0:k=v");
        control.set_control(true);
        let log = Offset(0)..Offset(0);
        let found =
            convert(control.build().unwrap(), log, LeaderEpoch(9), &DecompressLimits::default());
        assert_eq!(found.fault, Some(BatchFault::Control(Offset(0))));
    }

    #[test]
    fn only_offsets_with_two_records_are_compared() {
        let own = RecordBatch::parse(&batch("2:c,_,e")).unwrap();
        let differs = |source| contradicts(batches(source), &own, &DecompressLimits::default());
        assert_eq!(differs("0:a,b,c 3:d,e,f"), Ok(false));
        assert_eq!(differs("2:_,x,_ 5:y"), Ok(false));
        assert_eq!(differs("2:c 3:d 4:x"), Ok(true));
    }
}
