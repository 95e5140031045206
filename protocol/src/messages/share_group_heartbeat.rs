//! ShareGroupHeartbeat (API key 76). Keeps a member of a share group alive, and assigns partitions
//! to it (KIP-932).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Keeps a member of a share group alive (KIP-932).
    pub struct ShareGroupHeartbeatRequest, versions 1..=1, flexible 0 {
        group_id: String = String::new(), 0..;
        member_id: String = String::new(), 0..;
        member_epoch: i32 = 0, 0..;
        rack_id: Option<String> = None, 0..;
        subscribed_topic_names: Option<Vec<String>> = None, 0..;
    }
}

message! {
    /// The response to [`ShareGroupHeartbeatRequest`].
    pub struct ShareGroupHeartbeatResponse, versions 1..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        member_id: Option<String> = None, 0..;
        member_epoch: i32 = 0, 0..;
        heartbeat_interval_ms: i32 = 0, 0..;
        assignment: Option<ShareAssignment> = None, 0..;
    }

    /// Part of [`ShareGroupHeartbeatResponse`].
    pub struct ShareAssignment, versions 1..=1, flexible 0 {
        topic_partitions: Vec<ShareTopicPartitions> = Vec::new(), 0..;
    }

    /// Part of [`ShareGroupHeartbeatResponse`].
    pub struct ShareTopicPartitions, versions 1..=1, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }
}
