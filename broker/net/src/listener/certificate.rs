//! A TLS certificate and its private key, read from PEM files and reloaded when the files change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, SignatureScheme};
use thiserror::Error;

/// Why a certificate or a private key cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read as PEM, or does not contain the expected item.
    #[error("failed to read a {what} from {path}: {source}", path = path.display())]
    File {
        path: PathBuf,
        /// The expected item, such as "certificate".
        what: &'static str,
        source: pem::Error,
    },
    /// The certificate and the private key do not match, or the key type is not supported.
    #[error("the certificate {cert} cannot be used with the key {key}: {source}", cert = cert.display(), key = key.display())]
    Pair { cert: PathBuf, key: PathBuf, source: rustls::Error },
    /// A CA certificate cannot be used.
    #[error("{path} is not a CA certificate: {reason}", path = path.display())]
    Ca { path: PathBuf, reason: String },
}

/// The current certificate. Servers and clients of this broker present it in the TLS handshake.
#[derive(Debug)]
pub struct Certificate {
    cert: PathBuf,
    key: PathBuf,
    provider: Arc<CryptoProvider>,
    current: ArcSwap<CertifiedKey>,
    /// The modification times of both files at the last reload. The lock guards the comparison.
    changed_at: parking_lot::Mutex<[Option<SystemTime>; 2]>,
}

impl Certificate {
    /// Reads both files.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(crate) fn open(cert: &Path, key: &Path) -> Result<Certificate, TlsError> {
        let provider = crate::crypto::provider();
        // Reads the times first: if a file changes during the load, the next reload reads it again.
        let changed_at = changed_at(cert, key);
        let current = ArcSwap::from_pointee(load(cert, key, &provider)?);
        Ok(Certificate {
            cert: cert.to_owned(),
            key: key.to_owned(),
            provider,
            current,
            changed_at: parking_lot::Mutex::new(changed_at),
        })
    }

    /// The certificate chain, with the broker's own certificate first.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.current.load().cert.clone()
    }

    /// The bytes of the private key, from which other secrets are derived. They change only with
    /// the key.
    ///
    /// # Errors
    /// [`TlsError::File`].
    pub(super) fn key_bytes(&self) -> Result<Vec<u8>, TlsError> {
        Ok(private_key(&self.key)?.secret_der().to_vec())
    }

    /// Reloads both files if one of them has changed. Open connections keep the previous
    /// certificate. If the new files cannot be used, the broker logs an error and keeps the
    /// previous certificate. Blocks on disk I/O.
    pub(super) fn reload(&self) {
        let found = changed_at(&self.cert, &self.key);
        {
            let mut known = self.changed_at.lock();
            if *known == found {
                return;
            }
            *known = found;
        }
        match load(&self.cert, &self.key, &self.provider) {
            Ok(loaded) => {
                self.current.store(Arc::new(loaded));
                tracing::info!(cert = %self.cert.display(), "reloaded TLS certificate");
            }
            Err(error) => {
                tracing::error!(
                    cert = %self.cert.display(), %error,
                    "failed to reload TLS certificate, keeping the previous one"
                );
            }
        }
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Loads the CA certificates of a PEM file.
///
/// # Errors
/// [`TlsError`].
pub(crate) fn authorities(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::Ca { path: path.to_owned(), reason: error.to_string() })?;
    }
    Ok(Arc::new(roots))
}

fn load(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let chain = certificates(cert)?;
    CertifiedKey::from_der(chain, private_key(key)?, provider).map_err(|source| TlsError::Pair {
        cert: cert.to_owned(),
        key: key.to_owned(),
        source,
    })
}

/// Loads the certificates of a PEM file. Fails if there is none.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |source| TlsError::File { path: path.to_owned(), what: "certificate", source };
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).map_err(wrong)?.collect();
    let found = found.map_err(wrong)?;
    if found.is_empty() { Err(wrong(pem::Error::NoItemsFound)) } else { Ok(found) }
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|source| TlsError::File {
        path: path.to_owned(),
        what: "private key",
        source,
    })
}

fn changed_at(cert: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [cert, key].map(|path| std::fs::metadata(path).and_then(|found| found.modified()).ok())
}
