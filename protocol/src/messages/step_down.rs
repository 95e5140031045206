//! StepDown (API key 30013, varve's own). Replicas leave the ISR, or hand over their leadership.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, LeaderEpoch, PartitionIndex, TopicId, TopicIdPartition};

message! {
    /// The sender learns the new state of the partitions from the metadata.
    pub struct StepDownRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        /// The sender leaves the ISR, because it could not serve all requests as a leader.
        withdrawals: Vec<PartitionVersion> = Vec::new(), 0..;
        /// The sender leads, and is ready for the handover that is due.
        handovers: Vec<PartitionVersion> = Vec::new(), 0..;
        /// An earlier request with some of these withdrawals may still arrive.
        is_repeated: bool = false, 0..;
    }

    /// The controller changes the partition only if it still has these epochs.
    #[derive(Copy, Eq)]
    pub struct PartitionVersion, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        leader_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        partition_epoch: i32 = -1, 0..;
    }

    /// The response to [`StepDownRequest`].
    pub struct StepDownResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        /// An error code for each withdrawal, and then for each handover.
        results: Vec<i16> = Vec::new(), 0..;
    }
}

impl PartitionVersion {
    #[must_use]
    pub fn name(&self) -> TopicIdPartition {
        TopicIdPartition { topic_id: self.topic_id, partition: self.partition }
    }
}
