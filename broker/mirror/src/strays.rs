//! Looks for records that a source has taken after the promotion of its mirror.
//!
//! Super users and stalled requests can pass the fence of Kafka, so the proof comes afterwards.

use std::time::Duration;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::Offset;

use crate::source::{Failure, FetchLimits, Link, Position, checked};

const PAGE: FetchLimits = FetchLimits {
    wait: Duration::ZERO,
    bytes_max: 64 << 10,
    partition_bytes_max: 64 << 10,
    is_read_committed: false,
};

/// What one page of the source has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// The offset of the first record.
    Found(Offset),
    /// There are only markers up to here. A fenced producer can still end its transaction.
    NoneBefore(Offset),
}

/// Reads one page from the offset of `position` on, which must be below the end of the source.
///
/// # Errors
/// The fetch fails.
pub async fn scan_for_strays(link: &Link, position: Position<'_>) -> Result<Scan, Failure> {
    let data = link.fetch(&[position], PAGE).await?.remove(0)?;
    let mut next = position.offset;
    // The source has had these offsets, and has deleted them.
    if data.error_code == ErrorCode::OffsetOutOfRange.code() {
        return Ok(Scan::Found(next));
    }
    let records = checked(data.error_code, data.records)?.to_bytes();
    for batch in Batches::new(records.expect("a received record set is in memory")) {
        let batch = batch.and_then(|batch| batch.check_crc().map(|()| batch));
        let header = *batch.map_err(|error| Failure::Batch(error.into()))?.header();
        if header.next_offset() > next && header.record_count > 0 && !header.attributes.is_control()
        {
            return Ok(Scan::Found(next.max(header.base_offset)));
        }
        next = next.max(header.next_offset());
    }
    Ok(Scan::NoneBefore(next))
}
