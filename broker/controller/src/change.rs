//! Requests to the controller to change the metadata.
//!
//! [`check_item_count`] limits the items of a request. Items are checked one by one and made
//! durable together.

use std::collections::BTreeMap;
use std::fmt::Debug;

use varve_metadata::MetadataImage;
use varve_protocol::codec::EncodeError;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::TopicId;
use varve_replication::quorum::ProposeError;

use super::planning::Planning;

/// The topics, partitions or resources in one request of a client, as in Kafka.
const ITEMS_MAX: usize = 10_000;

/// A request to change the metadata.
pub trait Change: Debug + Send + 'static {
    /// The result, with one item per item of the request and in the same order. Successful items
    /// are durable and published, and their logs are ready.
    type Outcome: Debug + Send + 'static;

    /// Plans the change on the controller.
    ///
    /// # Errors
    /// [`ChangeError`] when the whole request fails. Nothing may be planned then.
    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError>;

    /// Corrects the outcome after this broker failed to create logs. Only for changes that create
    /// partitions.
    fn report_failed_logs(_outcome: &mut Self::Outcome, _failed: &FailedLogs) {}
}

/// Limits the work for one request, because the controller sends no heartbeats while it plans.
///
/// # Errors
/// [`ChangeError::TooManyItems`] above `ITEMS_MAX`, unless the cluster has as many partitions.
pub fn check_item_count(image: &MetadataImage, count: usize) -> Result<(), ChangeError> {
    let count_max = image.partition_count().max(ITEMS_MAX);
    if count > count_max { Err(ChangeError::TooManyItems(count_max)) } else { Ok(()) }
}

/// The topics of which this broker failed to create a log, and why.
pub type FailedLogs = BTreeMap<TopicId, String>;

/// Why the whole request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The metadata log failed and takes no more changes until the broker is restarted.
    #[error("the metadata log failed: {0}; check the disk and restart the broker")]
    StoreFailed(String),
    /// The disk is full. Nothing has changed.
    #[error("failed to change the metadata: the disk is full; free some space and try again")]
    DiskFull,
    #[error("too many metadata changes are pending; nothing was changed, try again")]
    Busy,
    /// The disk became full while the change was made.
    #[error(
        "the disk filled up during the change, which may or may not have taken effect; free some \
         space, check the result, and try again"
    )]
    Uncertain,
    #[error("the broker is shutting down")]
    ShuttingDown,
    /// This broker is not the controller. A change that was pending when it lost that role may
    /// still be applied.
    #[error("no controller has confirmed the change; check that a majority of the voters runs")]
    NotController,
    /// A name or a value does not fit into a record. Nothing has changed.
    #[error("failed to change the metadata: {0}")]
    TooLong(EncodeError),
    #[error("the request has more than {0} items; split it into smaller requests")]
    TooManyItems(usize),
    /// There are no producer ids left.
    #[error("all producer ids have been allocated")]
    ProducerIdsExhausted,
    /// The members of the quorum change one at a time.
    #[error("another change of the voters is in progress; try again")]
    MembershipPending,
    /// Nothing has changed.
    #[error("the cluster has changed while the request was planned; try again")]
    Outdated,
}

impl From<ProposeError> for ChangeError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::NotController,
            ProposeError::Busy => Self::Busy,
            ProposeError::MembershipPending => Self::MembershipPending,
        }
    }
}

impl ChangeError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::StoreFailed(_) | Self::DiskFull => ErrorCode::KafkaStorageError,
            // Clients try it again after a while.
            Self::Busy => ErrorCode::ThrottlingQuotaExceeded,
            Self::Uncertain | Self::MembershipPending => ErrorCode::RequestTimedOut,
            Self::ShuttingDown => ErrorCode::CoordinatorNotAvailable,
            // Clients try both again.
            Self::NotController | Self::Outdated => ErrorCode::NotController,
            Self::TooLong(_) => ErrorCode::InvalidRequest,
            Self::TooManyItems(_) => ErrorCode::PolicyViolation,
            Self::ProducerIdsExhausted => ErrorCode::UnknownServerError,
        }
    }
}
