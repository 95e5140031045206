//! UndoOperation (API key 31020, varve's own). Takes back an operation in the history.

use crate::codec::message;
use crate::history::OperationId;

message! {
    /// Takes effect completely or not at all, and can be repeated.
    pub struct UndoOperationRequest, versions 0..=0, flexible 0 {
        id: OperationId = OperationId(0), 0..;
        /// Another name for a deleted topic.
        topic_name: Option<String> = None, 0..;
        /// Deletes the topic that has the name now. That can be undone too.
        replaces_topic: bool = false, 0..;
        validate_only: bool = false, 0..;
    } tagged {
        // The `new_readers` of an earlier response. The undo fails if anybody else would gain access.
        0 => accepted_readers: Vec<String> = Vec::<String>::new(), 0..;
    }

    /// The response to [`UndoOperationRequest`].
    pub struct UndoOperationResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// Whether an earlier request has undone the operation.
        was_undone: bool = false, 0..;
    } tagged {
        // Who may read the returning records, but could not before their removal.
        0 => new_readers: Vec<String> = Vec::<String>::new(), 0..;
    }
}
