//! How an administrative call finds its broker, and when it is repeated.

use super::Admin;
use crate::clock;
use crate::error::{AdminError, ErrorContext, RequestError};
use crate::net::{Connection, ErasedRequest, ErasedResponse, Target};
use std::collections::BTreeSet;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::wire::Request;

/// The request that a response belongs to.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(super) connection: Arc<Connection>,
    pub(super) version: i16,
    /// Whether an earlier attempt got no response, and may have taken effect.
    pub(super) is_repeated: bool,
}

impl Attempt {
    /// The result of a change. `done` is the error that a broker returns if the change was made
    /// before. After an earlier attempt without a response it means success, because most likely
    /// that attempt has made it.
    pub(super) fn change_result(
        &self,
        result: Result<(), AdminError>,
        done: ErrorCode,
    ) -> Result<(), AdminError> {
        match result {
            Err(error) if self.is_repeated && error.code() == Some(done) => Ok(()),
            result => result,
        }
    }
}

/// What a response means for the call.
#[derive(Debug)]
pub(crate) enum ResponseOutcome<T> {
    /// The call ends with this result.
    Done(T),
    /// The broker is the wrong one, or cannot serve the request now. The call is repeated, and
    /// returns this error after the timeout.
    Retry(AdminError),
}

/// Whether a request is sent again after an attempt without a response, which may have taken
/// effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repetition {
    Allowed,
    /// The call fails instead, because the request could change something that was made since.
    Forbidden,
}

type OnResponse<'a> =
    dyn FnMut(ErasedResponse, &Attempt) -> Result<ResponseOutcome<()>, AdminError> + Send + 'a;

impl Admin {
    /// Sends a request to `target` until `on_response` accepts the response, or `api_timeout` has
    /// passed. A request that changes something must not have the target [`Target::Any`], and
    /// `on_response` must expect that an earlier attempt has made the change: see
    /// [`Attempt::change_result`].
    pub(crate) async fn call<R, T: Send>(
        &self,
        what: &'static str,
        target: Target<'_>,
        build: impl Fn(i16) -> R + Sync,
        on_response: impl FnMut(R::Response, &Attempt) -> Result<ResponseOutcome<T>, AdminError> + Send,
    ) -> Result<T, AdminError>
    where
        R: Request,
    {
        self.call_with(Repetition::Allowed, what, target, build, on_response).await
    }

    /// As [`call`](Self::call).
    pub(super) async fn call_with<R, T: Send>(
        &self,
        repetition: Repetition,
        what: &'static str,
        target: Target<'_>,
        build: impl Fn(i16) -> R + Sync,
        mut on_response: impl FnMut(R::Response, &Attempt) -> Result<ResponseOutcome<T>, AdminError>
        + Send,
    ) -> Result<T, AdminError>
    where
        R: Request,
    {
        let mut result = None;
        let mut on_erased = |response: ErasedResponse, attempt: &Attempt| {
            match on_response(response.downcast::<R>(), attempt)? {
                ResponseOutcome::Done(done) => result = Some(done),
                ResponseOutcome::Retry(error) => return Ok(ResponseOutcome::Retry(error)),
            }
            Ok(ResponseOutcome::Done(()))
        };
        self.call_erased(repetition, what, target, &build, &mut on_erased).await?;
        Ok(result.expect("a call succeeds only with an accepted response"))
    }

    async fn call_erased(
        &self,
        repetition: Repetition,
        what: &'static str,
        target: Target<'_>,
        request: &dyn ErasedRequest,
        on_response: &mut OnResponse<'_>,
    ) -> Result<(), AdminError> {
        let cluster = self.client.cluster();
        let config = cluster.config();
        let start = clock::now();
        let deadline = start + config.api_timeout;
        let mut backoff = config.backoff();
        let mut attempts = 0;
        let mut is_repeated = false;
        loop {
            attempts += 1;
            let error = match cluster.ask_erased(target, request, deadline).await {
                Ok((response, connection, version)) => {
                    let attempt = Attempt { connection, version, is_repeated };
                    match on_response(response, &attempt)? {
                        ResponseOutcome::Done(()) => return Ok(()),
                        ResponseOutcome::Retry(error) => {
                            if let (Target::Any, Some(broker)) =
                                (target, attempt.connection.broker())
                            {
                                // This broker may be partitioned from the controller.
                                cluster.suspect(broker);
                            }
                            error
                        }
                    }
                }
                Err(error) => {
                    is_repeated |= error.possibly_written();
                    let error = self.failed(what, target, error, attempts, start);
                    let must_fail = is_repeated && repetition == Repetition::Forbidden;
                    if must_fail || !error.is_retriable() {
                        return Err(error);
                    }
                    error
                }
            };
            let wait = backoff.next(cluster.jitter());
            if clock::now() + wait >= deadline {
                return Err(error);
            }
            tokio::time::sleep(wait).await;
            cluster.forget(target);
            if let Target::Broker(broker) = target {
                // The broker may have restarted with another address.
                let brokers_only = BTreeSet::new();
                let refreshing = cluster.refresh(Some(&brokers_only), false);
                let _ = tokio::time::timeout_at(deadline, refreshing).await;
                if !self.is_registered(broker) {
                    return Err(error);
                }
            }
        }
    }

    /// Whether the last metadata contains a broker. A broker that has failed is missing after some
    /// seconds, and others have taken over what it coordinated.
    pub(super) fn is_registered(&self, broker: i32) -> bool {
        self.client.cluster().metadata().brokers.contains_key(&broker)
    }

    fn failed(
        &self,
        what: &'static str,
        target: Target<'_>,
        error: RequestError,
        attempts: u32,
        start: clock::Instant,
    ) -> AdminError {
        let mut context =
            ErrorContext { attempts, elapsed: clock::now() - start, ..Default::default() };
        match target {
            Target::Broker(broker) => context.broker = Some(broker),
            Target::GroupCoordinator(group) => context.group = Some(group.to_owned()),
            Target::TransactionCoordinator(id) => context.transactional_id = Some(id.to_owned()),
            Target::Leader { topic, partition } => {
                context.topic = Some(topic.to_owned());
                context.partition = Some(partition);
            }
            Target::Any | Target::Controller => {}
        }
        AdminError::Transport { what, source: Arc::new(error), context: Box::new(context) }
    }
}

/// A rejection, or nothing for code 0.
pub(crate) fn check(
    what: &'static str,
    code: i16,
    message: Option<&str>,
    context: ErrorContext,
) -> Result<(), AdminError> {
    match ErrorCode::from_code(code) {
        ErrorCode::None => Ok(()),
        code => Err(rejected(what, code, message, context)),
    }
}

/// The error for a code that a broker returned.
pub(super) fn rejected(
    what: &'static str,
    code: ErrorCode,
    message: Option<&str>,
    context: ErrorContext,
) -> AdminError {
    AdminError::Rejected {
        what,
        code,
        message: message.filter(|m| !m.is_empty()).map(str::to_owned),
        context: Box::new(context),
    }
}

/// Repeats the call if its target is unavailable, and fails otherwise.
pub(crate) fn again_or<T>(error: AdminError, code: i16) -> Result<ResponseOutcome<T>, AdminError> {
    if is_target_unavailable(code) { Ok(ResponseOutcome::Retry(error)) } else { Err(error) }
}

/// The outcome of a change with several results: the first failure, or `done`.
pub(super) fn first_failure<'a, T>(
    what: &'static str,
    results: impl IntoIterator<Item = (i16, &'a Option<String>)>,
    done: T,
) -> Result<ResponseOutcome<T>, AdminError> {
    match results.into_iter().find(|(code, _)| *code != 0) {
        Some((code, message)) => again_or(
            rejected(what, ErrorCode::from_code(code), message.as_deref(), ErrorContext::default()),
            code,
        ),
        None => Ok(ResponseOutcome::Done(done)),
    }
}

/// Whether the request may succeed at another broker, or later.
pub(crate) fn is_target_unavailable(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        ErrorCode::NotController
            | ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
    )
}
