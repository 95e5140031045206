//! ShareAcknowledge (API key 79). Acknowledges records of a share group (KIP-932).

use super::share_fetch::{ShareLeader, ShareNodeEndpoint, ShareTopic};
use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Acknowledges records within a share session.
    ///
    /// Kafka does not have `is_rest_unused`. In the last request of a session, it means that the
    /// application has not seen the member's other records, so their delivery does not count.
    pub struct ShareAcknowledgeRequest, versions 1..=2, flexible 0 {
        group_id: Option<String> = None, 1..;
        member_id: Option<String> = None, 1..;
        share_session_epoch: i32 = 0, 1..;
        is_renew_ack: bool = false, 2..;
        topics: Vec<ShareTopic> = Vec::new(), 1..;
    } tagged {
        10000 => is_rest_unused: bool = false, 1..;
    }

    /// The response to [`ShareAcknowledgeRequest`].
    pub struct ShareAcknowledgeResponse, versions 1..=2, flexible 0 {
        throttle_time_ms: i32 = 0, 1..;
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 1..;
        acquisition_lock_timeout_ms: i32 = 0, 2..;
        responses: Vec<AcknowledgedTopic> = Vec::new(), 1..;
        node_endpoints: Vec<ShareNodeEndpoint> = Vec::new(), 1..;
    }

    /// Part of [`ShareAcknowledgeResponse`].
    pub struct AcknowledgedTopic, versions 1..=2, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 1..;
        partitions: Vec<AcknowledgedPartition> = Vec::new(), 1..;
    }

    /// Part of [`ShareAcknowledgeResponse`].
    pub struct AcknowledgedPartition, versions 1..=2, flexible 0 {
        partition_index: i32 = 0, 1..;
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 1..;
        current_leader: ShareLeader = ShareLeader::default(), 1..;
    }
}
