//! Why a command cannot continue, and the wait until it can.

use std::fmt::Display;
use std::time::Duration;

use varve_client::AdminError;
use varve_protocol::error_code::ErrorCode;

use crate::source::Failure;

const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// A shorter wait is not worth a note.
const QUIET_ATTEMPTS_MAX: u32 = 40;

/// What is in the way, and what the user can do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Obstacle {
    text: String,
    /// Whether waiting cannot remove it.
    is_fatal: bool,
}

impl Obstacle {
    pub(crate) fn retriable(text: impl Display) -> Self {
        Self { text: text.to_string(), is_fatal: false }
    }

    pub(crate) fn fatal(text: impl Display) -> Self {
        Self { text: text.to_string(), is_fatal: true }
    }

    /// Says what has failed.
    pub(crate) fn during(self, activity: &str) -> Self {
        Self { text: format!("failed to {activity}: {}", self.text), ..self }
    }
}

impl From<Failure> for Obstacle {
    fn from(failure: Failure) -> Self {
        let is_fatal = match failure {
            Failure::OtherCluster | Failure::OtherTopic => true,
            Failure::Rejected(code) => is_fatal(code),
            _ => false,
        };
        Self { text: failure.to_string(), is_fatal }
    }
}

impl From<AdminError> for Obstacle {
    fn from(error: AdminError) -> Self {
        Self { is_fatal: error.code().is_some_and(is_fatal), text: error.to_string() }
    }
}

fn is_fatal(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::InvalidConfig
            | ErrorCode::PolicyViolation
            | ErrorCode::UnsupportedVersion
    )
}

/// Repeats `attempt` until it succeeds, meets a fatal obstacle, or `timeout` passes. Calls `on_slow` once.
pub(crate) async fn retry<T, F: Future<Output = Result<T, Obstacle>>>(
    timeout: Duration,
    on_slow: impl Fn(&Obstacle),
    attempt: impl Fn() -> F,
) -> Result<T, Obstacle> {
    let mut last = Obstacle::retriable("a cluster does not respond");
    let attempts = async {
        let mut count = 0_u32;
        loop {
            match attempt().await {
                Err(obstacle) if !obstacle.is_fatal => last = obstacle,
                result => return result,
            }
            count += 1;
            if count == QUIET_ATTEMPTS_MAX {
                on_slow(&last);
            }
            tokio::time::sleep(RETRY_BACKOFF * (1 + count / QUIET_ATTEMPTS_MAX).min(10)).await;
        }
    };
    let result = tokio::time::timeout(timeout, attempts).await;
    result.unwrap_or_else(|_| Err(Obstacle::retriable(format_args!("after {timeout:?}, {last}"))))
}
