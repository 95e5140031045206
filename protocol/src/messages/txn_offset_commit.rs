//! TxnOffsetCommit (API key 28). Commits the offsets of a group as part of a transaction (KIP-98).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Commits the offsets of a group as part of a transaction (KIP-98).
    pub struct TxnOffsetCommitRequest, versions 0..=6, flexible 3 {
        transactional_id: String = String::new(), 0..;
        group_id: String = String::new(), 0..;
        producer_id: i64 = 0, 0..;
        producer_epoch: i16 = 0, 0..;
        generation_id: i32 = -1, 3..;
        member_id: String = String::new(), 3..;
        group_instance_id: Option<String> = None, 3..;
        topics: Vec<TxnOffsetCommitRequestTopic> = Vec::new(), 0..;
    }

    /// Part of [`TxnOffsetCommitRequest`].
    pub struct TxnOffsetCommitRequestTopic, versions 0..=6, flexible 3 {
        name: String = String::new(), 0..=5;
        topic_id: TopicId = TopicId::ZERO, 6..;
        partitions: Vec<TxnOffsetCommitRequestPartition> = Vec::new(), 0..;
    }

    /// Part of [`TxnOffsetCommitRequest`].
    pub struct TxnOffsetCommitRequestPartition, versions 0..=6, flexible 3 {
        partition_index: i32 = 0, 0..;
        committed_offset: i64 = 0, 0..;
        committed_leader_epoch: i32 = -1, 2..;
        committed_metadata: Option<String> = Some(Default::default()), 0..;
    }
}

message! {
    /// The response to [`TxnOffsetCommitRequest`].
    pub struct TxnOffsetCommitResponse, versions 0..=6, flexible 3 {
        throttle_time_ms: i32 = 0, 0..;
        topics: Vec<TxnOffsetCommitResponseTopic> = Vec::new(), 0..;
    }

    /// Part of [`TxnOffsetCommitResponse`].
    pub struct TxnOffsetCommitResponseTopic, versions 0..=6, flexible 3 {
        name: String = String::new(), 0..=5;
        topic_id: TopicId = TopicId::ZERO, 6..;
        partitions: Vec<TxnOffsetCommitResponsePartition> = Vec::new(), 0..;
    }

    /// Part of [`TxnOffsetCommitResponse`].
    pub struct TxnOffsetCommitResponsePartition, versions 0..=6, flexible 3 {
        partition_index: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
    }
}
