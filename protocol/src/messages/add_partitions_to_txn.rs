//! AddPartitionsToTxn (API key 24). Adds partitions to transactions (KIP-98).
//!
//! Clients use versions 0 to 3, with one transaction. Only brokers use later versions, which have
//! several transactions and can verify partitions without adding them (KIP-890). The tagged
//! field `topic_ids` is varve's own: it has the IDs under which the sender knows the topics.

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Adds partitions to transactions (KIP-98).
    pub struct AddPartitionsToTxnRequest, versions 0..=5, flexible 3 {
        transactions: Vec<AddPartitionsToTxnTransaction> = Vec::new(), 4..;
        v3_and_below_transactional_id: String = String::new(), 0..=3;
        v3_and_below_producer_id: i64 = 0, 0..=3;
        v3_and_below_producer_epoch: i16 = 0, 0..=3;
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic> = Vec::new(), 0..=3;
    }

    /// Part of [`AddPartitionsToTxnRequest`].
    pub struct AddPartitionsToTxnTransaction, versions 0..=5, flexible 3 {
        transactional_id: String = String::new(), 4..;
        producer_id: i64 = 0, 4..;
        producer_epoch: i16 = 0, 4..;
        verify_only: bool = false, 4..;
        topics: Vec<AddPartitionsToTxnTopic> = Vec::new(), 4..;
    } tagged {
        10000 => topic_ids: Vec<TopicId> = Vec::new(), 4..;
    }

    /// Part of [`AddPartitionsToTxnRequest`].
    pub struct AddPartitionsToTxnTopic, versions 0..=5, flexible 3 {
        name: String = String::new(), 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }
}

message! {
    /// The response to [`AddPartitionsToTxnRequest`].
    pub struct AddPartitionsToTxnResponse, versions 0..=5, flexible 3 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 4..;
        results_by_transaction: Vec<AddPartitionsToTxnResult> = Vec::new(), 4..;
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult> = Vec::new(), 0..=3;
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    pub struct AddPartitionsToTxnResult, versions 0..=5, flexible 3 {
        transactional_id: String = String::new(), 4..;
        topic_results: Vec<AddPartitionsToTxnTopicResult> = Vec::new(), 4..;
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    pub struct AddPartitionsToTxnTopicResult, versions 0..=5, flexible 3 {
        name: String = String::new(), 0..;
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult> = Vec::new(), 0..;
    }

    /// Part of [`AddPartitionsToTxnResponse`].
    pub struct AddPartitionsToTxnPartitionResult, versions 0..=5, flexible 3 {
        partition_index: i32 = 0, 0..;
        partition_error_code: i16 = 0, 0..;
    }
}
