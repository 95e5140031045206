//! The PEM files of a listener: its certificate and key, the CAs of its peers, and their revocation
//! lists. All are reloaded together when one changes.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use thiserror::Error;
use varve_protocol::tls::explain;
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::clock;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Why a certificate or a private key cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read as PEM, or does not contain the expected item.
    #[error("failed to read a {what} from {path}: {}", pem_problem(.source), path = path.display())]
    File {
        path: PathBuf,
        /// The expected item, such as "certificate".
        what: &'static str,
        source: pem::Error,
    },
    /// The certificate and the private key do not match, or the key type is not supported.
    #[error("the certificate {cert} cannot be used with the key {key}: {}", explain(.source), cert = cert.display(), key = key.display())]
    Pair { cert: PathBuf, key: PathBuf, source: rustls::Error },
    /// A CA certificate or a revocation list cannot be used.
    #[error("{path} is not a {what}: {reason}", path = path.display())]
    Ca { path: PathBuf, what: &'static str, reason: String },
    /// Peers would reject the certificate.
    #[error("{cert}: {}", .problems.join("; "), cert = cert.display())]
    Rejected { cert: PathBuf, problems: Vec<String> },
}

/// rustls prints the lines of a damaged file as lists of numbers.
fn pem_problem(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "the file ends before its END line".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is invalid".to_owned(),
        other => explain(other),
    }
}

/// The paths of the PEM files.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The broker's certificate, followed by the intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs of the peers. If set, the listener asks for their certificates.
    pub ca: Option<PathBuf>,
    /// The revocation lists of these CAs.
    pub crl: Option<PathBuf>,
    /// Whether a peer may connect without a certificate, although `ca` is set.
    pub is_certificate_optional: bool,
}

/// Returns why peers would reject the files.
pub(crate) type Check = Box<dyn Fn(&Loaded) -> Vec<String> + Send + Sync>;

/// The current content of the files. rustls calls it in each handshake.
pub struct Certificate {
    files: TlsFiles,
    check: Check,
    algorithms: WebPkiSupportedAlgorithms,
    current: ArcSwap<Loaded>,
    /// The modification times at the last attempt, and whether it succeeded. The lock guards the
    /// comparison.
    attempt: parking_lot::Mutex<(Vec<Option<SystemTime>>, bool)>,
    /// Another user of the same certificate file. What it rejects is not loaded.
    stricter: OnceLock<Arc<Certificate>>,
}

/// The content of the files at one time.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) verifiers: Option<Verifiers>,
}

#[derive(Debug)]
pub(crate) struct Verifiers {
    pub(crate) of_clients: Arc<dyn ClientCertVerifier>,
    pub(crate) of_servers: Arc<WebPkiServerVerifier>,
    /// When the last of the CAs expires.
    expires_at: Option<TimestampMs>,
}

impl Certificate {
    /// Reads the files, and warns if other users can read the key.
    pub(crate) fn open(files: TlsFiles, check: Check) -> Result<Certificate, TlsError> {
        // Reads the times first: if a file changes during the load, the next reload reads it again.
        let attempt = parking_lot::Mutex::new((changed_at(&files), true));
        let current = ArcSwap::from_pointee(load(&files, &check)?);
        warn_if_readable(&files.key);
        let algorithms = crate::crypto::provider().signature_verification_algorithms;
        Ok(Certificate { files, check, algorithms, current, attempt, stricter: OnceLock::new() })
    }

    /// From now on, keeps the previous content whenever `stricter` does, if both have the same file.
    pub fn follow(&self, stricter: &Arc<Certificate>) {
        if self.files.cert == stricter.files.cert {
            self.stricter.get_or_init(|| Arc::clone(stricter));
        }
    }

    pub(super) fn asks_peers(&self) -> bool {
        self.files.ca.is_some()
    }

    /// When the certificate and the CAs expire, with their files.
    #[must_use]
    pub fn expiries(&self) -> Vec<(&Path, TimestampMs)> {
        let loaded = self.current.load();
        let own = chain_expiry(&loaded.key.cert).map(|at| (self.files.cert.as_path(), at));
        let of_ca = loaded.verifiers.as_ref().and_then(|verifiers| verifiers.expires_at);
        own.into_iter().chain(self.files.ca.as_deref().zip(of_ca)).collect()
    }

    /// The file of the certificate, if the last reload has failed.
    #[must_use]
    pub fn failed_reload(&self) -> Option<&Path> {
        (!self.attempt.lock().1).then_some(&self.files.cert)
    }

    /// The bytes of the private key, from which other secrets are derived. They change only with
    /// the key.
    pub(super) fn key_bytes(&self) -> Result<Vec<u8>, TlsError> {
        Ok(private_key(&self.files.key)?.secret_der().to_vec())
    }

    /// Reloads the files if one of them has changed. If they cannot be used, the broker logs an
    /// error, keeps the previous content, and tries again with the next call. Blocks on disk I/O.
    pub fn reload(&self) {
        if let Some(stricter) = self.stricter.get() {
            stricter.reload();
            if stricter.failed_reload().is_some() {
                return;
            }
        }
        let found = changed_at(&self.files);
        let cert = &self.files.cert;
        let (known, has_succeeded) = self.attempt.lock().clone();
        if known == found && has_succeeded {
            return;
        }
        let loaded = load(&self.files, &self.check).and_then(|loaded| {
            if chain_expiry(&loaded.key.cert).is_some_and(|at| at < clock::wall()) {
                let problems = vec!["the certificate has expired".to_owned()];
                return Err(TlsError::Rejected { cert: cert.clone(), problems });
            }
            Ok(loaded)
        });
        let is_new = known != found;
        *self.attempt.lock() = (found, loaded.is_ok());
        match loaded {
            Ok(loaded) => {
                self.current.store(Arc::new(loaded));
                tracing::info!(cert = %cert.display(), "reloaded TLS certificate");
            }
            Err(error) if is_new => tracing::error!(
                cert = %cert.display(), %error,
                "failed to reload TLS certificate, keeping the previous one"
            ),
            Err(_) => {}
        }
    }

    fn with_verifiers<T>(
        &self,
        verify: impl FnOnce(&Verifiers) -> Result<T, rustls::Error>,
    ) -> Result<T, rustls::Error> {
        verify(
            self.current
                .load()
                .verifiers
                .as_ref()
                .ok_or(rustls::CertificateError::UnknownIssuer)?,
        )
    }
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.files.fmt(f)
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.load().key))
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.load().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The methods that the verifiers of clients and of servers have in common.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
    ($verify:ident) => {
        fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            $verify(message, certificate, signature, &self.algorithms)
        }
    };
}

impl ClientCertVerifier for Certificate {
    verify_signatures!();

    fn client_auth_mandatory(&self) -> bool {
        !self.files.is_certificate_optional
    }

    /// The CAs can change. Without hints, a client may present any certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.with_verifiers(|verifiers| verifiers.of_clients.verify_client_cert(own, between, now))
    }
}

impl ServerCertVerifier for Certificate {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.with_verifiers(|verifiers| {
            verifiers.of_servers.verify_server_cert(own, between, name, ocsp, now)
        })
    }
}

/// The certificates that a peer has presented in its handshake.
#[derive(Clone, Debug)]
pub struct PeerChain {
    /// Invariant: not empty.
    chain: Arc<[CertificateDer<'static>]>,
    expires_at: Option<TimestampMs>,
    source: Arc<Certificate>,
    /// The files with which the chain was verified last.
    verified_with: Arc<Loaded>,
}

impl PeerChain {
    /// `verified_with` is from before the handshake, so that a reload during it is noticed.
    pub(super) fn new(
        chain: &[CertificateDer<'static>],
        (source, verified_with): (Arc<Certificate>, Arc<Loaded>),
    ) -> Option<Self> {
        let expires_at = chain_expiry(chain);
        (!chain.is_empty()).then(|| Self { chain: chain.into(), expires_at, source, verified_with })
    }

    /// The peer's own certificate.
    #[must_use]
    pub fn own(&self) -> &CertificateDer<'static> {
        &self.chain[0]
    }

    /// Verifies the chain again if it has expired, or if the files have changed.
    ///
    /// # Errors
    /// Why a handshake with it would fail now.
    pub fn check(&mut self) -> Result<(), String> {
        let has_expired = self.expires_at.is_some_and(|at| at < clock::wall());
        if has_expired { self.verify() } else { self.check_after_reload() }
    }

    /// Like [`Self::check`], but the expiry alone does not count.
    ///
    /// # Errors
    /// Why a handshake with it would fail now.
    pub fn check_after_reload(&mut self) -> Result<(), String> {
        let is_current = Arc::ptr_eq(&self.source.current.load(), &self.verified_with);
        if is_current { Ok(()) } else { self.verify() }
    }

    fn verify(&mut self) -> Result<(), String> {
        self.verified_with = self.source.current.load_full();
        let verified = self.source.verify_client_cert(self.own(), &self.chain[1..], unix_now());
        verified
            .map_err(|error| format!("the certificate is no longer valid: {}", explain(&error)))?;
        // A certificate of the chain may have expired that the verification does not need.
        let now = clock::wall();
        self.expires_at =
            self.chain.iter().filter_map(expiry).filter(|at| *at >= now).min().or(Some(now));
        Ok(())
    }
}

impl Certificate {
    /// The argument for [`PeerChain::new`].
    pub(super) fn before_handshake(self: &Arc<Self>) -> (Arc<Self>, Arc<Loaded>) {
        (Arc::clone(self), self.current.load_full())
    }
}

pub(crate) fn unix_now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(u64::try_from(clock::wall().0).unwrap_or(0)))
}

/// Warns if all users of the machine can read a file with a secret.
pub fn warn_if_readable(path: &Path) {
    if std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0) {
        tracing::warn!(file = %path.display(), "found a secret that all users can read; run chmod o-r on it");
    }
}

fn load(files: &TlsFiles, check: &Check) -> Result<Loaded, TlsError> {
    let TlsFiles { cert, key, ca, crl, .. } = files;
    let pair = certified_key(read_all(cert, "certificate")?, private_key(key)?);
    let pair =
        pair.map_err(|source| TlsError::Pair { cert: cert.clone(), key: key.clone(), source })?;
    let verifiers = ca.as_deref().map(|ca| load_verifiers(ca, crl.as_deref())).transpose()?;
    let loaded = Loaded { key: Arc::new(pair), verifiers };
    match check(&loaded) {
        problems if problems.is_empty() => Ok(loaded),
        problems => Err(TlsError::Rejected { cert: cert.clone(), problems }),
    }
}

/// Like [`CertifiedKey::from_der`], which cannot compare the keys of an X.509 version 1 certificate.
/// Java and OpenSSL accept such a certificate from a broker.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let key = crate::crypto::provider().key_provider.load_private_key(key)?;
    let pair = CertifiedKey::new(chain, key);
    let own = x509_cert::Certificate::from_der(pair.end_entity_cert()?).ok();
    let certified =
        own.and_then(|own| own.tbs_certificate().subject_public_key_info().to_der().ok());
    let is_same = certified
        .zip(pair.key.public_key())
        .is_some_and(|(certified, public)| certified[..] == public[..]);
    if !is_same {
        pair.keys_match()?;
    }
    Ok(pair)
}

fn load_verifiers(ca: &Path, crl: Option<&Path>) -> Result<Verifiers, TlsError> {
    let authorities: Vec<CertificateDer<'static>> = read_all(ca, "certificate")?;
    let expires_at = authorities.iter().filter_map(expiry).max();
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        let path = ca.to_owned();
        let what = "CA certificate";
        roots.add(authority).map_err(|error| TlsError::Ca {
            path,
            what,
            reason: explain(&error),
        })?;
    }
    let what = "revocation list";
    let lists: Vec<CertificateRevocationListDer<'static>> =
        crl.map(|crl| read_all(crl, what)).transpose()?.unwrap_or_default();
    let invalid = |error: rustls::server::VerifierBuilderError| TlsError::Ca {
        path: crl.unwrap_or(ca).to_owned(),
        what,
        reason: explain(&error),
    };
    // A CA without a list has revoked nothing.
    let roots = Arc::new(roots);
    let provider = crate::crypto::provider();
    let of_clients =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let of_clients = of_clients.with_crls(lists.clone()).allow_unknown_revocation_status().build();
    let of_servers = WebPkiServerVerifier::builder_with_provider(roots, provider);
    let of_servers = of_servers.with_crls(lists).allow_unknown_revocation_status().build();
    Ok(Verifiers {
        of_clients: of_clients.map_err(invalid)?,
        of_servers: of_servers.map_err(invalid)?,
        expires_at,
    })
}

/// Loads the items of a PEM file. Fails if there is none.
///
/// # Errors
/// [`TlsError::File`].
pub fn read_all<T: PemObject>(path: &Path, what: &'static str) -> Result<Vec<T>, TlsError> {
    let wrong = |source| TlsError::File { path: path.to_owned(), what, source };
    let found: Result<Vec<_>, _> = T::pem_file_iter(path).map_err(wrong)?.collect();
    let found = found.map_err(wrong)?;
    if found.is_empty() { Err(wrong(pem::Error::NoItemsFound)) } else { Ok(found) }
}

/// The host names and IP addresses of the certificate in a file. Empty if it cannot be read.
#[must_use]
pub fn certificate_hosts(path: &Path) -> Vec<String> {
    let chain: Vec<CertificateDer<'_>> = read_all(path, "certificate").unwrap_or_default();
    let leaf = chain.first().and_then(|der| x509_cert::Certificate::from_der(der).ok());
    let names = leaf.and_then(|certificate| {
        certificate.tbs_certificate().get_extension::<SubjectAltName>().ok()?
    });
    let host = |name| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => <[u8; 4]>::try_from(bytes.as_bytes())
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from))
            .ok()
            .map(|address| address.to_string()),
        _ => None,
    };
    names.into_iter().flat_map(|(_, names)| names.0).filter_map(host).collect()
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    Ok(read_all(path, "private key")?.swap_remove(0))
}

fn expiry(certificate: &CertificateDer<'_>) -> Option<TimestampMs> {
    let certificate = x509_cert::Certificate::from_der(certificate).ok()?;
    let end = certificate.tbs_certificate().validity().not_after.to_unix_duration();
    i64::try_from(end.as_millis()).ok().map(TimestampMs)
}

fn chain_expiry(chain: &[CertificateDer<'_>]) -> Option<TimestampMs> {
    chain.iter().filter_map(expiry).min()
}

fn changed_at(files: &TlsFiles) -> Vec<Option<SystemTime>> {
    let paths = [&files.cert, &files.key].into_iter().chain(&files.ca).chain(&files.crl);
    paths.map(|path| std::fs::metadata(path).and_then(|found| found.modified()).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn testdata(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
    }

    fn open(cert: &Path, key: &Path) -> Result<Certificate, TlsError> {
        let files = TlsFiles { cert: cert.to_owned(), key: key.to_owned(), ..TlsFiles::default() };
        Certificate::open(files, Box::new(|_| Vec::new()))
    }

    #[test]
    fn a_self_signed_client_is_accepted_or_its_rejection_is_explained() {
        let check = |path: &Path| {
            let own = CertificateDer::from_pem_file(path).unwrap();
            let verifier = load_verifiers(path, None).unwrap().of_clients;
            verifier.verify_client_cert(&own, &[], unix_now()).map_err(|error| explain(&error))
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        std::fs::write(file.path(), params.self_signed(&key).unwrap().pem()).unwrap();
        check(file.path()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        std::fs::write(file.path(), params.self_signed(&key).unwrap().pem()).unwrap();
        assert!(check(file.path()).unwrap_err().contains("is marked as a CA"));
        assert!(check(&testdata("version-1.pem")).unwrap_err().contains("has X.509 version 1"));
    }

    #[test]
    fn a_broker_can_present_a_certificate_of_version_1() {
        let old = testdata("version-1.pem");
        open(&old, &old).unwrap();
        let other = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(other.path(), rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert!(open(&old, other.path()).is_err());
    }

    #[test]
    fn an_unsupported_key_is_explained() {
        let error = open(&testdata("version-1.pem"), &testdata("p-521-key.pem")).unwrap_err();
        assert!(error.to_string().contains("such as P-521"), "{error}");
    }
}
