//! Reads the batches that a member of a share group may acquire.

use std::ops::Range;

use varve_partition::consumer_fetch::read::record_set;
use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::vocabulary::Offset;
use varve_protocol::wire::RecordSet;
use varve_storage::{AbortedTransaction, AnyDisk, LogReader, ReadError};
use varve_tier::RemoteRecords;

#[derive(Clone, Debug)]
pub(super) struct Wanted {
    /// The batch of the first offset is read in any case.
    pub(super) offsets: Range<i64>,
    pub(super) readable_end: Offset,
    pub(super) bytes_max: usize,
    pub(super) skips_aborted: bool,
}

#[derive(Debug)]
pub(super) struct Batches {
    pub(super) records: RecordSet,
    /// The offsets of the batches that are neither markers nor skipped.
    pub(super) deliverable: Vec<Range<i64>>,
    pub(super) end: i64,
}

/// May wait for the disk, unless [`LogReader::is_hot`].
pub(super) fn read(reader: &LogReader<AnyDisk>, wanted: &Wanted) -> Result<Batches, ReadError> {
    let from = Offset(wanted.offsets.start);
    reader.read_consistently(|| {
        let mut read = reader.read(from, wanted.bytes_max, Offset(wanted.offsets.end), true)?;
        if read.len == 0 {
            read = reader.read(from, 1, wanted.readable_end, true)?;
        }
        let aborted = match wanted.skips_aborted {
            true => reader.aborted_transactions(from, read.next_offset)?,
            false => Vec::new(),
        };
        // The log forgets aborted transactions below its start.
        if reader.log_start() > from {
            return Err(ReadError::OutOfRange {
                offset: from,
                log_start: reader.log_start(),
                log_end: reader.log_end(),
            });
        }
        let mut deliverable = Vec::new();
        for slice in &read.slices {
            let bytes = slice
                .bytes()
                .map_err(|source| ReadError::Io { partition: reader.partition(), source })?;
            add_deliverable(&bytes, &aborted, &mut deliverable)
                .map_err(|source| ReadError::Batch { offset: from, source })?;
        }
        Ok(Batches { deliverable, end: read.next_offset.0, records: record_set(read) })
    })
}

/// Like [`read`], for batches from the bucket.
pub(super) fn of_remote(read: RemoteRecords, wanted: &Wanted) -> Result<Batches, BatchError> {
    let aborted = if wanted.skips_aborted { &read.aborted[..] } else { &[] };
    let mut deliverable = Vec::new();
    add_deliverable(&read.batches, aborted, &mut deliverable)?;
    Ok(Batches { deliverable, end: read.next_offset.0, records: read.batches.into() })
}

fn add_deliverable(
    mut batches: &[u8],
    aborted: &[AbortedTransaction],
    deliverable: &mut Vec<Range<i64>>,
) -> Result<(), BatchError> {
    while !batches.is_empty() {
        let header = BatchHeader::parse(batches)?;
        let mut own =
            aborted.iter().filter(|transaction| transaction.producer_id == header.producer_id);
        let is_aborted = header.attributes.is_transactional()
            && own.any(|transaction| {
                (transaction.first_offset..transaction.last_offset).contains(&header.base_offset)
            });
        if !header.attributes.is_control() && !is_aborted && header.record_count > 0 {
            deliverable.push(header.base_offset.0..header.next_offset().0);
        }
        batches = batches.get(header.size()..).unwrap_or_default();
    }
    Ok(())
}
