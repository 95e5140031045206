//! Requests that are repeated, because they fail while a fault holds.

use std::time::Duration;

use crate::bed::cluster::LIVENESS_LIMIT;
use crate::clock::now;

/// The pause before a request is repeated.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Repeats a request until it succeeds, for at most [`LIVENESS_LIMIT`].
pub(super) async fn repeat<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let until = now() + LIVENESS_LIMIT;
    loop {
        match attempt().await {
            Err(_) if now() < until => tokio::time::sleep(RETRY_BACKOFF).await,
            result => return result,
        }
    }
}

pub(super) fn text(error: impl ToString) -> String {
    error.to_string()
}
