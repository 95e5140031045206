//! AppendDeadLetters (API key 30008, varve's own). Writes records of a share group to its dead-letter
//! topic (KIP-1191).

use bytes::Bytes;

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Asks the leader of a partition of the dead-letter topic.
    pub struct AppendDeadLettersRequest, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        /// One batch.
        batch: Bytes = Bytes::default(), 0..;
    }

    /// Without an error, all in-sync replicas have the batch.
    pub struct AppendDeadLettersResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
    }
}
