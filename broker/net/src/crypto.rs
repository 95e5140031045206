//! The cryptography behind TLS and QUIC.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the provider based on ring. rustls deprecates it because it has no post-quantum key
/// exchange.
#[expect(deprecated, reason = "the alternative, aws-lc-rs, is a large C library to build")]
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
