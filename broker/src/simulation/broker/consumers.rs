//! Consumer requests to the partition leader.

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};
use varve_storage::AbortedTransaction;

use super::super::leading;
use super::super::view::ReplicaView;
use super::SimulatedBroker;
use crate::shard::ReplicaRole;

/// The response to a consumer.
#[derive(Clone, Debug)]
pub struct FetchedRecords {
    /// Whole batches. Empty at the end of the log.
    pub records: Bytes,
    /// The current state of the replica.
    pub replica: ReplicaView,
}

/// The response to a `read_committed` consumer.
#[derive(Clone, Debug, Default)]
pub struct StableRecords {
    /// Whole batches below the last stable offset. Empty if there are none.
    pub records: Bytes,
    /// The aborted transactions among them, by their first offset. The consumer must skip their
    /// records.
    pub aborted: Vec<AbortedTransaction>,
}

impl SimulatedBroker {
    /// Returns the replica of a partition that this broker leads. `epoch` is the leader epoch known
    /// to the client. −1 accepts any epoch.
    ///
    /// # Errors
    /// The error code for the client.
    pub fn led(&self, tp: &TopicIdPartition, epoch: i32) -> Result<ReplicaView, ErrorCode> {
        let not_leader = ErrorCode::NotLeaderOrFollower;
        let replica = self.replica(tp).filter(|_| self.is_serving()).ok_or(not_leader)?;
        if replica.role.name != ReplicaRole::Leader {
            return Err(not_leader);
        }
        match epoch {
            ..0 => Ok(replica),
            epoch if epoch < replica.role.leader_epoch.0 => Err(ErrorCode::FencedLeaderEpoch),
            epoch if epoch > replica.role.leader_epoch.0 => Err(ErrorCode::UnknownLeaderEpoch),
            _ => Ok(replica),
        }
    }

    /// Returns records for a consumer that knows this leader epoch.
    ///
    /// # Errors
    /// Same as [`Self::led`], or OFFSET_OUT_OF_RANGE.
    pub fn serve(
        &self,
        tp: &TopicIdPartition,
        epoch: i32,
        from: Offset,
        bytes_max: usize,
    ) -> Result<FetchedRecords, ErrorCode> {
        let replica = self.led(tp, epoch)?;
        let at = &replica.positions;
        if from < at.log_start || from > at.log_end {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let mut records = Bytes::new();
        if bytes_max > 0 && from < at.high_watermark {
            let read = self.fetch(tp, from, bytes_max);
            (records, _) = read.ok_or(ErrorCode::KafkaStorageError)?;
        }
        Ok(FetchedRecords { records, replica })
    }

    /// Returns records for a `read_committed` consumer. `None` if this broker does not lead the
    /// partition, or cannot read there.
    #[must_use]
    pub fn fetch_stable(
        &self,
        tp: &TopicIdPartition,
        from: Offset,
        bytes_max: usize,
    ) -> Option<StableRecords> {
        let shard = self.shard.as_ref().filter(|_| self.is_serving())?;
        shard.with(|core| {
            let partition = core.partition(tp).filter(|partition| partition.leader().is_some())?;
            let last_stable = partition.positions().last_stable;
            if from >= last_stable {
                return Some(StableRecords::default());
            }
            let reader = core.reader(tp)?;
            let records = leading::read(&reader, from, bytes_max, last_stable, true).ok()?;
            let last = Batches::new(records.clone()).filter_map(Result::ok).last();
            let next = last.map_or(from, |batch| batch.header().next_offset());
            let aborted = reader.aborted_transactions(from, next).ok()?;
            Some(StableRecords { records, aborted })
        })
    }

    /// Returns the end offset of an epoch, for a consumer that knows the leader epoch `current`
    /// (KIP-320).
    ///
    /// # Errors
    /// Same as [`Self::led`].
    pub fn epoch_end_for(
        &self,
        tp: &TopicIdPartition,
        current: i32,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), ErrorCode> {
        let replica = self.led(tp, current)?;
        if epoch == replica.role.leader_epoch {
            // The end of the current epoch is the high watermark, where consumers stop reading. It
            // is never before the start of the epoch.
            return Ok((epoch, replica.positions.high_watermark.max(replica.role.epoch_start)));
        }
        Ok(self.epoch_end(tp, epoch).unwrap_or((LeaderEpoch(-1), Offset(-1))))
    }
}
