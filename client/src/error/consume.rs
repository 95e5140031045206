//! Failures of consuming.

use super::{ConnectError, ErrorContext, RequestError};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;

/// An error of a consumer.
///
/// [`recv`](crate::Consumer::recv) returns an error only if the application has to change something
/// (a position, a permission, a configuration), or if a log is corrupt. Unless the error
/// [is fatal](ConsumeError::is_fatal), the next call returns the records of the other partitions.
///
/// If the consumer recovers by itself, the error is [retriable](ConsumeError::is_retriable), and
/// part of [`Event::Retrying`](crate::Event::Retrying) instead.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The group removed this member: others own its partitions now. It joins again, after
    /// [`FenceReason::PollInterval`] with the next `recv`. Only in
    /// [`Event::Retrying`](crate::Event::Retrying).
    #[error(
        "this member was removed from its group: {reason}{context}; other members own its \
         partitions now and receive the uncommitted records again; call recv to rejoin"
    )]
    Fenced {
        /// The timeout or the response that ended the membership.
        reason: FenceReason,
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// Another member uses the same `group_instance_id`.
    #[error(
        "another member of the group uses the same group_instance_id{context}; give each member \
         its own id"
    )]
    InstanceFenced {
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// There is no committed offset, and `auto_offset_reset` is `Error`.
    #[error("no committed offset{context}; seek, or set auto_offset_reset to Earliest or Latest")]
    NoPosition {
        /// Names the topic and the partition.
        context: Box<ErrorContext>,
    },
    /// The position is outside of the log, and `auto_offset_reset` is `Error`.
    #[error(
        "the position is out of range{context}; seek, or set auto_offset_reset to Earliest or \
         Latest"
    )]
    OffsetOutOfRange {
        /// The partition and the position.
        context: Box<ErrorContext>,
    },
    /// The log was truncated below the position, so some returned records no longer exist.
    /// `auto_offset_reset` is `Error`.
    #[error(
        "the log was truncated below the position, to {diverging_end}{context}, so some consumed \
         records no longer exist; seek to continue"
    )]
    Truncated {
        /// Where the logs diverge; -1 if unknown.
        diverging_end: i64,
        /// The partition and the position.
        context: Box<ErrorContext>,
    },
    /// The topic was deleted and created again, and `auto_offset_reset` is `Error`.
    #[error(
        "the position is not valid because the topic was deleted and created again{context}; seek \
         to continue"
    )]
    TopicRecreated {
        /// Names the topic and the partition.
        context: Box<ErrorContext>,
    },
    /// The name of the topic is not valid. A topic that does not exist yet is no error, but an
    /// [`Event::TopicMissing`](crate::Event::TopicMissing).
    #[error("failed to read the topic: {code:?}{context}; check its name")]
    Topic {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// Names the topic.
        context: Box<ErrorContext>,
    },
    /// The topic has no partition with this number. `recv` continues in the partition only after
    /// [`Consumer::seek`](crate::Consumer::seek).
    #[error(
        "the partition does not exist{context}: the topic has {partition_count} partitions, \
         numbered from 0; assign one of them, or add partitions and seek"
    )]
    PartitionMissing {
        /// The number of partitions that the topic has.
        partition_count: i32,
        /// Names the topic and the partition.
        context: Box<ErrorContext>,
    },
    /// This client may not read the topic or the group.
    #[error("not authorized: {code:?}{context}; grant READ on the topic and on the group")]
    Unauthorised {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// The topic or the group.
        context: Box<ErrorContext>,
    },
    /// A batch is corrupt. All records before it were returned. `recv` continues in its partition
    /// only after [`Consumer::seek`](crate::Consumer::seek).
    #[error(
        "corrupt record batch: {reason}{context}; seek past it, or let an operator repair it: varve why partition names the remedy"
    )]
    Corrupt {
        /// What was found and expected.
        reason: String,
        /// The partition and the position.
        context: Box<ErrorContext>,
    },
    /// The records have a message format from before Kafka 0.11, which only an old Kafka cluster
    /// can hold. `recv` continues in their partition only after
    /// [`Consumer::seek`](crate::Consumer::seek).
    #[error(
        "the records have message format {format}, but this client reads only format 2{context}; seek past them, or copy them to a new topic with Kafka's Java client or MirrorMaker 2"
    )]
    OldFormat {
        /// The magic byte, 0 or 1.
        format: i8,
        /// The partition and the position.
        context: Box<ErrorContext>,
    },
    /// The group rejected this member.
    #[error("the group rejected this member: {code:?}{}{context}; check its configuration against \
             the other members",
            message.as_ref().map(|m| format!(" ({m})")).unwrap_or_default())]
    Group {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
        /// Names the consumer group.
        context: Box<ErrorContext>,
    },
    /// The broker rejected a request, and retrying cannot help.
    #[error("the broker rejected the request: {code:?}{context}; see the broker's log")]
    Rejected {
        /// The error code that the broker returned.
        code: ErrorCode,
        /// Names the topic, partition and broker, as far as they are known.
        context: Box<ErrorContext>,
    },
    /// A request failed.
    #[error("the request failed: {source}{context}; check the connection to the brokers")]
    Transport {
        /// Why the request got no usable response.
        source: Arc<RequestError>,
        /// Names the topic, partition and broker, as far as they are known.
        context: Box<ErrorContext>,
    },
    /// The partition is not assigned to this consumer.
    #[error(
        "the partition is not assigned to this consumer{context}; only seek in and pause assigned \
         partitions"
    )]
    NotAssigned {
        /// Names the topic and the partition.
        context: Box<ErrorContext>,
    },
    /// The consumer was closed.
    #[error("the consumer is closed; build a new one")]
    Closed,
}

/// Why a group has removed a member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FenceReason {
    /// `recv` was not called for longer than `max_poll_interval`.
    PollInterval {
        /// How long ago the last call was.
        since: Duration,
        /// The configured `max_poll_interval`.
        limit: Duration,
    },
    /// The broker received no heartbeat for `session_timeout`, or a rebalance completed without the
    /// member.
    Coordinator(ErrorCode),
}

impl std::fmt::Display for FenceReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FenceReason::PollInterval { since, limit } => write!(
                f,
                "recv was not called for {since:.1?}, longer than max_poll_interval of \
                 {limit:.1?} (process faster, or raise it)"
            ),
            FenceReason::Coordinator(code) => write!(f, "the coordinator returned {code:?}"),
        }
    }
}

impl ConsumeError {
    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ConsumeError::Fenced { reason: FenceReason::Coordinator(code), .. } => Some(*code),
            ConsumeError::InstanceFenced { .. } => Some(ErrorCode::FencedInstanceId),
            ConsumeError::PartitionMissing { .. } => Some(ErrorCode::UnknownTopicOrPartition),
            ConsumeError::OffsetOutOfRange { .. } => Some(ErrorCode::OffsetOutOfRange),
            ConsumeError::Topic { code, .. }
            | ConsumeError::Unauthorised { code, .. }
            | ConsumeError::Group { code, .. }
            | ConsumeError::Rejected { code, .. } => Some(*code),
            ConsumeError::Transport { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Whether the consumer recovers from this by itself. [`recv`](crate::Consumer::recv) never
    /// returns such an error.
    pub fn is_retriable(&self) -> bool {
        match self {
            ConsumeError::Fenced { .. } => true,
            // The cluster may lack brokers for a new topic, for example.
            ConsumeError::Topic { code, .. } => *code != ErrorCode::InvalidTopicException,
            ConsumeError::Rejected { code, .. } => Self::is_transient(*code),
            ConsumeError::Transport { source, .. } => is_recoverable(source),
            _ => false,
        }
    }

    /// Whether a broker may accept the same request later.
    pub(crate) fn is_transient(code: ErrorCode) -> bool {
        code.is_retriable()
            || matches!(code, ErrorCode::UnknownServerError | ErrorCode::BrokerNotAvailable)
    }

    /// Whether [`recv`](crate::Consumer::recv) returns no more records after this.
    pub fn is_fatal(&self) -> bool {
        match self {
            ConsumeError::InstanceFenced { .. }
            | ConsumeError::Closed
            | ConsumeError::Group { .. }
            | ConsumeError::Unauthorised { .. } => true,
            ConsumeError::Transport { source, .. } => source.is_refused(),
            _ => false,
        }
    }

    /// Always false: consuming writes nothing.
    pub fn possibly_written(&self) -> bool {
        false
    }

    /// The context, if the variant has one.
    pub fn context(&self) -> Option<&ErrorContext> {
        match self {
            ConsumeError::Fenced { context, .. }
            | ConsumeError::InstanceFenced { context }
            | ConsumeError::NoPosition { context }
            | ConsumeError::OffsetOutOfRange { context }
            | ConsumeError::Truncated { context, .. }
            | ConsumeError::TopicRecreated { context }
            | ConsumeError::Topic { context, .. }
            | ConsumeError::PartitionMissing { context, .. }
            | ConsumeError::Unauthorised { context, .. }
            | ConsumeError::Corrupt { context, .. }
            | ConsumeError::OldFormat { context, .. }
            | ConsumeError::Group { context, .. }
            | ConsumeError::Rejected { context, .. }
            | ConsumeError::Transport { context, .. }
            | ConsumeError::NotAssigned { context } => Some(context),
            ConsumeError::Closed => None,
        }
    }
}

/// Whether a running consumer may get past a failed request without a change. The client has
/// connected with its configuration before, so a failed handshake is a broker that restarts, a
/// proxy without a broker, or a certificate that will be renewed.
fn is_recoverable(error: &RequestError) -> bool {
    match error {
        RequestError::Connect(
            ConnectError::Tls { .. } | ConnectError::Handshake { code: None, .. },
        ) => true,
        _ => error.is_retriable() || error.code().is_some_and(ConsumeError::is_transient),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(error: impl Into<RequestError>, is_retriable: bool) {
        let source = Arc::new(error.into());
        let error = ConsumeError::Transport { source, context: Box::default() };
        assert_eq!(error.is_retriable(), is_retriable, "{error}");
    }

    #[test]
    fn an_outage_is_no_error_of_recv() {
        let address = || "localhost:9092".to_owned();
        let reason = || "connection reset".to_owned();
        check(ConnectError::unreachable(address(), reason()), true);
        check(ConnectError::Handshake { address: address(), code: None, reason: reason() }, true);
        let rejected = |code| ConnectError::Rejected { what: "the heartbeat", code, message: None };
        check(rejected(ErrorCode::UnknownServerError), true);
        check(rejected(ErrorCode::GroupAuthorizationFailed), false);
        check(RequestError::Closed, false);
    }
}
