//! ReportLogs (API key 30012, varve's own). Replicas describe their logs to the controller, for elections
//! without an in-sync replica. They learn the results from the metadata.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, LeaderEpoch, Offset, PartitionIndex, TopicId};

message! {
    /// The controller keeps the reports only in memory.
    pub struct ReportLogsRequest, versions 0..=0, flexible 0 {
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        logs: Vec<DescribedLog> = Vec::new(), 0..;
    }

    /// Part of [`ReportLogsRequest`].
    pub struct DescribedLog, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        /// The leader epoch in the sender's metadata.
        leader_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        /// The epoch and the offset by which an election ranks the log.
        end_epoch: Option<LeaderEpoch> = None, 0..;
        end_offset: Offset = Offset(0), 0..;
        /// 0: kept running, 1: intact, 2: torn end, 3: damaged, 4: unreadable end.
        state: i8 = 0, 0..;
        /// The highest leader epoch in the log.
        newest_epoch: LeaderEpoch = LeaderEpoch(-1), 0..;
        /// How long the replica has been without a leader.
        waited_ms: i64 = 0, 0..;
    }

    /// The response to [`ReportLogsRequest`].
    pub struct ReportLogsResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
    }
}
