//! Why a backup was not written, read or restored.

use varve_controller::{ChangeError, RestoreError};
use varve_protocol::condition::Condition;
use varve_protocol::error_code::ErrorCode;
use varve_tier::backups::{ChoiceError, OwnerError};
use varve_tier::{BucketError, RemoteError};

#[derive(Clone, Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(
        "the cluster has no bucket; set remote.storage.url, or name that of another cluster with --url to read or restore it"
    )]
    NoBucket,
    #[error(
        "the ACLs in the backup would lock out clients without a login, such as this one; restore into a cluster with \
         logins (varve security init, or varve dev --secure)"
    )]
    LocksOut,
    /// The request cannot succeed as it is.
    #[error("{0}")]
    Refused(String),
    #[error(
        "failed to read the offsets of groups: {0}; put the object back, choose an older backup, or restore with \
         --ignore-damaged-offsets"
    )]
    DamagedOffsets(String),
    #[error("the backup timed out{}", .0.iter().map(|failure| format!("; the controller {failure}")).collect::<String>())]
    NotWritten(Vec<Condition>),
    /// The result of a restore, which several requests share.
    #[error("{1}")]
    Failed(ErrorCode, String),
    #[error("the bucket is slow, or does not respond; try again")]
    TimedOut,
    /// A client that repeats the request loses no work.
    #[error(transparent)]
    Interrupted(RemoteError),
    #[error(
        "cluster {0} still uses the bucket, and would lose records; to restore beside it, name an empty bucket or \
         prefix with --to, or else stop that cluster first"
    )]
    InUse(String),
}

impl BackupError {
    pub(super) fn of_repeatable(error: RemoteError) -> Self {
        if error.may_pass() { Self::Interrupted(error) } else { Self::Remote(error) }
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Change(error) => error.code(),
            Self::Failed(code, _) => *code,
            Self::Restore(RestoreError::Topic(error)) => error.code(),
            Self::TimedOut | Self::NotWritten(_) | Self::Interrupted(_) => {
                ErrorCode::RequestTimedOut
            }
            Self::DamagedOffsets(_) | Self::Choice(ChoiceError::Damaged { .. }) => {
                ErrorCode::CorruptMessage
            }
            Self::Remote(error)
            | Self::Choice(ChoiceError::Remote(error))
            | Self::Owner(OwnerError::Remote(error)) => match error {
                RemoteError::NeedsMigration(_) => ErrorCode::InvalidRequest,
                _ if error.is_damage() => ErrorCode::CorruptMessage,
                _ if error.is(&BucketError::TimedOut) => ErrorCode::RequestTimedOut,
                _ => ErrorCode::KafkaStorageError,
            },
            Self::Owner(_)
            | Self::Choice(_)
            | Self::Restore(_)
            | Self::NoBucket
            | Self::LocksOut
            | Self::InUse(_)
            | Self::Refused(_) => ErrorCode::InvalidRequest,
        }
    }
}
