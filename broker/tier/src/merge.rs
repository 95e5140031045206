//! Makes the number of objects follow the bytes of a partition, and not its age.
//!
//! A small segment takes in the last segments before it, so a merge needs no further write and no further commit.
//! It takes only those that are at most twice as large as itself. So a byte is written again only when its segment
//! grows by half, and the small segments at the end of a log are only logarithmically many.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use varve_protocol::history::RetentionLimits;
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};

use crate::format::{Extent, Index};
use crate::store::{Store, TierLimits};
use crate::upload::NewSegment;

/// Retention removes whole segments, so a merged one has at most this part of what a topic keeps.
const RETENTION_PARTS: i64 = 10;
/// A merged segment has at most this part of the size of a full one.
const SEGMENT_PARTS: usize = 4;
/// The segments that one merge downloads.
const MERGED_MAX: usize = 16;

/// How large a merged segment may be. The default merges nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeLimits {
    bytes_max: u64,
    span_ms_max: u64,
}

impl MergeLimits {
    #[must_use]
    pub fn new(retention: RetentionLimits, limits: &TierLimits) -> Self {
        let part =
            |limit: i64| u64::try_from(limit.div_euclid(RETENTION_PARTS)).unwrap_or(u64::MAX);
        let bytes_max = (limits.segment_bytes_max / SEGMENT_PARTS) as u64;
        Self { bytes_max: bytes_max.min(part(retention.bytes)), span_ms_max: part(retention.ms) }
    }

    /// The last of the `segments` that `new` takes in. A segment begins where the time of its predecessor ends, so
    /// the first one stays.
    pub(crate) fn choose<'a>(&self, segments: &'a [Extent], new: &Extent) -> &'a [Extent] {
        let mut size_bytes = new.size_bytes;
        let mut times = new.newest..=new.newest;
        let fits = |[before, segment]: &&[Extent; 2]| {
            let is_small = segment.size_bytes <= 2 * size_bytes;
            size_bytes += segment.size_bytes;
            let oldest = before.newest.min(segment.newest).min(*times.start());
            times = oldest..=segment.newest.max(*times.end());
            is_small
                && size_bytes <= self.bytes_max
                && times.end().0.abs_diff(oldest.0) <= self.span_ms_max
        };
        let count = segments.array_windows().rev().take(MERGED_MAX).take_while(fits).count();
        &segments[segments.len() - count..]
    }
}

impl Store {
    /// Puts the batches of the `earlier` segments before those of `new`. Returns false, and changes nothing, if a
    /// download fails: an upload must not depend on it.
    pub(crate) async fn merge(
        &self,
        name: &TopicIdPartition,
        earlier: &[Extent],
        new: &mut NewSegment,
    ) -> bool {
        let downloads = earlier.iter().map(|extent| self.whole_segment(name, extent));
        let Ok(segments) = try_join_all(downloads.collect::<Vec<_>>()).await else { return false };
        let mut parts: Vec<_> = segments.iter().map(|segment| segment.batches.clone()).collect();
        parts.push(new.batches.clone());
        let block_bytes_max = self.limits.block_bytes_max;
        let start = earlier[0].start;
        let built =
            NewSegment::build(parts.concat().into(), start, &[], block_bytes_max, TimestampMs(0));
        let Ok(Some(merged)) = built else { return false };

        let indexes = segments.iter().map(|segment| &segment.index).chain([&new.index]);
        // A transaction is in the index of each segment that it touches. Its first entry counts.
        let entries = indexes.flat_map(|index| &index.aborted).rev();
        let aborted = BTreeMap::from_iter(entries.map(|entry| (entry.marker_offset, *entry)));
        let newest = earlier.iter().map(|extent| extent.newest).fold(new.extent.newest, Ord::max);
        // The manifest already has the epochs, transactions and producers of the earlier segments.
        new.batches = merged.batches;
        new.extent = Extent { newest, ..merged.extent };
        new.index = Index { aborted: aborted.into_values().collect(), ..merged.index };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPLOAD_INTERVAL_MS: i64 = 15 * 60_000;
    const WEEK_MS: i64 = 7 * 24 * 3_600_000;

    /// Returns the segments after a week of uploads with these sizes, and the bytes that were written.
    fn upload_for_a_week(
        retention: RetentionLimits,
        size_of: impl Fn(u64) -> u64,
    ) -> (Vec<Extent>, u64) {
        let limits = MergeLimits::new(retention, &TierLimits::default());
        let mut segments = Vec::new();
        let mut written_bytes = 0;
        for number in 0..WEEK_MS / UPLOAD_INTERVAL_MS {
            let newest = TimestampMs(number * UPLOAD_INTERVAL_MS);
            let mut new =
                Extent { size_bytes: size_of(number as u64), newest, ..Extent::default() };
            let kept_count = segments.len() - limits.choose(&segments, &new).len();
            new.size_bytes += segments.drain(kept_count..).map(|old| old.size_bytes).sum::<u64>();
            written_bytes += new.size_bytes;
            segments.push(new);
        }
        (segments, written_bytes)
    }

    #[test]
    fn a_slow_partition_has_few_segments_and_rewrites_little() {
        let sizes: [fn(u64) -> u64; 3] = [|_| 100, |number| 1_000 - number, |number| 100 + number];
        for size_of in sizes {
            let (segments, written_bytes) =
                upload_for_a_week(RetentionLimits { ms: WEEK_MS, bytes: -1 }, size_of);
            assert!(segments.len() <= 25, "{}", segments.len());
            let stored_bytes: u64 = segments.iter().map(|segment| segment.size_bytes).sum();
            assert!(written_bytes <= 8 * stored_bytes, "{written_bytes} for {stored_bytes}");
            for [before, segment] in segments.array_windows() {
                assert!(segment.newest.0 - before.newest.0 <= WEEK_MS / 10);
            }
        }
    }

    #[test]
    fn a_merged_segment_has_at_most_a_tenth_of_the_retained_bytes() {
        let (segments, _) = upload_for_a_week(RetentionLimits { ms: -1, bytes: 10_000 }, |_| 100);
        let largest = segments.iter().map(|segment| segment.size_bytes).max();
        assert!((Some(500)..=Some(1_000)).contains(&largest), "{largest:?}");
    }

    #[test]
    fn full_segments_are_not_written_again() {
        let (segments, _) = upload_for_a_week(RetentionLimits::default(), |_| 32 << 20);
        assert_eq!(segments.len(), 672);
    }
}
