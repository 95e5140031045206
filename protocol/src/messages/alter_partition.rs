//! AlterPartition (API key 56). A leader asks the controller to change an ISR (KIP-497).
//!
//! Only brokers send this request. In varve, replicas also use it to report their logs for an
//! election, in a tagged field that Kafka does not have.

use crate::codec::message;
use crate::vocabulary::{BrokerEpoch, TopicId};

message! {
    /// Asks the controller to change the ISR of partitions that the sender leads.
    pub struct AlterPartitionRequest, versions 2..=3, flexible 0 {
        broker_id: i32 = 0, 2..;
        broker_epoch: Option<BrokerEpoch> = None, 2..;
        topics: Vec<AlterPartitionTopic> = Vec::new(), 2..;
    }

    /// Part of [`AlterPartitionRequest`].
    pub struct AlterPartitionTopic, versions 2..=3, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 2..;
        partitions: Vec<AlterPartitionData> = Vec::new(), 2..;
    }

    /// Part of [`AlterPartitionRequest`].
    pub struct AlterPartitionData, versions 2..=3, flexible 0 {
        partition_index: i32 = 0, 2..;
        leader_epoch: i32 = 0, 2..;
        new_isr: Vec<i32> = Vec::new(), 2..=2;
        new_isr_with_epochs: Vec<BrokerState> = Vec::new(), 3..;
        leader_recovery_state: i8 = 0, 2..;
        partition_epoch: i32 = 0, 2..;
    } tagged {
        10000 => log: ReplicaLog = ReplicaLog::default(), 2..;
        // varve's own: the leader is ready for the handover that is due. It proposes no ISR.
        10001 => hands_over: bool = false, 2..;
    }

    /// The log of the sender, if `end_offset` is not -1. `state` is 0 if the replica kept running,
    /// 1 if its log is intact, 2 if its end was torn, and 3 if it is damaged.
    pub struct ReplicaLog, versions 2..=3, flexible 0 {
        epoch: i32 = -1, 2..;
        end_offset: i64 = -1, 2..;
        state: i8 = 0, 2..;
        newest_epoch: i32 = -1, 2..;
        waited_ms: i64 = 0, 2..;
    }

    /// Part of [`AlterPartitionRequest`].
    pub struct BrokerState, versions 2..=3, flexible 0 {
        broker_id: i32 = 0, 3..;
        broker_epoch: Option<BrokerEpoch> = None, 3..;
    }
}

message! {
    /// The response to [`AlterPartitionRequest`].
    pub struct AlterPartitionResponse, versions 2..=3, flexible 0 {
        throttle_time_ms: i32 = 0, 2..;
        error_code: i16 = 0, 2..;
        topics: Vec<AlterPartitionTopicResponse> = Vec::new(), 2..;
    }

    /// Part of [`AlterPartitionResponse`].
    pub struct AlterPartitionTopicResponse, versions 2..=3, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 2..;
        partitions: Vec<AlterPartitionResult> = Vec::new(), 2..;
    }

    /// Part of [`AlterPartitionResponse`].
    pub struct AlterPartitionResult, versions 2..=3, flexible 0 {
        partition_index: i32 = 0, 2..;
        error_code: i16 = 0, 2..;
        leader_id: i32 = 0, 2..;
        leader_epoch: i32 = 0, 2..;
        isr: Vec<i32> = Vec::new(), 2..;
        leader_recovery_state: i8 = 0, 2..;
        partition_epoch: i32 = 0, 2..;
    }
}
