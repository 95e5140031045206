//! DeleteTopics (API key 20). Deletes topics.

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Deletes topics with all their records.
    pub struct DeleteTopicsRequest, versions 1..=6, flexible 4 {
        topics: Vec<DeleteTopicState> = Vec::new(), 6..;
        topic_names: Vec<String> = Vec::new(), 1..=5;
        timeout_ms: i32 = 0, 1..;
    }

    /// Part of [`DeleteTopicsRequest`].
    pub struct DeleteTopicState, versions 1..=6, flexible 4 {
        name: Option<String> = None, 6..;
        topic_id: TopicId = TopicId::ZERO, 6..;
    }
}

message! {
    /// The response to [`DeleteTopicsRequest`].
    pub struct DeleteTopicsResponse, versions 1..=6, flexible 4 {
        throttle_time_ms: i32 = 0, 1..;
        responses: Vec<DeletableTopicResult> = Vec::new(), 1..;
    }

    /// Part of [`DeleteTopicsResponse`].
    pub struct DeletableTopicResult, versions 1..=6, flexible 4 {
        name: Option<String> = Some(Default::default()), 1..;
        topic_id: TopicId = TopicId::ZERO, 6..;
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 5..;
    }
}
