//! AlterShareGroupOffsets (API key 91). Sets the start offsets of a share group (KIP-932).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Sets the start offsets of a share group without members.
    pub struct AlterShareGroupOffsetsRequest, versions 0..=0, flexible 0 {
        group_id: String = String::new(), 0..;
        topics: Vec<NewShareOffsets> = Vec::new(), 0..;
    }

    /// Part of [`AlterShareGroupOffsetsRequest`].
    pub struct NewShareOffsets, versions 0..=0, flexible 0 {
        topic_name: String = String::new(), 0..;
        partitions: Vec<NewShareOffset> = Vec::new(), 0..;
    }

    /// Part of [`AlterShareGroupOffsetsRequest`].
    pub struct NewShareOffset, versions 0..=0, flexible 0 {
        partition_index: i32 = 0, 0..;
        start_offset: i64 = 0, 0..;
    }

    /// The response to [`AlterShareGroupOffsetsRequest`].
    pub struct AlterShareGroupOffsetsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        responses: Vec<AlteredShareTopic> = Vec::new(), 0..;
    }

    /// Part of [`AlterShareGroupOffsetsResponse`].
    pub struct AlteredShareTopic, versions 0..=0, flexible 0 {
        topic_name: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        partitions: Vec<AlteredSharePartition> = Vec::new(), 0..;
    }

    /// Part of [`AlterShareGroupOffsetsResponse`].
    pub struct AlteredSharePartition, versions 0..=0, flexible 0 {
        partition_index: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
