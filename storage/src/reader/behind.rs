//! Removes old data from the page cache after a consumer that catches up has received it.
//!
//! Such a consumer would otherwise fill the memory with data that is rarely read again. New pages
//! cost more than reused ones, and they displace other data. As in [`super::ahead`], no state is
//! necessary: each read releases a range of the same size a few megabytes before it.

use std::ops::Range;

use super::LogShared;
use crate::file::{Disk, DiskFile};
use crate::segment::Segment;

/// The distance between a read and the data that it releases. Consumers that are closer to each
/// other than this share their reads from the disk.
const DISTANCE_BYTES: u64 = 8 << 20;
/// Released ranges begin and end at multiples of this. It is the size of the largest pages, which
/// the kernel drops only as a whole.
const STEP_BYTES: u64 = 2 << 20;

/// Releases the range of a segment that begins [`DISTANCE_BYTES`] before `read`. Recent data and
/// small logs stay in the page cache.
pub(super) fn release_behind<D: Disk>(
    shared: &LogShared<D>,
    segment: &Segment<D>,
    file: &D::File,
    read: Range<u64>,
) {
    let Some(cached_bytes_max) = shared.cached_log_bytes_max else { return };
    let Range { start, end } = choose_release(read, segment.old_end());
    if start < end && shared.size_bytes() > cached_bytes_max {
        // After an error, the data stays in the page cache.
        let _ = file.uncache(start, end);
    }
}

/// The range to release, which may be empty. It ends at or before `old_end`.
fn choose_release(read: Range<u64>, old_end: u64) -> Range<u64> {
    // The data of this read is not sent yet. After a longer read, the rest is left to the kernel.
    let end = read.end.min(read.start + DISTANCE_BYTES);
    let behind = |position: u64| {
        let position = position.saturating_sub(DISTANCE_BYTES).min(old_end);
        position - position % STEP_BYTES
    };
    behind(read.start)..behind(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All positions are in MiB.
    #[track_caller]
    fn check(read: Range<u64>, old_end: u64, expected: Range<u64>) {
        let found = choose_release(read.start << 20..read.end << 20, old_end << 20);
        assert_eq!(found.start >> 20..found.end >> 20, expected);
    }

    #[test]
    fn only_old_data_before_the_read_is_released() {
        check(0..1, 100, 0..0);
        check(20..21, 100, 12..12);
        check(21..22, 100, 12..14);
        check(20..70, 100, 12..20);
        check(20..28, 15, 12..14);
        check(40..48, 15, 14..14);
    }
}
