//! The start offset of each leader epoch (KIP-101, KIP-279).
//!
//! The cache contains all epochs of the batches, and epochs that started without writing records.
//! Epochs and start offsets both strictly increase: a new epoch replaces an empty one with the same
//! start offset.

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use crate::format::fields::{FieldError, FieldReader, FieldWriter};

/// A leader epoch and its start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    /// The log end when the epoch started.
    pub start_offset: Offset,
}

/// The epochs of one log, oldest first.
///
/// Invariant: epochs and start offsets strictly increase.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EpochCache {
    starts: Vec<EpochStart>,
}

impl EpochCache {
    pub(crate) fn starts(&self) -> &[EpochStart] {
        &self.starts
    }

    pub(crate) fn latest(&self) -> Option<EpochStart> {
        self.starts.last().copied()
    }

    /// Adds an epoch that starts at `start_offset`. Returns whether anything has changed. A known
    /// epoch, or one that is older than the latest, has no effect.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> bool {
        if self.latest().is_some_and(|latest| epoch <= latest.epoch) || epoch.0 < 0 {
            return false;
        }
        while self.starts.last().is_some_and(|last| last.start_offset >= start_offset) {
            self.starts.pop();
        }
        self.starts.push(EpochStart { epoch, start_offset });
        true
    }

    /// Adds the epoch of the batch that follows the log end `end`. Compaction keeps the batches at
    /// both ends of an epoch, so a gap before the very first batch belongs to that batch's epoch.
    pub(crate) fn assign_batch(&mut self, header: &BatchHeader, end: Offset) {
        let start = if self.starts.is_empty() { end } else { header.base_offset };
        self.assign(header.partition_leader_epoch, start);
    }

    /// The largest epoch that is at most `epoch`, and the offset at which it ends. `None` if there
    /// is none, or if `epoch` is newer than all known ones.
    pub(crate) fn end_offset_for(
        &self,
        epoch: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        let latest = self.latest()?;
        if epoch.0 < 0 || epoch > latest.epoch {
            return None;
        }
        if epoch == latest.epoch {
            return Some((epoch, log_end));
        }
        let after = self.starts.partition_point(|start| start.epoch <= epoch);
        let end = self.starts.get(after)?.start_offset;
        match after.checked_sub(1) {
            // Kafka returns the requested epoch and the first known start offset: all records that
            // the follower has of that epoch are older than this log.
            None => Some((epoch, end)),
            Some(index) => Some((self.starts[index].epoch, end)),
        }
    }

    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.starts.partition_point(|start| start.start_offset <= offset);
        after.checked_sub(1).map(|index| self.starts[index].epoch)
    }

    /// The epoch of an offset, and the offset at which the epoch ends.
    pub(crate) fn span_at(&self, offset: Offset) -> Option<(LeaderEpoch, Offset)> {
        let after = self.starts.partition_point(|start| start.start_offset <= offset);
        let end = self.starts.get(after).map_or(Offset(i64::MAX), |next| next.start_offset);
        after.checked_sub(1).map(|index| (self.starts[index].epoch, end))
    }

    /// [`Self::span_at`] for a batch. The first epoch begins at the log start, which can be inside it.
    pub(crate) fn span_of(&self, header: &BatchHeader) -> Option<(LeaderEpoch, Offset)> {
        self.span_at(header.base_offset).or_else(|| self.span_at(header.last_offset()))
    }

    /// Removes epochs that start at or after the new log end. Returns whether there were any.
    pub(crate) fn truncate_from_end(&mut self, end_offset: Offset) -> bool {
        let keep = self.starts.partition_point(|start| start.start_offset < end_offset);
        let changes = keep < self.starts.len();
        self.starts.truncate(keep);
        changes
    }

    /// Removes epochs that ended at or before the new log start. The epoch that contains the new
    /// start begins there. Returns whether anything has changed.
    pub(crate) fn truncate_from_start(&mut self, start_offset: Offset) -> bool {
        let after = self.starts.partition_point(|start| start.start_offset <= start_offset);
        let Some(holder) = after.checked_sub(1) else { return false };
        let changes = holder > 0 || self.starts[0].start_offset < start_offset;
        self.starts.drain(..holder);
        self.starts[0].start_offset = start_offset;
        changes
    }

    pub(crate) fn clear(&mut self) {
        self.starts.clear();
    }

    pub(crate) fn encode(starts: &[EpochStart], writer: &mut FieldWriter) {
        writer.count(starts.len());
        for start in starts {
            writer.i32(start.epoch.0).i64(start.start_offset.0);
        }
    }

    pub(crate) fn decode(reader: &mut FieldReader<'_>) -> Result<Vec<EpochStart>, FieldError> {
        let count = reader.count(12)?;
        let mut starts: Vec<EpochStart> = Vec::with_capacity(count);
        for _ in 0..count {
            let start = EpochStart {
                epoch: LeaderEpoch(reader.i32()?),
                start_offset: Offset(reader.i64()?),
            };
            let follows = starts.last().is_none_or(|last| {
                last.epoch < start.epoch && last.start_offset < start.start_offset
            });
            if !follows {
                return Err(reader.error());
            }
            starts.push(start);
        }
        Ok(starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(starts: &[(i32, i64)]) -> EpochCache {
        let mut cache = EpochCache::default();
        for (epoch, offset) in starts {
            cache.assign(LeaderEpoch(*epoch), Offset(*offset));
        }
        cache
    }

    #[track_caller]
    fn check_end(cache: &EpochCache, asked: i32, expected: Option<(i32, i64)>) {
        let found = cache.end_offset_for(LeaderEpoch(asked), Offset(100));
        assert_eq!(found.map(|(epoch, offset)| (epoch.0, offset.0)), expected, "epoch {asked}");
    }

    #[test]
    fn ends_of_known_missing_older_and_newer_epochs() {
        let cache = cache(&[(2, 10), (4, 30), (7, 60)]);
        check_end(&cache, 7, Some((7, 100)));
        check_end(&cache, 4, Some((4, 60)));
        check_end(&cache, 6, Some((4, 60)));
        check_end(&cache, 3, Some((2, 30)));
        check_end(&cache, 1, Some((1, 10)));
        check_end(&cache, 8, None);
        check_end(&cache, -1, None);
        check_end(&EpochCache::default(), 0, None);
    }

    #[test]
    fn an_empty_epoch_is_replaced_by_its_successor() {
        let cache = cache(&[(2, 10), (3, 30), (4, 30), (3, 50)]);
        assert_eq!(cache.starts.len(), 2);
        assert_eq!(cache.latest().unwrap().epoch, LeaderEpoch(4));
    }

    #[test]
    fn truncates_at_both_ends() {
        let mut epochs = cache(&[(2, 10), (4, 30), (7, 60)]);
        assert!(epochs.truncate_from_end(Offset(60)));
        assert_eq!(epochs.latest().unwrap().epoch, LeaderEpoch(4));
        assert!(epochs.truncate_from_start(Offset(35)));
        assert_eq!(epochs, cache(&[(4, 35)]));
        assert!(!epochs.truncate_from_start(Offset(20)));
    }
}
