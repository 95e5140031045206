//! Chooses the oldest segments that retention removes. A pure function.

use std::sync::Arc;

use varve_protocol::vocabulary::Retention;

use crate::config::LogConfig;
use crate::disk::Disk;
use crate::segment::Segment;

/// The properties of a segment that the choice depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentSummary {
    pub(crate) base_offset: i64,
    pub(crate) next_offset: i64,
    pub(crate) size_bytes: u64,
    /// The time of the newest record. `None` if it is unknown, or there are no records.
    pub(crate) newest_ms: Option<i64>,
}

impl SegmentSummary {
    /// The timestamps of a missing segment are unknown. If it may expire, the time of its last
    /// append replaces them. A report deletes nothing, so it may be early.
    pub(crate) fn of<D: Disk>(segment: &Arc<Segment<D>>, retention: Retention) -> Self {
        let may_expire = !segment.is_missing
            || matches!(retention, Retention::Report | Retention::DeleteWithMissing);
        Self {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset(),
            size_bytes: segment.size_bytes(),
            newest_ms: segment.newest_ms().filter(|_| may_expire),
        }
    }
}

/// The state of a log, its settings, and the time.
#[derive(Debug)]
pub(crate) struct RetentionInput<'a> {
    /// The segments, ordered by base offset. The last one is active.
    pub(crate) segments: &'a [SegmentSummary],
    pub(crate) log_start: i64,
    /// Segments with records at or past this offset stay.
    pub(crate) limit: i64,
    pub(crate) config: &'a LogConfig,
    pub(crate) now_ms: i64,
}

/// The segments that can be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RetentionChoice {
    /// The number of segments, from the oldest on.
    pub(crate) segments: usize,
    /// The active segment must be closed, so that it can be removed too.
    pub(crate) rolls_active: bool,
}

/// Chooses the segments. Segments below the log start are removed with any policy. Age and size
/// only matter with `cleanup.policy=delete`.
pub(crate) fn choose_retention(input: &RetentionInput<'_>) -> RetentionChoice {
    let Some((active, closed)) = input.segments.split_last() else {
        return RetentionChoice::default();
    };
    let mut excess = excess_bytes(input);
    let mut choice = RetentionChoice::default();
    for segment in closed {
        if !goes(segment, excess, input) {
            return choice;
        }
        excess = excess.saturating_sub(segment.size_bytes);
        choice.segments += 1;
    }
    choice.rolls_active = active.size_bytes > 0 && goes(active, excess, input);
    choice
}

/// Whether a segment is removed if all older ones are, and the log is then `excess` bytes above
/// `retention.bytes`.
fn goes(segment: &SegmentSummary, excess: u64, input: &RetentionInput<'_>) -> bool {
    let is_below_start = segment.next_offset <= input.log_start;
    let fits_excess = excess > 0 && excess >= segment.size_bytes;
    segment.next_offset <= input.limit
        && (is_below_start || is_expired(segment, input) || fits_excess)
}

/// The number of bytes above `retention.bytes`.
fn excess_bytes(input: &RetentionInput<'_>) -> u64 {
    let Ok(kept) = u64::try_from(input.config.retention_bytes) else { return 0 };
    if !input.config.cleanup.delete {
        return 0;
    }
    let total: u64 = input.segments.iter().map(|segment| segment.size_bytes).sum();
    total.saturating_sub(kept)
}

fn is_expired(segment: &SegmentSummary, input: &RetentionInput<'_>) -> bool {
    let retention_ms = input.config.retention_ms;
    input.config.cleanup.delete
        && retention_ms >= 0
        && segment
            .newest_ms
            .is_some_and(|newest_ms| input.now_ms.saturating_sub(newest_ms) > retention_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segments of 10 offsets and 100 bytes each; the last one is active. `offsets` go from the log
    /// start to the limit.
    #[track_caller]
    fn check(
        newest: &[i64],
        settings: impl FnOnce(&mut LogConfig),
        offsets: std::ops::Range<i64>,
        expected: (usize, bool),
    ) {
        let mut config = LogConfig { retention_ms: -1, ..LogConfig::default() };
        settings(&mut config);
        let segments: Vec<SegmentSummary> = (0..)
            .zip(newest)
            .map(|(number, newest_ms)| SegmentSummary {
                base_offset: number * 10,
                next_offset: number * 10 + 10,
                size_bytes: 100,
                newest_ms: Some(*newest_ms),
            })
            .collect();
        let input = RetentionInput {
            segments: &segments,
            log_start: offsets.start,
            limit: offsets.end,
            config: &config,
            now_ms: 1_000,
        };
        let choice = choose_retention(&input);
        assert_eq!((choice.segments, choice.rolls_active), expected);
    }

    #[test]
    fn by_time() {
        let by_time = |config: &mut LogConfig| config.retention_ms = 500;
        check(&[100, 400, 600, 900], by_time, 0..40, (2, false));
        check(&[100, 600, 400, 900], by_time, 0..40, (1, false));
        check(&[100, 400, 450, 499], by_time, 0..40, (3, true));
        check(&[100, 400, 450, 499], by_time, 0..25, (2, false));
        check(&[100, 400, 600, 900], |_| {}, 0..40, (0, false));
    }

    #[test]
    fn by_size() {
        let by_size = |config: &mut LogConfig| config.retention_bytes = 250;
        check(&[0, 0, 0, 0], by_size, 0..40, (1, false));
        check(&[0, 0, 0, 0], |config| config.retention_bytes = 0, 0..40, (3, true));
        check(&[0, 0, 0, 0], |config| config.retention_bytes = 0, 0..35, (3, false));
        check(&[0, 0, 0, 0], |config| config.retention_bytes = 400, 0..40, (0, false));
    }

    #[test]
    fn below_the_start_whatever_the_policy() {
        let compact = |config: &mut LogConfig| {
            config.cleanup = crate::config::CleanupPolicy::COMPACT;
            config.retention_ms = 1;
            config.retention_bytes = 0;
        };
        check(&[0, 0, 0, 0], compact, 25..40, (2, false));
        check(&[0, 0, 0, 0], compact, 40..40, (3, true));
    }
}
