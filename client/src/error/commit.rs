//! Failures of committing offsets.

use super::{ErrorContext, RequestError};
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

/// Offsets could not be committed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The consumer has no group, so there is nowhere to commit to.
    #[error("this consumer has no group; pass a group id to Client::consumer")]
    NoGroup,
    /// The member is no longer part of the group; others own its partitions.
    #[error(
        "this member is no longer part of the group: {code:?}{context}; the new owners of its \
         partitions receive the records since the last commit again"
    )]
    Fenced {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// The group is in the middle of a rebalance.
    #[error("the group is rebalancing{context}; commit again after recv returns")]
    Rebalancing {
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// The coordinator rejected.
    #[error("the coordinator rejected the commit: {code:?}{context}; see the broker's log")]
    Rejected {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// The group, and the partition if the rejection is about one.
        context: Box<ErrorContext>,
    },
    /// No response arrived; the offsets may have been committed.
    #[error(
        "the commit request failed: {source}{context}; the offsets may have been committed, and \
         it is safe to commit again"
    )]
    Transport {
        /// Why the request got no usable response.
        source: Arc<RequestError>,
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// The consumer was closed.
    #[error("the consumer is closed; build a new one")]
    Closed,
}

impl CommitError {
    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            CommitError::Fenced { code, .. } | CommitError::Rejected { code, .. } => Some(*code),
            CommitError::Rebalancing { .. } => Some(ErrorCode::RebalanceInProgress),
            CommitError::Transport { source, .. } => source.code(),
            CommitError::NoGroup | CommitError::Closed => None,
        }
    }

    /// Whether committing again may succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            CommitError::Rebalancing { .. } => true,
            CommitError::Rejected { code, .. } => code.is_retriable(),
            CommitError::Transport { source, .. } => source.is_retriable(),
            CommitError::NoGroup | CommitError::Fenced { .. } | CommitError::Closed => false,
        }
    }

    /// Whether this consumer can commit nothing any more.
    pub fn is_fatal(&self) -> bool {
        matches!(self, CommitError::NoGroup | CommitError::Closed)
    }

    /// Whether the offsets may have been committed although no response arrived.
    pub fn possibly_written(&self) -> bool {
        matches!(self, CommitError::Transport { source, .. } if source.possibly_written())
    }

    /// The context, if the variant has one.
    pub fn context(&self) -> Option<&ErrorContext> {
        match self {
            CommitError::Fenced { context, .. }
            | CommitError::Rebalancing { context }
            | CommitError::Rejected { context, .. }
            | CommitError::Transport { context, .. } => Some(context),
            CommitError::NoGroup | CommitError::Closed => None,
        }
    }
}
