//! The tokens for OAUTHBEARER: from the application, from a file, or from an OpenID provider.

use super::credential_file::printable_path;
use crate::clock::{self, Instant};
use crate::error::ConnectError;
use std::fmt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The next attempt to replace a token that is still valid.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type TokenSupplier = Arc<
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<Token, ConnectError>> + Send>> + Send + Sync,
>;

/// An access token.
#[derive(Clone)]
pub struct Token {
    value: String,
    lifetime: Duration,
}

impl Token {
    /// The client uses the token for all logins during the first 80 % of `lifetime`.
    pub fn new(value: impl Into<String>, lifetime: Duration) -> Self {
        Self { value: value.into(), lifetime: lifetime.min(Duration::from_secs(u32::MAX.into())) }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("lifetime", &self.lifetime).finish_non_exhaustive()
    }
}

pub(super) struct Tokens {
    supplier: TokenSupplier,
    /// Held during a fetch, so that connections share it.
    cached: tokio::sync::Mutex<Option<Cached>>,
}

struct Cached {
    value: String,
    replace_at: Instant,
    expires_at: Instant,
}

impl Tokens {
    pub(super) fn new(supplier: TokenSupplier) -> Self {
        Self { supplier, cached: tokio::sync::Mutex::default() }
    }

    /// While the supplier fails, the last token stays in use until it expires.
    pub(super) async fn current(&self) -> Result<String, ConnectError> {
        let mut cached = self.cached.lock().await;
        let began = clock::now();
        if let Some(cached) = cached.as_ref().filter(|cached| began < cached.replace_at) {
            return Ok(cached.value.clone());
        }
        match ((self.supplier)().await, &mut *cached) {
            (Ok(Token { value, lifetime }), cached) => {
                let replace_at = began + lifetime * 4 / 5;
                let expires_at = began + lifetime;
                Ok(cached.insert(Cached { value, replace_at, expires_at }).value.clone())
            }
            (Err(error), Some(cached)) if clock::now() < cached.expires_at => {
                tracing::warn!(%error, "failed to replace the token, keeping the previous one");
                cached.replace_at = cached.expires_at.min(clock::now() + RETRY_INTERVAL);
                Ok(cached.value.clone())
            }
            (Err(error), _) => Err(error),
        }
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

pub(super) fn of_file(path: String) -> TokenSupplier {
    Arc::new(move || {
        let token =
            std::fs::read_to_string(&path).map(|text| Token::new(text.trim(), Duration::ZERO));
        let failed = |error| {
            let reason = format!("{}: {error}", printable_path(Path::new(&path)));
            ConnectError::Token { reason, is_retriable: true }
        };
        Box::pin(std::future::ready(token.map_err(failed)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn a_token_in_place_of_its_path_is_not_repeated() {
        let folder = env!("CARGO_MANIFEST_DIR");
        let Err(error) = of_file(format!("{folder}/hunter2/hunter2"))().await else {
            panic!("the file does not exist");
        };
        assert!(error.to_string().contains(&format!("{folder}/***: ")), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_replaced_early_and_outlasts_its_provider() {
        let count = AtomicU32::new(0);
        let supplier: TokenSupplier = Arc::new(move || {
            Box::pin(std::future::ready(match count.fetch_add(1, Ordering::Relaxed) {
                number @ 0..2 => Ok(Token::new(number.to_string(), Duration::from_secs(100))),
                _ => Err(ConnectError::Token { reason: String::new(), is_retriable: true }),
            }))
        });
        let tokens = Tokens::new(supplier);
        for (seconds, expected) in
            [(0, Some("0")), (79, Some("0")), (2, Some("1")), (90, Some("1")), (11, None)]
        {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(tokens.current().await.ok().as_deref(), expected);
        }
    }
}
