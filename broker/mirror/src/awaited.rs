//! Decides when a round stores the offsets that it has read from a source.
//!
//! A group commits the offset of its input after it has written its output. A round therefore reads the
//! offsets first, and then the ends of all partitions. It stores the offsets once the mirrors have
//! reached those ends. Otherwise a failover would skip input whose output is lost.

use varve_protocol::messages::list_mirror_ends::MirrorEnds;
use varve_protocol::vocabulary::Offset;
use varve_sabotage::{self as sabotage, Sabotage};

/// How long a round waits for a partition that has nearly caught up, and how near that is.
const GRACE_MS: i64 = 1_000;

/// One partition of a mirror that follows, in one round.
#[derive(Clone, Copy, Debug)]
pub struct Awaited {
    /// See [`MirrorState::is_awaited`](varve_protocol::mirror::MirrorState::is_awaited).
    pub is_awaited: bool,
    /// The high watermark of the source, after the offsets were read.
    pub source_end: Option<Offset>,
    /// `None` if no leader has responded.
    pub own: Option<MirrorEnds>,
}

/// What a round does about a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It has all that the groups had written. Later rounds wait for it too.
    Reached,
    /// It is in its first copy.
    LeftOut,
    ForRecords,
    /// The source may already have committed it, together with the offsets.
    ForTransaction,
    /// This round cannot end.
    ForSource,
}

impl Awaited {
    #[must_use]
    pub fn choose(&self, waited_ms: i64) -> Wait {
        let is_near = self.own.is_some_and(|own| (0..GRACE_MS).contains(&own.lag_ms));
        match (self.source_end, self.own) {
            _ if sabotage::is_on(Sabotage::CopyOffsetsEarly) => Wait::Reached,
            (Some(end), Some(own)) if own.last_stable >= end => Wait::Reached,
            (Some(end), Some(own)) if own.high_watermark >= end => Wait::ForTransaction,
            (None, _) if self.is_awaited => Wait::ForSource,
            (Some(_), _) if self.is_awaited || (is_near && waited_ms < GRACE_MS) => {
                Wait::ForRecords
            }
            _ => Wait::LeftOut,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The source ends at 10. The results are for a new round, and for an old one.
    #[track_caller]
    fn check(
        is_awaited: bool,
        [last_stable, high_watermark, lag_ms]: [i64; 3],
        expected: [Wait; 2],
    ) {
        let own = MirrorEnds {
            last_stable: Offset(last_stable),
            high_watermark: Offset(high_watermark),
            lag_ms,
            ..Default::default()
        };
        let awaited = Awaited { is_awaited, source_end: Some(Offset(10)), own: Some(own) };
        assert_eq!([0, GRACE_MS].map(|waited_ms| awaited.choose(waited_ms)), expected);
    }

    #[test]
    fn a_round_waits_for_all_but_first_copies() {
        use Wait::*;
        check(false, [10, 10, -1], [Reached; 2]);
        check(true, [9, 9, 60_000], [ForRecords; 2]);
        check(false, [9, 9, -1], [LeftOut; 2]);
        check(false, [9, 9, 20], [ForRecords, LeftOut]);
        check(false, [9, 12, 20], [ForTransaction; 2]);
        assert_eq!(Awaited { is_awaited: true, source_end: None, own: None }.choose(0), ForSource);
    }
}
