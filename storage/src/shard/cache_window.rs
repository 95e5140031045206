//! Limits how much of the appended data stays in the page cache.
//!
//! Without a limit, the page cache grows until the memory is full, although consumers and followers
//! read mostly the newest data. New pages cost more than reused ones, and they displace the data of
//! other programs. So the shard releases data in the order in which it was appended, whatever log
//! it belongs to. One limit for all logs works for any number of partitions.
//!
//! Most followers and some leaders have no consumers. Their data gets only a small part of the
//! limit.
//!
//! Only synced data is released. Readers treat it like all old data: they read it on a thread that
//! may block, and check it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::job::Work;
use crate::disk::{Disk, LARGE_PAGE_BYTES};
use crate::format::segment_header::HEADER_PAGE_BYTES;
use crate::log::{AppendedRange, Log};
use crate::segment::Segment;

/// One release drops at least this much, because the kernel may interrupt every processor for it.
const RELEASE_BYTES_MIN: u64 = 8 << 20;
/// The kernel skips pages that a socket still uses, and large pages that are only partly in the
/// range. So each release also includes this much before its range.
const REPEATED_BYTES: u64 = LARGE_PAGE_BYTES;
/// The size of the smallest range. It limits the number of ranges.
const RANGE_BYTES_MIN: u64 = 16 << 10;
/// The number of ranges that one call looks at.
const RANGES_MAX: usize = 4_096;
/// The logs that nobody reads get the limit divided by this.
const UNREAD_DIVISOR: u64 = 8;

/// The appended data that is in the page cache.
#[derive(Debug)]
pub(super) struct CacheWindow<D: Disk> {
    /// 0: no limit.
    bytes_max: u64,
    /// The data of logs that are being read: by consumers, or by followers that are behind.
    main: RangeQueue<D>,
    /// The data of all other logs. Its newest part is needed for replication, and after a failover.
    unread: RangeQueue<D>,
    is_in_flight: bool,
}

impl<D: Disk> CacheWindow<D> {
    pub(super) fn new(bytes_max: u64) -> Self {
        let unread_bytes_max = bytes_max / UNREAD_DIVISOR;
        Self {
            bytes_max,
            main: RangeQueue::new(bytes_max - unread_bytes_max),
            unread: RangeQueue::new(unread_bytes_max),
            is_in_flight: false,
        }
    }

    /// Adds what was appended to a log.
    pub(super) fn add(&mut self, log: &mut Log<D>) {
        for range in log.active_mut().take_appended_ranges(self.main.range_bytes_min()) {
            if self.bytes_max == 0 {
                continue;
            }
            let unread_bytes = log.add_unread(range.positions.end - range.positions.start);
            // A reader that is this far behind reads from the disk in any case.
            if unread_bytes > self.main.bytes_max {
                self.unread.push(range);
            } else {
                self.main.push(range);
            }
        }
    }

    /// The job has run.
    pub(super) fn end(&mut self) {
        self.is_in_flight = false;
    }

    /// Releases the oldest data if there is too much.
    pub(super) fn take_due(&mut self) -> Option<Work<D>> {
        if self.is_in_flight {
            return None;
        }
        let mut released = self.main.take_due();
        released.extend(self.unread.take_due());
        self.is_in_flight = !released.is_empty();
        self.is_in_flight.then_some(Work::Release(released))
    }

    /// Like [`Self::take_due`], even if the last attempt has found too little synced data. Call it
    /// about once a second.
    pub(super) fn take_rest(&mut self) -> Option<Work<D>> {
        for queue in [&mut self.main, &mut self.unread] {
            queue.allowed_bytes = queue.bytes_max;
        }
        self.take_due()
    }
}

/// Appended data with one limit for its size.
#[derive(Debug)]
struct RangeQueue<D: Disk> {
    bytes_max: u64,
    /// The oldest range is the first.
    ranges: VecDeque<AppendedRange<D>>,
    /// The total size of `ranges`.
    bytes: u64,
    /// The next release starts above this size.
    allowed_bytes: u64,
}

impl<D: Disk> RangeQueue<D> {
    fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ranges: VecDeque::new(), bytes: 0, allowed_bytes: bytes_max }
    }

    fn push(&mut self, range: AppendedRange<D>) {
        self.bytes += self.size_of(&range.positions);
        self.ranges.push_back(range);
    }

    /// Removes the oldest data if there is too much. Returns the ranges to release.
    fn take_due(&mut self) -> Vec<(Arc<Segment<D>>, Range<u64>)> {
        if self.bytes <= self.allowed_bytes {
            return Vec::new();
        }
        let step = RELEASE_BYTES_MIN.min(self.bytes_max / 8);
        let released = self.take_oldest(self.bytes_max - step);
        // If much of the data is not synced yet, the next attempt waits for more appends.
        self.allowed_bytes = self.bytes_max.max(self.bytes + step);
        released
    }

    /// Removes synced ranges that are older than the newest `bytes_left`. Returns one range for
    /// each segment.
    fn take_oldest(&mut self, bytes_left: u64) -> Vec<(Arc<Segment<D>>, Range<u64>)> {
        let mut released = BTreeMap::new();
        let mut unsynced = Vec::new();
        let mut old_bytes = self.bytes.saturating_sub(bytes_left);
        for _ in 0..RANGES_MAX {
            if old_bytes == 0 {
                break;
            }
            let Some(range) = self.ranges.pop_front() else { break };
            let size = self.size_of(&range.positions);
            old_bytes = old_bytes.saturating_sub(size);
            // Deleted data may never be synced.
            let segment = range.segment.upgrade().filter(|segment| !segment.is_retired());
            let Some(segment) = segment else {
                self.bytes -= size;
                continue;
            };
            // A truncation may have lowered the end.
            let end = range.positions.end.min(segment.end_position());
            if segment.synced_position() < end {
                unsynced.push(range);
                continue;
            }
            self.bytes -= size;
            // The last page may contain newer data that is not synced yet.
            let end = segment.disk().page_start(end);
            segment.note_released(end);
            let start = range.positions.start.saturating_sub(REPEATED_BYTES);
            let start = start.max(u64::from(HEADER_PAGE_BYTES));
            let key = (segment.tp, segment.base_offset, segment.generation);
            let (_, positions) = released.entry(key).or_insert_with(|| (segment, start..end));
            *positions = positions.start.min(start)..positions.end.max(end);
        }
        for range in unsynced.into_iter().rev() {
            self.ranges.push_front(range);
        }
        released.into_values().collect()
    }

    fn range_bytes_min(&self) -> u64 {
        (self.bytes_max / 16).clamp(512, RANGE_BYTES_MIN)
    }

    /// The last range of a closed segment may be tiny.
    fn size_of(&self, positions: &Range<u64>) -> u64 {
        (positions.end - positions.start).max(self.range_bytes_min())
    }
}
