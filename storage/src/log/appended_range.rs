//! Appended data, as reported to the shard, which limits how much of it stays in the page cache.

use std::ops::Range;
use std::sync::Weak;

use crate::disk::Disk;
use crate::segment::Segment;

/// Appended data in one segment.
#[derive(Debug)]
pub(crate) struct AppendedRange<D: Disk> {
    /// A strong reference would delay the removal of deleted segments.
    pub(crate) segment: Weak<Segment<D>>,
    pub(crate) positions: Range<u64>,
}
