//! The TLS settings of a listener. One set of files serves TLS over TCP and QUIC.
//!
//! 0-RTT is disabled, because an attacker could replay a produce request. If client certificates
//! are required, sessions are not resumed, so that every connection verifies its client.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::server::{
    NoServerSessionStorage, ResolvesServerCert, VerifierBuilderError, WebPkiClientVerifier,
};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::certificate::{Certificate, TlsError, authorities};

/// The maximum duration of a TLS or QUIC handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The paths of the PEM files.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The broker's certificate, followed by the intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs of the client certificates. If set, clients must present a certificate.
    pub client_ca: Option<PathBuf>,
}

static LATEST: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// Who connects to a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Clients,
    Brokers,
}

impl ListenerKind {
    /// The protocol name in the QUIC handshake (ALPN, RFC 7301).
    #[must_use]
    pub const fn alpn(self) -> &'static [u8] {
        match self {
            ListenerKind::Clients => b"varve-kafka/1",
            ListenerKind::Brokers => b"varve-peer/1",
        }
    }

    /// The accepted TLS versions over TCP. Clients may be old. Brokers always support the latest
    /// version.
    fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        match self {
            ListenerKind::Clients => rustls::ALL_VERSIONS,
            ListenerKind::Brokers => LATEST,
        }
    }

    /// The hint in the error message if the peer does not use TLS.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            ListenerKind::Clients => {
                "the client does not use TLS, which this port requires; set security.protocol=SSL \
                 in the client, or listeners.kafka.tls.plaintext = true in the broker"
            }
            ListenerKind::Brokers => {
                "the broker does not use TLS, which this port requires; set \
                 listeners.internal.quic to the same value on all brokers, and \
                 listeners.internal.tls on all or none"
            }
        }
    }
}

/// The certificate that a client presented, if the listener requested one.
pub type PeerCertificate = Option<CertificateDer<'static>>;

/// The certificate of a listener, and what it requires of clients.
#[derive(Debug)]
pub struct Tls {
    certificate: Arc<Certificate>,
    pub(super) listener_kind: ListenerKind,
    /// The settings for TLS over TCP.
    pub(super) tcp: Arc<ServerConfig>,
    /// The settings for QUIC.
    pub(super) quic: ServerConfig,
}

impl Tls {
    /// Loads the files of a listener.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn open(files: &TlsFiles, listener_kind: ListenerKind) -> Result<Tls, TlsError> {
        let authorities = match &files.client_ca {
            Some(path) => Some((path.clone(), authorities(path)?)),
            None => None,
        };
        let certificate = Arc::new(Certificate::open(&files.cert, &files.key)?);
        Tls::new(certificate, authorities.as_ref(), listener_kind)
    }

    /// Presents `certificate`. If `authorities` are given, clients must present a certificate of
    /// one of these CAs.
    ///
    /// # Errors
    /// [`TlsError::Ca`].
    pub(crate) fn new(
        certificate: Arc<Certificate>,
        authorities: Option<&(PathBuf, Arc<RootCertStore>)>,
        listener_kind: ListenerKind,
    ) -> Result<Tls, TlsError> {
        let build = |versions| config(&certificate, authorities, versions);
        let tcp = Arc::new(build(listener_kind.versions())?);
        let mut quic = build(LATEST)?;
        quic.alpn_protocols = vec![listener_kind.alpn().to_vec()];
        assert_eq!(quic.max_early_data_size, 0, "0-RTT is off");
        Ok(Tls { certificate, listener_kind, tcp, quic })
    }

    /// Reloads the certificate and the key if a file has changed. Blocks on disk I/O.
    pub(super) fn reload(&self) {
        self.certificate.reload();
    }

    /// The bytes of the private key, from which other secrets are derived. They change only with
    /// the key.
    pub(super) fn key_bytes(&self) -> Result<Vec<u8>, TlsError> {
        self.certificate.key_bytes()
    }
}

fn config(
    certificate: &Arc<Certificate>,
    authorities: Option<&(PathBuf, Arc<RootCertStore>)>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ServerConfig, TlsError> {
    let provider = crate::crypto::provider();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)
        .expect("ring has suites for every version of TLS");
    let resolver: Arc<dyn ResolvesServerCert> = Arc::clone(certificate) as _;
    let Some((path, roots)) = authorities else {
        return Ok(builder.with_no_client_auth().with_cert_resolver(resolver));
    };
    let wrong = |error: VerifierBuilderError| TlsError::Ca {
        path: path.clone(),
        reason: error.to_string(),
    };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider)
        .build()
        .map_err(wrong)?;
    let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(resolver);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
