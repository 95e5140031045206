//! Failures of transactions.

use super::RequestError;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

/// A transaction could not begin or end, or offsets could not be added to it.
///
/// There are three kinds, as in KIP-1050. After a [retriable](Self::is_retriable) error, call the
/// same method again. After an [abortable](Self::is_abortable) one, repeat the work of the
/// transaction in a new one. After a [fatal](Self::is_fatal) one, change the configuration or a
/// permission, or build a new producer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// The producer has no transactional ID.
    #[error(
        "the producer has no transactional id; set one when you build it: transactional_id(ID)"
    )]
    NoTransactionalId,
    /// The previous transaction of the producer has not ended.
    #[error("the producer's previous transaction is still open; commit or abort it first")]
    AlreadyOpen,
    /// The transaction failed. After a failed commit it is aborted already.
    #[error("the transaction failed: {reason}; abort it, and repeat its work in a new one")]
    Failed {
        /// Kafka's code, if a broker gave one.
        code: Option<ErrorCode>,
        /// What failed first.
        reason: String,
    },
    /// No response to the commit arrived within `api_timeout`. The next call of
    /// [`begin`](crate::Producer::begin) completes the commit: if it succeeds, the transaction is
    /// committed.
    #[error(
        "the commit was not confirmed: {reason}; call begin, which completes it, before you decide \
         whether to repeat the work"
    )]
    CommitPending {
        /// What went wrong last.
        reason: String,
    },
    /// Another producer uses the transactional ID, or the cluster has aborted a transaction that
    /// was open for too long.
    #[error(
        "the producer is fenced: {code:?}; another one has the transactional id \
         `{transactional_id}`, or a transaction took longer than transaction.timeout.ms; build a \
         new producer"
    )]
    Fenced {
        /// The transactional ID.
        transactional_id: String,
        /// The error code that the broker returned.
        code: ErrorCode,
    },
    /// The coordinator rejected the request.
    #[error("{what} failed: {code:?}; {}", advice(*code))]
    Rejected {
        /// What was asked.
        what: &'static str,
        /// The error code that the broker returned.
        code: ErrorCode,
    },
    /// The coordinator did not respond.
    #[error("{what} failed: {source}; check the connection to the brokers")]
    Transport {
        /// What was asked.
        what: &'static str,
        /// Why the request got no usable response.
        source: Arc<RequestError>,
    },
    /// The consumer has no group, so it has no offsets to commit.
    #[error("this consumer has no group; pass a group id to Client::consumer")]
    NoGroup,
    /// The consumer also commits outside of transactions.
    #[error(
        "the consumer commits offsets by itself, also when the transaction is aborted; build it \
         with commit(CommitPolicy::Manual)"
    )]
    ConsumerCommits,
}

impl TransactionError {
    /// Kafka's code, if a broker gave one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            TransactionError::Fenced { code, .. } | TransactionError::Rejected { code, .. } => {
                Some(*code)
            }
            TransactionError::Failed { code, .. } => *code,
            TransactionError::Transport { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Whether the same call may succeed later. Call [`begin`](crate::Producer::begin) after a
    /// failed commit.
    pub fn is_retriable(&self) -> bool {
        match self {
            TransactionError::CommitPending { .. } => true,
            TransactionError::Rejected { code, .. } => code.is_retriable(),
            TransactionError::Transport { source, .. } => source.is_retriable(),
            _ => false,
        }
    }

    /// Whether the work of the transaction has to be repeated in a new one.
    pub fn is_abortable(&self) -> bool {
        matches!(self, TransactionError::Failed { .. })
    }

    /// Whether only another producer, another configuration or another permission can help.
    pub fn is_fatal(&self) -> bool {
        !self.is_retriable()
            && !self.is_abortable()
            && !matches!(self, TransactionError::AlreadyOpen)
    }

    /// Whether the transaction may be committed although the call failed.
    pub fn possibly_written(&self) -> bool {
        matches!(self, TransactionError::CommitPending { .. })
    }
}

/// What a user can do about a rejection.
fn advice(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::InvalidTransactionTimeout => {
            "lower transaction.timeout.ms, or raise the broker's transaction.max.timeout.ms"
        }
        ErrorCode::TransactionalIdAuthorizationFailed => {
            "grant this client WRITE on the transactional id"
        }
        ErrorCode::ConcurrentTransactions => {
            "the previous transaction is still completing; check that all brokers run"
        }
        _ => "see the broker's log",
    }
}
