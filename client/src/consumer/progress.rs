//! The assignment of a consumer, its positions and its committed offsets.

use super::Consumer;
use crate::record::{PartitionBounds, TopicPartition};
use crate::stats::ConsumerStats;
use std::collections::BTreeMap;

impl Consumer {
    /// Returns the counters of this consumer.
    pub fn stats(&self) -> ConsumerStats {
        self.shared.state.lock().stats()
    }

    /// The partitions that this consumer reads at present.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.shared.state.lock().assigned()
    }

    /// The offset of the next record that will be returned; `None` while it is unknown, or if the
    /// partition is not assigned.
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        let state = self.shared.state.lock();
        state.partitions.get(partition).map(|known| known.consumed).filter(|offset| *offset >= 0)
    }

    /// The offset committed by this consumer, or found at assignment.
    pub fn committed(&self, partition: &TopicPartition) -> Option<i64> {
        self.shared.state.lock().partitions.get(partition)?.committed
    }

    /// The number of records between the position and the high watermark of each partition, as of
    /// the last responses.
    pub fn lag(&self) -> BTreeMap<TopicPartition, i64> {
        let state = self.shared.state.lock();
        state
            .partitions
            .iter()
            .filter(|(_, partition)| partition.consumed >= 0 && partition.high_watermark >= 0)
            .map(|(at, partition)| {
                (at.clone(), (partition.high_watermark - partition.consumed).max(0))
            })
            .collect()
    }

    /// The high watermark of a partition, as of the last response.
    pub fn high_watermark(&self, partition: &TopicPartition) -> Option<i64> {
        let state = self.shared.state.lock();
        state
            .partitions
            .get(partition)
            .map(|known| known.high_watermark)
            .filter(|offset| *offset >= 0)
    }

    /// The first and last offsets of a partition, as of the last response.
    pub fn bounds(&self, partition: &TopicPartition) -> Option<PartitionBounds> {
        let state = self.shared.state.lock();
        let known = state.partitions.get(partition).filter(|known| known.high_watermark >= 0)?;
        Some(PartitionBounds {
            log_start: known.log_start,
            last_stable: known.last_stable,
            high_watermark: known.high_watermark,
        })
    }
}
