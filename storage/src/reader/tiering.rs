//! What the leader of a tiered partition needs to know about its log.

use bytes::Bytes;
use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::LogReader;
use crate::disk::Disk;

impl<D: Disk> LogReader<D> {
    /// The end of the segments that the last retention check has chosen. A tiered log keeps them until
    /// [`Log::allow_retention`](crate::Log::allow_retention).
    #[must_use]
    pub fn expired_end(&self) -> Offset {
        self.shared.expired_end()
    }

    /// Estimates the size of the batches from an offset on. Does not use the disk.
    #[must_use]
    pub fn bytes_from(&self, from: Offset) -> u64 {
        let segments = self.shared.segments();
        let later = segments.iter().rev().take_while(|it| it.next_offset() > from.0);
        let sizes = later.map(|segment| {
            let (size, end) = (segment.size_bytes(), segment.next_offset());
            if from.0 <= segment.base_offset {
                return size;
            }
            let offsets = (end - segment.base_offset).unsigned_abs();
            let share =
                u128::from(size) * u128::from((end - from.0).unsigned_abs()) / u128::from(offsets);
            match segment.estimate_position(from.0) {
                Some(position) => segment.end_position().saturating_sub(position).min(size),
                None => u64::try_from(share).unwrap_or(size),
            }
        });
        sizes.sum()
    }

    /// The size of the segments that start at an offset or later.
    #[must_use]
    pub fn segment_bytes_from(&self, from: Offset) -> u64 {
        let segments = self.shared.segments();
        segments
            .iter()
            .rev()
            .take_while(|it| it.base_offset >= from.0)
            .map(|it| it.size_bytes())
            .sum()
    }

    /// The state of the producers at an offset, for [`Log::install_producers`](crate::Log::install_producers).
    /// `None` if the log lacks the offset, or cannot be read up to it. Waits for the disk.
    #[must_use]
    pub fn producers_at(&self, offset: Offset, now: TimestampMs) -> Option<Bytes> {
        self.check_range(offset, self.log_end()).ok()?;
        let (log_start, segments) = (self.log_start(), self.shared.segments());
        let mut producers =
            segments.last()?.producers_at(&segments, log_start.0..offset.0, now.0).ok()?;
        producers.set_aborted(offset.0, Vec::new());
        // Retention may have removed the snapshot that the states should have started from.
        let snapshot = producers.snapshot(&self.partition(), offset.0, 0)?;
        (self.log_start() == log_start).then(|| snapshot.into())
    }
}
