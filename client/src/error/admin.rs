//! Failures of administrative calls.

use super::{ErrorContext, RequestError};
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

/// An administrative call failed, as a whole or for one of its subjects.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The broker rejected.
    #[error("{what} failed: {code:?}{}{context}{}",
            message.as_ref().map(|m| format!(" ({m})")).unwrap_or_default(),
            advice(*code).or(message.is_none().then_some("see the broker's log"))
                .map(|advice| format!("; {advice}")).unwrap_or_default())]
    Rejected {
        /// What was asked.
        what: &'static str,
        /// The error code that the broker returned.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
        /// The topic, partition, group or broker of the call.
        context: Box<ErrorContext>,
    },
    /// No response arrived. The request may still have taken effect.
    #[error(
        "{what} failed: {source}{context}{}",
        if source.code().is_some() { "" } else { "; check the connection, and whether the request took effect before you retry" }
    )]
    Transport {
        /// What was asked.
        what: &'static str,
        /// Why the request got no usable response.
        source: Arc<RequestError>,
        /// The topic, partition, group or broker of the call.
        context: Box<ErrorContext>,
    },
    /// The argument cannot be right.
    #[error("{what} failed: {reason}; correct the argument")]
    Argument {
        /// What was asked.
        what: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// The response does not contain the requested data.
    #[error("{what} failed: the response does not contain {subject}; please report this as a bug")]
    Missing {
        /// What was asked.
        what: &'static str,
        /// What is missing.
        subject: String,
    },
}

impl AdminError {
    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            AdminError::Rejected { code, .. } => Some(*code),
            AdminError::Transport { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            AdminError::Rejected { code, .. } => code.is_retriable(),
            AdminError::Transport { source, .. } => source.is_retriable(),
            _ => false,
        }
    }

    /// Whether only another argument, or a change of the cluster, can help.
    pub fn is_fatal(&self) -> bool {
        !self.is_retriable()
    }

    /// Whether the change may have taken effect although no response arrived.
    pub fn possibly_written(&self) -> bool {
        matches!(self, AdminError::Transport { source, .. } if source.possibly_written())
    }

    /// The context, if the variant has one.
    pub fn context(&self) -> Option<&ErrorContext> {
        match self {
            AdminError::Rejected { context, .. } | AdminError::Transport { context, .. } => {
                Some(context)
            }
            _ => None,
        }
    }
}

/// What a user can do about a rejection.
fn advice(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::TopicAlreadyExists => "choose another name, or use the existing topic",
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => "check the topic's name",
        ErrorCode::InvalidReplicationFactor => "choose another number of replicas",
        ErrorCode::InvalidPartitions => "the number of partitions can only increase",
        ErrorCode::InvalidTopicException => {
            "topic names are 1 to 249 letters, digits, dots, _ and -"
        }
        ErrorCode::InvalidConfig => "check the name and the value of each setting",
        ErrorCode::NonEmptyGroup => "stop the group's members first",
        ErrorCode::GroupIdNotFound => "check the group's name",
        ErrorCode::UnknownMemberId => {
            "stop the group's members first, since offsets of an active group cannot be changed"
        }
        ErrorCode::OffsetOutOfRange => "use an offset from the log start to the high watermark",
        ErrorCode::TransactionalIdNotFound => "check the transactional id",
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed => "ask an administrator for this right",
        ErrorCode::ConcurrentTransactions => "retry",
        ErrorCode::NotController | ErrorCode::NotLeaderOrFollower | ErrorCode::NotCoordinator => {
            "retry"
        }
        _ => return None,
    })
}
