//! The timestamps of the records that groups have not consumed yet, kept from one snapshot of the
//! groups to the next one.
//!
//! To find such a timestamp, the broker opens a segment and may wait for the disk. The offsets of
//! groups that nobody uses any more do not change, so neither do their timestamps.

use std::collections::HashMap;

use varve_protocol::vocabulary::{MonotonicMs, Offset, TimestampMs, TopicIdPartition};

/// After this time, a timestamp is read again, because compaction may have removed the record.
const REFRESH_MS: i64 = 600_000;

type PartitionOffset = (TopicIdPartition, Offset);

/// The timestamps of one snapshot and of the one before.
#[derive(Debug, Default)]
pub(super) struct BatchTimes {
    earlier: HashMap<PartitionOffset, BatchTime>,
    current: HashMap<PartitionOffset, BatchTime>,
}

#[derive(Clone, Copy, Debug)]
struct BatchTime {
    timestamp: TimestampMs,
    read_at: MonotonicMs,
}

impl BatchTimes {
    /// Begins the next snapshot. Timestamps that the last one did not need are forgotten.
    pub(super) fn next_snapshot(self) -> Self {
        Self { earlier: self.current, current: HashMap::new() }
    }

    /// The timestamp of the batch at `offset`. Calls `read` if it is not known.
    pub(super) fn find(
        &mut self,
        offset: PartitionOffset,
        now: MonotonicMs,
        read: impl FnOnce() -> Option<TimestampMs>,
    ) -> Option<TimestampMs> {
        let known = self.current.get(&offset).or_else(|| self.earlier.get(&offset)).copied();
        let known = known.filter(|known| now - known.read_at < REFRESH_MS);
        let found = match known {
            Some(known) => known,
            None => BatchTime { timestamp: read()?, read_at: now },
        };
        self.current.insert(offset, found);
        Some(found.timestamp)
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    /// Looks for the batches at these offsets. Returns which ones were read.
    fn snapshot(times: &mut BatchTimes, now_ms: i64, offsets: &[i64]) -> Vec<i64> {
        *times = std::mem::take(times).next_snapshot();
        let partition = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
        let mut read = Vec::new();
        for offset in offsets {
            let found = times.find((partition, Offset(*offset)), MonotonicMs(now_ms), || {
                read.push(*offset);
                Some(TimestampMs(offset * 10))
            });
            assert_eq!(found, Some(TimestampMs(offset * 10)));
        }
        read
    }

    #[test]
    fn only_new_offsets_are_read() {
        let mut times = BatchTimes::default();
        assert_eq!(snapshot(&mut times, 0, &[1, 2, 2]), [1, 2]);
        assert_eq!(snapshot(&mut times, 15_000, &[1, 3]), [3]);
        assert_eq!(snapshot(&mut times, 30_000, &[1, 2, 3]), [2]);
        assert_eq!(snapshot(&mut times, REFRESH_MS, &[1, 2, 3]), [1]);
    }

    #[test]
    fn what_could_not_be_read_is_read_again() {
        let mut times = BatchTimes::default();
        let offset = (TopicIdPartition::default(), Offset(1));
        assert_eq!(times.find(offset, MonotonicMs(0), || None), None);
        assert_eq!(
            times.find(offset, MonotonicMs(0), || Some(TimestampMs(5))),
            Some(TimestampMs(5))
        );
    }
}
