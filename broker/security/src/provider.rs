//! The keys of an OpenID provider. They are fetched on a timer, and when a token names an unknown
//! one. While the provider is down, the last keys stay in use. A file with keys is read in the same way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use varve_config::OidcConfig;
use varve_net::listener::{TlsError, read_all};
use varve_protocol::redaction::{redact_url, redact_urls};
use varve_protocol::tls::explain;
use varve_protocol::url::is_safe_url;
use varve_runtime::spawn::{self, Thread};
use varve_runtime::{ThreadKind, clock};

use super::token::{Expected, Key, TokenError, Verified, parse_keys, verify};

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Strangers can name unknown keys, so they cause at most one fetch in this time.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// For each step of a fetch: the lookup, connecting, the request and the response.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub struct Provider {
    expected: Expected,
    jwks_url: Option<String>,
    allow_insecure_http: bool,
    agent: ureq::Agent,
    keys: ArcSwap<Vec<Key>>,
    /// Why the last fetch has failed.
    error: ArcSwap<Option<String>>,
    /// When the last fetch has ended. Held during a fetch.
    fetched_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Provider {
    /// Does not connect yet. `None` without an issuer or an audience.
    pub fn open(config: &OidcConfig) -> Result<Option<Self>, TlsError> {
        let OidcConfig {
            issuer,
            audience,
            audience_claim,
            jwks_url,
            allow_insecure_http,
            ca,
            user_claim,
            roles_claim,
        } = config.clone();
        let Some(issuer) = issuer.filter(|_| !audience.is_empty()) else { return Ok(None) };
        let roots: Vec<CertificateDer<'_>> = match ca {
            Some(path) => read_all(&path, "certificate")?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let roots = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(varve_net::crypto::provider())
            .root_certs(RootCerts::Specific(Arc::new(roots)));
        let agent = ureq::Agent::config_builder()
            .tls_config(tls.build())
            .max_redirects(0)
            .max_idle_connections(0)
            .proxy(
                ureq::Proxy::try_from_env()
                    .filter(|_| jwks_url.as_ref().unwrap_or(&issuer).starts_with("https")),
            );
        Ok(Some(Self {
            expected: Expected {
                issuer,
                audiences: audience,
                audience_claim,
                user_claim,
                roles_claim,
            },
            jwks_url,
            allow_insecure_http,
            agent: varve_dns::http_agent(agent, STEP_TIMEOUT),
            keys: ArcSwap::default(),
            error: ArcSwap::default(),
            fetched_at: Arc::default(),
        }))
    }

    pub(super) async fn verify(self: &Arc<Self>, token: &str) -> Result<Verified, TokenError> {
        let attempt = || verify(token, &self.keys.load(), &self.expected, clock::wall());
        match attempt() {
            Err(TokenError::UnknownKey) => {
                self.refresh().await;
                attempt()
            }
            verified => verified,
        }
    }

    /// Runs until it is dropped.
    pub async fn keep_keys(self: Arc<Self>) {
        loop {
            self.refresh().await;
            let has_failed = self.error().is_some();
            tokio::time::sleep(if has_failed { 2 * FETCH_INTERVAL_MIN } else { REFRESH_INTERVAL })
                .await;
        }
    }

    /// Why the last fetch has failed.
    pub fn error(&self) -> Option<String> {
        Option::clone(&self.error.load())
    }

    async fn refresh(self: &Arc<Self>) {
        let mut fetched_at = Arc::clone(&self.fetched_at).lock_owned().await;
        if fetched_at.is_some_and(|at| clock::since(at) < FETCH_INTERVAL_MIN) {
            return;
        }
        let this = Arc::clone(self);
        let fetch = move || {
            let error = this.fetch_keys().map(|keys| this.keys.store(Arc::new(keys))).err();
            let error = error.as_deref().map(redact_urls);
            if let Some(error) = error.as_ref().filter(|_| this.error() != error) {
                tracing::warn!(
                    issuer = redact_url(&this.expected.issuer),
                    error,
                    "failed to fetch the keys for tokens, keeping the previous ones"
                );
            }
            this.error.store(Arc::new(error));
            *fetched_at = Some(clock::now());
        };
        // It finishes even if the client that waits for it disconnects, and takes no thread of the disks.
        match Thread::start("keys", ThreadKind::Disk) {
            Ok(thread) => thread.run("fetch of keys", async { spawn::blocking(fetch).await }),
            Err(error) => return self.error.store(Arc::new(Some(error.to_string()))),
        }
        drop(self.fetched_at.lock().await);
    }

    /// Blocks on the network.
    fn fetch_keys(&self) -> Result<Vec<Key>, String> {
        let issuer = &self.expected.issuer;
        let url = match &self.jwks_url {
            Some(url) => url.clone(),
            None => {
                let found = self.get(&format!(
                    "{}/.well-known/openid-configuration",
                    issuer.trim_end_matches('/')
                ))?;
                if found["issuer"] != **issuer {
                    return Err(format!(
                        "the provider calls itself {}; set security.oidc.issuer to that",
                        found["issuer"]
                    ));
                }
                let is_allowed = |url: &&str| {
                    is_safe_url(url) || (self.allow_insecure_http && url.starts_with("http://"))
                };
                let url = found["jwks_uri"].as_str().filter(is_allowed).ok_or(
                    "the provider names no jwks_uri with https; set security.oidc.jwks_url, or \
                     security.oidc.allow_insecure_http = true",
                );
                url?.to_owned()
            }
        };
        let keys = parse_keys(&self.get(&url)?);
        if keys.is_empty() { Err(format!("{url} has no key for signatures")) } else { Ok(keys) }
    }

    fn get(&self, url: &str) -> Result<Value, String> {
        let body = match url.strip_prefix("file:") {
            Some(path) => std::fs::read(path).map_err(ureq::Error::Io),
            None => self.agent.get(url).call().and_then(|mut response| {
                response.body_mut().with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec()
            }),
        };
        let body = body.map_err(|error| format!("{url}: {}", explain(&error)))?;
        serde_json::from_slice(&body).map_err(|error| format!("{url} is not JSON: {error}"))
    }
}
