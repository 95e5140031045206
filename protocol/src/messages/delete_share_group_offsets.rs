//! DeleteShareGroupOffsets (API key 92). Deletes the state of a share group in topics (KIP-932).

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Deletes the state of a share group without members in some topics.
    pub struct DeleteShareGroupOffsetsRequest, versions 0..=0, flexible 0 {
        group_id: String = String::new(), 0..;
        topics: Vec<ShareTopicName> = Vec::new(), 0..;
    }

    /// Part of [`DeleteShareGroupOffsetsRequest`].
    pub struct ShareTopicName, versions 0..=0, flexible 0 {
        topic_name: String = String::new(), 0..;
    }

    /// The response to [`DeleteShareGroupOffsetsRequest`].
    pub struct DeleteShareGroupOffsetsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        responses: Vec<DeletedShareTopic> = Vec::new(), 0..;
    }

    /// Part of [`DeleteShareGroupOffsetsResponse`].
    pub struct DeletedShareTopic, versions 0..=0, flexible 0 {
        topic_name: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
