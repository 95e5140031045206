//! ConsumerGroupHeartbeat (API key 68). Keeps a member of a consumer group alive, and assigns
//! partitions to it (KIP-848).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Keeps a member of a consumer group alive (KIP-848).
    pub struct ConsumerGroupHeartbeatRequest, versions 0..=1, flexible 0 {
        group_id: String = String::new(), 0..;
        member_id: String = String::new(), 0..;
        member_epoch: i32 = 0, 0..;
        instance_id: Option<String> = None, 0..;
        rack_id: Option<String> = None, 0..;
        rebalance_timeout_ms: i32 = -1, 0..;
        subscribed_topic_names: Option<Vec<String>> = None, 0..;
        subscribed_topic_regex: Option<String> = None, 1..;
        server_assignor: Option<String> = None, 0..;
        topic_partitions: Option<Vec<ConsumerTopicPartitions>> = None, 0..;
    }

    /// Part of [`ConsumerGroupHeartbeatRequest`] and [`ConsumerGroupHeartbeatResponse`].
    pub struct ConsumerTopicPartitions, versions 0..=1, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }
}

message! {
    /// The response to [`ConsumerGroupHeartbeatRequest`].
    pub struct ConsumerGroupHeartbeatResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        member_id: Option<String> = None, 0..;
        member_epoch: i32 = 0, 0..;
        heartbeat_interval_ms: i32 = 0, 0..;
        assignment: Option<ConsumerAssignment> = None, 0..;
    }

    /// Part of [`ConsumerGroupHeartbeatResponse`].
    pub struct ConsumerAssignment, versions 0..=1, flexible 0 {
        topic_partitions: Vec<ConsumerTopicPartitions> = Vec::new(), 0..;
    }
}
