//! Requests to a coordinator: when they are repeated, and what a final error means for the transaction.

use crate::admin::is_target_unavailable;
use crate::clock;
use crate::error::{ConnectError, RequestError, TransactionError};
use crate::net::{Cluster, Connection, Target};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::wire::Request;

/// The first wait before a request is repeated. Most often, the previous transaction is completing, which takes a few
/// milliseconds.
const FIRST_BACKOFF: Duration = Duration::from_millis(10);

/// A request that is repeated until it has a final response, or until `api_timeout` has passed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) cluster: &'a Cluster,
    /// For error messages.
    pub(super) what: &'static str,
    pub(super) target: Target<'a>,
}

impl Call<'_> {
    /// Sends the request. `read` returns the error code of a response, if it has one.
    pub(super) async fn send<R: Request, T>(
        &self,
        build: impl Fn(i16) -> R + Sync,
        read: impl Fn(R::Response, &Connection) -> Result<T, ErrorCode>,
    ) -> Result<T, CallError> {
        let config = self.cluster.config();
        let deadline = clock::now() + config.api_timeout;
        let mut backoff = Backoff::new(FIRST_BACKOFF, config.retry_backoff_max);
        let mut possibly_done = false;
        loop {
            let cause = match self.cluster.ask(self.target, &build, deadline).await {
                Ok((response, connection, _)) => match read(response, &connection) {
                    Ok(response) => return Ok(response),
                    Err(code) => Cause::Rejected(code),
                },
                Err(error) => {
                    possibly_done |= error.possibly_written();
                    Cause::Failed(Arc::new(error))
                }
            };
            let wait = backoff.next(self.cluster.jitter());
            let is_final = cause.failure() != Failure::Unavailable;
            if is_final || clock::now() + wait >= deadline {
                return Err(CallError { what: self.what, cause, possibly_done });
            }
            tokio::time::sleep(wait).await;
            if cause.may_have_moved() {
                self.cluster.forget(self.target);
            }
        }
    }
}

/// A call has failed.
#[derive(Debug, Clone)]
pub(in crate::producer) struct CallError {
    what: &'static str,
    cause: Cause,
    /// An attempt without a response may have taken effect.
    possibly_done: bool,
}

#[derive(Debug, Clone)]
enum Cause {
    Rejected(ErrorCode),
    Failed(Arc<RequestError>),
}

/// What an error means for the producer (KIP-1050).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The same request may succeed later.
    Unavailable,
    /// The transaction can only be aborted.
    Abortable,
    /// The producer cannot continue, because another one has its transactional ID.
    Fenced,
    /// The producer cannot continue.
    Fatal,
}

impl Failure {
    fn of(code: ErrorCode) -> Self {
        match code {
            code if code.is_retriable() => Failure::Unavailable,
            ErrorCode::InvalidProducerEpoch | ErrorCode::ProducerFenced => Failure::Fenced,
            ErrorCode::TransactionalIdAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::InvalidTransactionTimeout
            | ErrorCode::UnsupportedVersion => Failure::Fatal,
            _ => Failure::Abortable,
        }
    }
}

impl Cause {
    fn code(&self) -> Option<ErrorCode> {
        match self {
            Cause::Rejected(code) => Some(*code),
            Cause::Failed(error) => error.code(),
        }
    }

    fn failure(&self) -> Failure {
        match (self.code(), self) {
            (Some(code), _) => Failure::of(code),
            (None, Cause::Failed(error)) if error.is_retriable() => Failure::Unavailable,
            _ => Failure::Fatal,
        }
    }

    /// Whether another broker may be the coordinator.
    fn may_have_moved(&self) -> bool {
        match self {
            Cause::Rejected(code) => is_target_unavailable(code.code()),
            Cause::Failed(_) => true,
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Cause::Rejected(code) => write!(f, "{} failed: {code:?} ({code})", self.what),
            Cause::Failed(error) => write!(f, "{} failed: {error}", self.what),
        }
    }
}

impl CallError {
    pub(super) fn code(&self) -> Option<ErrorCode> {
        self.cause.code()
    }

    pub(super) fn failure(&self) -> Failure {
        self.cause.failure()
    }

    /// Whether the request had no effect, and will have none.
    pub(super) fn is_surely_undone(&self) -> bool {
        !self.possibly_done && self.failure() != Failure::Unavailable
    }

    pub(super) fn into_transaction_error(self, transactional_id: &str) -> TransactionError {
        if self.failure() == Failure::Abortable {
            return TransactionError::Failed { code: self.code(), reason: self.to_string() };
        }
        self.into_fatal_error(transactional_id)
    }

    /// The error of a producer that cannot repeat the transaction.
    pub(super) fn into_fatal_error(self, transactional_id: &str) -> TransactionError {
        let what = self.what;
        let transactional_id = transactional_id.to_owned();
        match (self.failure(), self.cause) {
            (Failure::Fenced, cause) => {
                let code = cause.code().unwrap_or(ErrorCode::ProducerFenced);
                TransactionError::Fenced { transactional_id, code }
            }
            (_, Cause::Rejected(code)) => TransactionError::Rejected { what, code },
            (_, Cause::Failed(source)) => TransactionError::Transport { what, source },
        }
    }
}

impl From<CallError> for ConnectError {
    fn from(error: CallError) -> Self {
        let what = error.what;
        match error.cause {
            Cause::Rejected(code) => ConnectError::Rejected { what, code, message: None },
            Cause::Failed(source) => ConnectError::Setup { what, source },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(cause: Cause, possibly_done: bool) -> CallError {
        CallError { what: "ending the transaction", cause, possibly_done }
    }

    fn rejected(code: ErrorCode) -> CallError {
        error(Cause::Rejected(code), false)
    }

    #[test]
    fn errors_are_retriable_abortable_or_fatal() {
        let kinds = |code| {
            let error = rejected(code).into_transaction_error("billing-1");
            (error.is_retriable(), error.is_abortable(), error.is_fatal())
        };
        for code in [ErrorCode::ConcurrentTransactions, ErrorCode::NotCoordinator] {
            assert_eq!(kinds(code), (true, false, false), "{code:?}");
        }
        for code in [ErrorCode::TransactionAbortable, ErrorCode::InvalidTxnState] {
            assert_eq!(kinds(code), (false, true, false), "{code:?}");
        }
        for code in [
            ErrorCode::ProducerFenced,
            ErrorCode::InvalidProducerEpoch,
            ErrorCode::TransactionalIdAuthorizationFailed,
        ] {
            assert_eq!(kinds(code), (false, false, true), "{code:?}");
        }
    }

    #[test]
    fn only_a_final_rejection_rules_out_an_effect() {
        assert!(rejected(ErrorCode::InvalidTxnState).is_surely_undone());
        assert!(!rejected(ErrorCode::ConcurrentTransactions).is_surely_undone());
        assert!(!error(Cause::Rejected(ErrorCode::ProducerFenced), true).is_surely_undone());
        let timeout = Duration::from_secs(30);
        let address = "localhost:9092".to_owned();
        let api = "EndTxn".to_owned();
        let late = RequestError::TimedOut { address, api, timeout };
        assert!(!error(Cause::Failed(Arc::new(late)), false).is_surely_undone());
    }
}
