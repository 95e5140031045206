//! Reads the batches that a member of a share group may acquire.

use std::ops::Range;
use std::task::{Poll, ready};

use varve_partition::reader::{PartitionReader, ReadFailure, ReadRequest};
use varve_protocol::records::{BatchError, BatchHeader};
use varve_protocol::wire::RecordSet;
use varve_storage::AbortedTransaction;

#[derive(Debug)]
pub(super) struct Batches {
    pub(super) records: RecordSet,
    /// The offsets of the batches that are neither markers nor skipped.
    pub(super) deliverable: Vec<Range<i64>>,
    pub(super) end: i64,
}

/// See [`PartitionReader::poll_read`]. It skips aborted batches if the request lists them.
pub(super) fn poll_read(
    reader: PartitionReader<'_>,
    request: &ReadRequest,
) -> Poll<Result<Batches, ReadFailure>> {
    let read = ready!(reader.poll_read(request))?;
    let mut deliverable = Vec::new();
    read.visit(reader.handle().partition(), |bytes| {
        add_deliverable(&bytes, &read.aborted, &mut deliverable)
    })?;
    Poll::Ready(Ok(Batches {
        deliverable,
        end: read.next_offset.0,
        records: read.into_record_set(),
    }))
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
