//! ShareFetch (API key 78). Acknowledges records of a share group, and acquires new ones (KIP-932).

use crate::codec::{RecordSet, message};
use crate::vocabulary::TopicId;

message! {
    /// Acknowledges records, and acquires new ones.
    pub struct ShareFetchRequest, versions 1..=2, flexible 0 {
        group_id: Option<String> = None, 1..;
        member_id: Option<String> = None, 1..;
        /// 0 opens a session, and -1 closes it.
        share_session_epoch: i32 = 0, 1..;
        max_wait_ms: i32 = 0, 1..;
        min_bytes: i32 = 0, 1..;
        max_bytes: i32 = i32::MAX, 1..;
        max_records: i32 = 0, 1..;
        batch_size: i32 = 0, 1..;
        /// 0 completes the last batch, 1 never exceeds `max_records` (KIP-1206).
        share_acquire_mode: i8 = 0, 2..;
        is_renew_ack: bool = false, 2..;
        topics: Vec<ShareTopic> = Vec::new(), 1..;
        forgotten_topics_data: Vec<ForgottenShareTopic> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchRequest`] and of ShareAcknowledge.
    pub struct ShareTopic, versions 1..=2, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 1..;
        partitions: Vec<SharePartition> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchRequest`] and of ShareAcknowledge.
    pub struct SharePartition, versions 1..=2, flexible 0 {
        partition_index: i32 = 0, 1..;
        acknowledgement_batches: Vec<AcknowledgementBatch> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchRequest`] and of ShareAcknowledge.
    pub struct AcknowledgementBatch, versions 1..=2, flexible 0 {
        first_offset: i64 = 0, 1..;
        last_offset: i64 = 0, 1..;
        /// Codes of [`AcknowledgeType`]: one for all offsets, or one for each.
        acknowledge_types: Vec<i8> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchRequest`].
    pub struct ForgottenShareTopic, versions 1..=2, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 1..;
        partitions: Vec<i32> = Vec::new(), 1..;
    }

    /// The response to [`ShareFetchRequest`].
    pub struct ShareFetchResponse, versions 1..=2, flexible 0 {
        throttle_time_ms: i32 = 0, 1..;
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 1..;
        acquisition_lock_timeout_ms: i32 = 0, 1..;
        responses: Vec<ShareFetchedTopic> = Vec::new(), 1..;
        node_endpoints: Vec<ShareNodeEndpoint> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchResponse`].
    pub struct ShareFetchedTopic, versions 1..=2, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 1..;
        partitions: Vec<ShareFetchedPartition> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchResponse`].
    pub struct ShareFetchedPartition, versions 1..=2, flexible 0 {
        partition_index: i32 = 0, 1..;
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 1..;
        acknowledge_error_code: i16 = 0, 1..;
        acknowledge_error_message: Option<String> = None, 1..;
        current_leader: ShareLeader = ShareLeader::default(), 1..;
        records: RecordSet = RecordSet::default(), 1..;
        acquired_records: Vec<AcquiredRecords> = Vec::new(), 1..;
    }

    /// Part of [`ShareFetchResponse`].
    pub struct AcquiredRecords, versions 1..=2, flexible 0 {
        first_offset: i64 = 0, 1..;
        last_offset: i64 = 0, 1..;
        delivery_count: i16 = 0, 1..;
    }

    /// Part of [`ShareFetchResponse`].
    pub struct ShareLeader, versions 1..=2, flexible 0 {
        leader_id: i32 = -1, 1..;
        leader_epoch: i32 = -1, 1..;
    }

    /// Part of [`ShareFetchResponse`].
    pub struct ShareNodeEndpoint, versions 1..=2, flexible 0 {
        node_id: i32 = 0, 1..;
        host: String = String::new(), 1..;
        port: i32 = 0, 1..;
        rack: Option<String> = None, 1..;
    }
}

/// What a member has done with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The offset has no record.
    Gap = 0,
    Accept = 1,
    /// The record is to be delivered again.
    Release = 2,
    /// The record cannot be processed.
    Reject = 3,
    /// The member still works on the record (KIP-1222).
    Renew = 4,
}

impl AcknowledgeType {
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew].into_iter().find(|kind| *kind as i8 == code)
    }
}
