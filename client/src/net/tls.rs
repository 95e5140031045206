//! Configuration of TLS: trusted CAs, the client's certificate, and protocol versions.

use super::credential_file::printable_path;
use crate::config::{ConfigError, TlsConfig};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use std::path::Path;
use std::sync::Arc;
use varve_protocol::tls::{TLS_VERSIONS, explain};

/// The configuration for TLS over TCP.
pub(super) fn over_tcp(config: &TlsConfig) -> Result<Arc<ClientConfig>, ConfigError> {
    Ok(Arc::new(build(config, rustls::ALL_VERSIONS)?))
}

/// The configuration for QUIC. 0-RTT is off: a produce request could be replayed.
#[cfg(feature = "quic")]
pub(super) fn over_quic(config: &TlsConfig, alpn: &[u8]) -> Result<ClientConfig, ConfigError> {
    let mut built = build(config, &[&rustls::version::TLS13])?;
    built.alpn_protocols = vec![alpn.to_vec()];
    assert!(!built.enable_early_data, "0-RTT is off");
    Ok(built)
}

fn build(
    config: &TlsConfig,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, ConfigError> {
    let all = TLS_VERSIONS.into_iter().zip([&rustls::version::TLS12, &rustls::version::TLS13]);
    let is_enabled =
        |name: &str| config.versions.is_empty() || config.versions.iter().any(|own| own == name);
    let usable = all.filter(|(name, version)| is_enabled(name) && versions.contains(version));
    let versions: Vec<_> = usable.map(|(_, version)| version).collect();
    if versions.is_empty() {
        return Err(ConfigError::invalid("quic:// needs TLSv1.3 in ssl.enabled.protocols"));
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions)
        .expect("ring has suites for every version of TLS")
        .with_root_certificates(roots(config)?);
    match (&config.certificate_file, &config.key_file) {
        (Some(certificate), Some(key)) => {
            let key_der = PrivateKeyDer::from_pem_file(key)
                .map_err(|error| unreadable(key, "private key", &pem_problem(&error)))?;
            builder.with_client_auth_cert(certificates(certificate)?, key_der).map_err(|error| {
                ConfigError::invalid(format!(
                    "{} with {}: {}",
                    certificate.display(),
                    key.display(),
                    explain(&error)
                ))
            })
        }
        _ => Ok(builder.with_no_client_auth()),
    }
}

pub(super) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    // rustls deprecates ring because it has no post-quantum key exchange.
    #[expect(deprecated, reason = "the alternative, aws-lc-rs, is a large C library to build")]
    Arc::new(rustls::crypto::ring::default_provider())
}

fn roots(config: &TlsConfig) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    let (_, invalid_count) = roots.add_parsable_certificates(trusted(config.ca_file.as_deref())?);
    match &config.ca_file {
        Some(path) if invalid_count > 0 => Err(unreadable(path, "CA certificate", "it is invalid")),
        _ => Ok(roots),
    }
}

/// The CAs in a file, or those of the system.
pub(super) fn trusted(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let found =
        file.map_or_else(|| Ok(rustls_native_certs::load_native_certs().certs), certificates)?;
    if found.is_empty() {
        return Err(ConfigError::invalid(
            "this system has no CA certificates; set ssl.ca.location to the cluster's CA",
        ));
    }
    Ok(found)
}

/// At least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let wrong = |reason: String| unreadable(path, "certificate", &reason);
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_file_iter(path).map_err(|error| wrong(pem_problem(&error)))?.collect();
    let found = found.map_err(|error| wrong(pem_problem(&error)))?;
    if found.is_empty() { Err(wrong("the file contains none".to_owned())) } else { Ok(found) }
}

fn unreadable(path: &Path, what: &str, reason: &str) -> ConfigError {
    ConfigError::invalid(format!("failed to read a {what} from {}: {reason}", printable_path(path)))
}

/// rustls prints a damaged line as a list of numbers, and that line can be a whole private key.
fn pem_problem(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "the file ends before its END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is invalid".to_owned(),
        other => explain(other),
    }
}
