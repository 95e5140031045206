//! ResumeDeadLetters (API key 30009, varve's own). Makes a leader write the dead letters of share groups
//! that no member reads any more.

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// A coordinator repeats it while it has these windows with failed records.
    pub struct ResumeDeadLettersRequest, versions 0..=0, flexible 0 {
        windows: Vec<WindowName> = Vec::new(), 0..;
    }

    /// Part of [`ResumeDeadLettersRequest`].
    pub struct WindowName, versions 0..=0, flexible 0 {
        group_id: String = String::new(), 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
    }

    /// The leader has begun.
    pub struct ResumeDeadLettersResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
    }
}
