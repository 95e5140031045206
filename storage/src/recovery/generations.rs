//! Decides which segments are void, so that recovery ignores them. The same rule applies to segment
//! files and journal entries.
//!
//! A segment of a higher generation makes all data of lower generations at or past its base offset
//! void. If it resets the log, it makes all data of lower generations void. A rewritten segment
//! makes its original segments void.

use crate::format::segment_header::SegmentHeader;
use crate::journal::EntryTarget;

/// The identity of a segment, from its header or a journal entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentIdentity {
    pub(crate) base_offset: i64,
    pub(crate) generation: u32,
    pub(crate) rewrite: u32,
    /// This segment replaces those with lower base offsets than this (exclusive).
    covers_end: i64,
    resets: bool,
}

impl SegmentIdentity {
    pub(crate) fn of_header(header: &SegmentHeader) -> Self {
        let SegmentHeader { base_offset, generation, rewrite, covers_end, resets, .. } = *header;
        Self { base_offset, generation, rewrite, covers_end, resets }
    }

    pub(crate) fn of_entry(target: &EntryTarget) -> Self {
        let EntryTarget { base_offset, generation, resets, .. } = *target;
        Self { base_offset, generation, rewrite: 0, covers_end: base_offset, resets }
    }
}

/// The part of a generation's data that is void. The variants are ordered from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VoidRange {
    /// A later generation has reset the log.
    All,
    /// A later generation has truncated the log at this offset.
    From(i64),
    /// There is no later generation.
    Empty,
}

impl VoidRange {
    /// Whether the record at `offset` is void.
    pub(crate) fn contains(self, offset: i64) -> bool {
        match self {
            Self::All => true,
            Self::From(first) => offset >= first,
            Self::Empty => false,
        }
    }

    /// Lowers an end offset to the end of the data that is not void. `None` after a reset.
    pub(crate) fn clamp_end(self, end_offset: i64) -> Option<i64> {
        match self {
            Self::All => None,
            Self::From(first) => Some(end_offset.min(first)),
            Self::Empty => Some(end_offset),
        }
    }

    /// Whether all data below `end_offset` is still valid.
    pub(crate) fn keeps_all_below(self, end_offset: i64) -> bool {
        self.clamp_end(end_offset) == Some(end_offset)
    }
}

/// The part of a generation's data that later generations make void.
pub(crate) fn void_range(segments: &[SegmentIdentity], generation: u32) -> VoidRange {
    let newer = segments.iter().filter(|segment| segment.generation > generation);
    let void = newer.map(|segment| {
        if segment.resets { VoidRange::All } else { VoidRange::From(segment.base_offset) }
    });
    void.min().unwrap_or(VoidRange::Empty)
}

/// Whether a segment file is void and can be removed.
pub(crate) fn is_void(segments: &[SegmentIdentity], segment: &SegmentIdentity) -> bool {
    void_range(segments, segment.generation).contains(segment.base_offset)
        || segments.iter().any(|other| {
            other.rewrite > 0
                && other.generation == segment.generation
                && other.base_offset < segment.base_offset
                && segment.base_offset < other.covers_end
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base_offset: i64, generation: u32) -> SegmentIdentity {
        SegmentIdentity {
            base_offset,
            generation,
            rewrite: 0,
            covers_end: base_offset,
            resets: false,
        }
    }

    #[track_caller]
    fn check(segments: &[SegmentIdentity], live: &[i64]) {
        let found: Vec<i64> = segments
            .iter()
            .filter(|segment| !is_void(segments, segment))
            .map(|segment| segment.base_offset)
            .collect();
        assert_eq!(found, live);
    }

    #[test]
    fn a_truncation_voids_what_lies_past_it() {
        check(&[segment(0, 1), segment(500, 2), segment(1000, 1)], &[0, 500]);
        check(&[segment(0, 1), segment(400, 3), segment(500, 2), segment(1000, 1)], &[0, 400]);
        check(&[segment(0, 1), segment(500, 2), segment(1000, 2)], &[0, 500, 1000]);
        assert_eq!(void_range(&[segment(0, 1), segment(500, 2)], 1), VoidRange::From(500));
        assert_eq!(void_range(&[segment(0, 1), segment(500, 2)], 2), VoidRange::Empty);
    }

    #[test]
    fn a_reset_voids_everything_older() {
        let reset = SegmentIdentity { resets: true, ..segment(300, 2) };
        check(&[segment(0, 1), segment(100, 1), reset, segment(900, 1)], &[300]);
        assert_eq!(void_range(&[segment(100, 3), reset], 1), VoidRange::All);
    }

    #[test]
    fn a_rewritten_segment_voids_its_sources() {
        let merged = SegmentIdentity { rewrite: 1, covers_end: 300, ..segment(0, 1) };
        check(&[merged, segment(100, 1), segment(200, 1), segment(300, 1)], &[0, 300]);
    }
}
