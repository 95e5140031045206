//! DescribeShareGroupOffsets (API key 90). Returns the start offsets and the lag of share groups
//! (KIP-932, KIP-1226).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Returns the start offsets of share groups.
    pub struct DescribeShareGroupOffsetsRequest, versions 0..=1, flexible 0 {
        groups: Vec<RequestedShareGroup> = Vec::new(), 0..;
    }

    /// Part of [`DescribeShareGroupOffsetsRequest`].
    pub struct RequestedShareGroup, versions 0..=1, flexible 0 {
        group_id: String = String::new(), 0..;
        /// Null requests all.
        topics: Option<Vec<RequestedShareTopic>> = None, 0..;
    }

    /// Part of [`DescribeShareGroupOffsetsRequest`].
    pub struct RequestedShareTopic, versions 0..=1, flexible 0 {
        topic_name: String = String::new(), 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }

    /// The response to [`DescribeShareGroupOffsetsRequest`].
    pub struct DescribeShareGroupOffsetsResponse, versions 0..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        groups: Vec<ShareGroupOffsets> = Vec::new(), 0..;
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    pub struct ShareGroupOffsets, versions 0..=1, flexible 0 {
        group_id: String = String::new(), 0..;
        topics: Vec<ShareTopicOffsets> = Vec::new(), 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    pub struct ShareTopicOffsets, versions 0..=1, flexible 0 {
        topic_name: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        partitions: Vec<SharePartitionOffset> = Vec::new(), 0..;
    }

    /// Part of [`DescribeShareGroupOffsetsResponse`].
    pub struct SharePartitionOffset, versions 0..=1, flexible 0 {
        partition_index: i32 = 0, 0..;
        start_offset: i64 = -1, 0..;
        leader_epoch: i32 = 0, 0..;
        lag: i64 = -1, 1..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
