//! ConsumerGroupDescribe (API key 69). Describes consumer groups of the protocol of KIP-848.

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Describes consumer groups of the protocol of KIP-848.
    pub struct ConsumerGroupDescribeRequest, versions 0..=1, flexible 0 {
        group_ids: Vec<String> = Vec::new(), 0..;
        include_authorized_operations: bool = false, 0..;
    }
}

message! {
    /// The response to [`ConsumerGroupDescribeRequest`].
    pub struct ConsumerGroupDescribeResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        groups: Vec<DescribedConsumerGroup> = Vec::new(), 0..;
    }

    /// Part of [`ConsumerGroupDescribeResponse`].
    pub struct DescribedConsumerGroup, versions 0..=1, flexible 0 {
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        group_id: String = String::new(), 0..;
        group_state: String = String::new(), 0..;
        group_epoch: i32 = 0, 0..;
        assignment_epoch: i32 = 0, 0..;
        assignor_name: String = String::new(), 0..;
        members: Vec<DescribedConsumerMember> = Vec::new(), 0..;
        authorized_operations: i32 = i32::MIN, 0..;
    }

    /// Part of [`ConsumerGroupDescribeResponse`].
    pub struct DescribedConsumerMember, versions 0..=1, flexible 0 {
        member_id: String = String::new(), 0..;
        instance_id: Option<String> = None, 0..;
        rack_id: Option<String> = None, 0..;
        member_epoch: i32 = 0, 0..;
        client_id: String = String::new(), 0..;
        client_host: String = String::new(), 0..;
        subscribed_topic_names: Vec<String> = Vec::new(), 0..;
        subscribed_topic_regex: Option<String> = None, 0..;
        assignment: DescribedAssignment = DescribedAssignment::default(), 0..;
        target_assignment: DescribedAssignment = DescribedAssignment::default(), 0..;
        member_type: i8 = -1, 1..;
    }

    /// Part of [`ConsumerGroupDescribeResponse`].
    pub struct DescribedAssignment, versions 0..=1, flexible 0 {
        topic_partitions: Vec<DescribedTopicPartitions> = Vec::new(), 0..;
    }

    /// Part of [`ConsumerGroupDescribeResponse`].
    pub struct DescribedTopicPartitions, versions 0..=1, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        topic_name: String = String::new(), 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }
}
