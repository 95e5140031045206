//! Failures of acknowledging a record of a share group.

use super::RequestError;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

/// An acknowledgement was not confirmed. The record may be delivered again.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AcknowledgeError {
    /// The lock has expired, the partition has another leader, or the consumer was closed.
    #[error("this member no longer holds the record, so it is delivered again")]
    LockLost,
    /// The broker has returned this error code.
    #[error("the broker rejected the acknowledgement: {0:?}; the record may be delivered again")]
    Rejected(ErrorCode),
    /// The request or its response was lost.
    #[error("the request failed: {0}; the record may be delivered again")]
    Transport(Arc<RequestError>),
}
